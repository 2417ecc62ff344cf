"""Shows the progress of computing features, and lets the first round wait for other members.

In a job with a base, the learner first computes the base's features for all records, which may take
hours (`learner.data.features`). A member that does so is *preparing*. This has no time limit: the
owner sees the progress, and can pause or stop without a loss. The features of a job that this peer
has are kept, however long it has been finished.

The first round (`FirstRound`) waits for:
- all members that say that they are preparing, or a short job would end without their records. It
  does not wait for a member that is paused, stopped, blocked or has failed. Byzantine members may
  delay on purpose. So once all that are still preparing could be Byzantine, the wait goes on only
  for as long again as it has lasted, or for STRAGGLER_S if that is longer;
- neighbours that are fetching the first weights, as long as these arrive at MIN_RATE. The owner is
  warned of a slower neighbour, which joins later;
- members whose scripts are expected (`daemon.job.scripts.expected`), up to `training.start_wait_s`.
  A script that does not come is waited for only once in an experiment.

`training.min_peers` applies in any case.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator

import trio

from daemon.config.settings import Config
from daemon.job.life import STARTING, Activity, State
from daemon.job.processes.reach import features_folder
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Features
from daemon.job.state.roster import in_words, missing
from daemon.job.state.waiting import MIN_RATE, copying_s
from learner.job.bases import feature_folders
from learner.job.settings import Job
from learner.protocol.messages import Working

STRAGGLER_S = 600.0
# How long a neighbour is awaited before it has reported any bytes of the first weights. The donor
# first has to copy them, and the neighbour reports only every few seconds.
FIRST_WEIGHTS_S = 20.0
TOO_SLOW = "the first weights reach {} at less than {:g} Mbit/s; it joins when it has them"
# How often unused features are deleted. The first deletion waits as long, so that all jobs of a
# starting daemon have marked their features as used.
TIDY_S = 600.0
MAX_NAMED = 3  # members in a sentence


@contextlib.contextmanager
def following(local: LocalPeer) -> Iterator[None]:
    """Clear the progress that `follow` has recorded, when the block ends."""
    try:
        yield
    finally:
        local.progress.start.features = None


def follow(local: LocalPeer, working: Working) -> Activity:
    """Record how far the learner is with the features, and return that as its activity."""
    # Here `done` is the number of finished records, and `steps` the number of all records.
    features = Features(working.done, working.steps, working.left_s)
    is_first_report = local.progress.start.features is None
    local.progress.start.features = features if working.done < working.steps else None
    if is_first_report:
        # Wake the supervisor. From now on, it may end this learner if another job needs the place.
        local.touch()
    if local.progress.start.features is None:
        return STARTING
    return Activity(State.STARTING, f"computing features: {features}")


async def tidy(config: Config, current: Callable[[], Job | None]) -> None:
    """Regularly mark the features of the `current` job as used, and delete those that no job has
    used for long. Runs until cancelled."""

    def keep(job: Job | None) -> None:
        with contextlib.suppress(OSError):
            if job is not None and (folder := features_folder(config, job)) and folder.is_dir():
                feature_folders.keep(folder)

    while True:
        await trio.to_thread.run_sync(keep, current())
        await trio.sleep(TIDY_S)
        await trio.to_thread.run_sync(feature_folders.delete_unused, config.bases_dir)


class FirstRound:
    """Decides whether a run's first round has to wait for other members.

    After a call of `waits`, `until` is the Trio time at which the answer may change by itself.
    """

    def __init__(self, local: LocalPeer, run: str, job: Job, *, after: int = 0) -> None:
        """`after` is the round at which this run continues an earlier version of the job, or 0."""
        self._local = local
        self._start_round = after
        self._run = run
        self._has_roster = bool(job.study.sites)
        self._max_byzantine = job.robust.liars if job.robust.active else 0
        self._began = trio.current_time()
        # When the wait for preparing members ends. It has no end until all could be Byzantine.
        self._preparing_until = math.inf
        self._trains_script = job.trains_script
        # By neighbour: since when it has been fetching the first weights.
        self._fetching_since: dict[str, float] = {}
        self._too_slow: set[str] = set()  # the neighbours about which the owner was warned
        self._experiment = job.experiment.number  # 0 if the run belongs to no experiment
        self._script_wait_s = job.training.start_wait_s
        self.until = math.inf

    def sites(self) -> str:
        """Say for which sites of a study the first round waits; '' if the job is no study, or has
        begun. `daemon.job.posting.readiness` sets `has_begun` when the sites are ready.
        """
        progress = self._local.progress
        if not self._has_roster or progress.start.has_begun:
            return ""
        return f"the study waits for {in_words(missing(progress.start.roster)) or 'its sites'}"

    def waits(self) -> str:
        """Say for which members the first round waits; '' if it does not wait."""
        return self._waits_for_features() or self._waits_for_weights() or self._waits_for_scripts()

    def _waits_for_scripts(self) -> str:
        local = self._local
        members = local.members
        has_begun = local.progress.position.round > self._start_round
        if has_begun or not members.expected or self._have_others_begun():
            return ""
        awaited = set()
        for peer in members.expected:
            is_ready = local.trainers.reports_ready(peer) or peer in members.ready
            # A ready member is still awaited while its last notice says that it does not train
            # (`left_out`). The rounds would skip it until its next notice, so it could miss a short
            # run.
            if is_ready and peer not in members.left_out:
                local.waited_in_vain.pop(peer, None)
            # `waited_in_vain` has, by member, the experiment in which its script did not come.
            elif local.waited_in_vain.get(peer) != self._experiment:
                awaited.add(peer)
        self.until = self._began + self._script_wait_s
        if awaited and self._experiment and trio.current_time() >= self.until:
            local.waited_in_vain |= dict.fromkeys(awaited, self._experiment)
        if not awaited or trio.current_time() >= self.until:
            return ""
        return (
            f"the first round waits for the script of {local.names_of(awaited)}, at most"
            f" {self._script_wait_s:g} s (training.start_wait_s)"
        )

    def _waits_for_weights(self) -> str:
        local = self._local
        now = trio.current_time()
        if local.progress.position.round or not self._trains_script or self._have_others_begun():
            return ""
        fetching = local.trainers.fetching()
        self._fetching_since = {peer: self._fetching_since.get(peer, now) for peer in fetching}
        # A neighbour's deadline is FIRST_WEIGHTS_S + fetched bytes / required rate, so it keeps
        # moving while the download is fast enough. The required rate is MIN_RATE / number of links,
        # because all neighbours of the donor may share its line. In a robust job the bytes do not
        # count, because a Byzantine neighbour could report false progress.
        deadlines = {}
        for peer, fetched_bytes in fetching.items():
            deadline = self._fetching_since[peer] + FIRST_WEIGHTS_S
            deadline += copying_s(local.progress.model.size_bytes)
            is_measured = not self._max_byzantine
            if is_measured:
                size_bytes = min(fetched_bytes, local.progress.model.size_bytes)
                deadline += size_bytes * len(local.overlay.links) / MIN_RATE
            if now < deadline:
                deadlines[peer] = deadline
            elif is_measured and fetched_bytes < local.progress.model.size_bytes:
                self._warn_too_slow(peer)
        if not deadlines:
            return ""
        self.until = min(deadlines.values())
        verb = "is" if len(deadlines) == 1 else "are"
        return f"{local.names_of(deadlines)} {verb} fetching the first weights"

    def _warn_too_slow(self, peer: str) -> None:
        if peer not in self._too_slow:
            self._too_slow.add(peer)
            # The factor 8e-6 converts bytes per second to Mbit/s.
            reason = TOO_SLOW.format(self._local.name_of(peer), 8e-6 * MIN_RATE)
            data = {"kind": "first weights", "round": 0, "reason": reason}
            self._local.report("train.warning", data)

    def _waits_for_features(self) -> str:
        local = self._local
        now = trio.current_time()
        local.progress.start.awaited = ()  # the names that the status shows
        if local.progress.position.round or not local.members.preparing:
            return ""
        if self._have_others_begun():
            return ""
        could_all_be_byzantine = len(local.members.preparing) <= self._max_byzantine
        if could_all_be_byzantine and self._preparing_until == math.inf:
            self._preparing_until = now + max(STRAGGLER_S, now - self._began)
        self.until = self._preparing_until
        if now >= self.until:
            return ""
        names = tuple(sorted(map(local.name_of, local.members.preparing)))
        local.progress.start.awaited = names
        more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
        return f"the records of {', '.join(names[:MAX_NAMED])}{more} are not prepared yet"

    def _have_others_begun(self) -> bool:
        """Whether more neighbours train this run than may be Byzantine, so that at least one honest
        neighbour has begun.
        """
        states = self._local.view.states().values()
        begun = [
            state
            for state in states
            if state.run == self._run
            and (state.round > self._start_round or state.life is State.TRAINING)
        ]
        return len(begun) > self._max_byzantine
