"""The start of a job with a pretrained base, which may take hours: the features of all records are
computed first (`learner.data.features`).

Rules kept here:
- no time limit applies. The owner sees how far it is, and can pause or stop without a loss;
- the first round waits for all members that say that they are preparing, or a short job would end
  without their records. It does not wait for one that is paused, stopped, blocked or has failed;
- Byzantine members may delay on purpose. As many as may be Byzantine get as long again as all the
  others took, and at least LAST_ONES_S;
- the first round of scripts also waits, up to FIRST_WEIGHTS_S, for neighbours that are fetching the
  first weights. They count for `min_peers`, and would miss rounds that take no time;
- the features of a job that this peer has are kept, however long it has been finished.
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
from learner.job.bases import feature_folders
from learner.job.settings import Job
from learner.protocol.messages import Working

LAST_ONES_S = 600.0
FIRST_WEIGHTS_S = 10.0  # a guess: a model that needs longer has long rounds, too
TIDY_S = 600.0  # also the time in which all jobs of a starting daemon claim their features
NAMED = 3  # members in a sentence


@contextlib.contextmanager
def following(local: LocalPeer) -> Iterator[None]:
    """Open the block in which `follow` is called. After it, no features are being computed."""
    try:
        yield
    finally:
        local.progress.start.features = None


def follow(local: LocalPeer, working: Working) -> Activity:
    """Record how far the learner is with the features, and return that as its activity."""
    features = Features(working.done, working.steps, working.left_s)
    is_first = local.progress.start.features is None
    local.progress.start.features = features if working.done < working.steps else None
    if is_first:
        local.touch()  # another job may have its turn by now
    if local.progress.start.features is None:
        return STARTING
    return Activity(State.STARTING, f"computing features: {features}")


async def tidy(config: Config, current: Callable[[], Job | None]) -> None:
    """Keep the features of the `current` job, and delete those that no job has used for long. Runs
    until cancelled."""

    def keep(job: Job | None) -> None:
        with contextlib.suppress(OSError):
            if job is not None and (folder := features_folder(config, job)) and folder.is_dir():
                feature_folders.keep(folder)

    while True:
        await trio.to_thread.run_sync(keep, current())
        await trio.sleep(TIDY_S)
        await trio.to_thread.run_sync(feature_folders.delete_unused, config.bases_dir)


class FirstRound:
    """Whether a run's first round has to wait for members that are preparing. `until`: when the
    answer may change by itself, in Trio's time."""

    def __init__(self, local: LocalPeer, run: str, job: Job) -> None:
        self._local, self._run, self._has_roster = local, run, bool(job.study.sites)
        self._liars = job.robust.liars if job.robust.active else 0
        self._began = trio.current_time()
        self._preparing_until = math.inf
        self._fetching_until = math.inf if job.trains_script else -math.inf
        self.until = math.inf

    def sites(self) -> str:
        """For which sites of a roster it waits (`daemon.job.posting.readiness`), or ''."""
        progress = self._local.progress
        if not self._has_roster or progress.start.has_begun:
            return ""
        return f"the study waits for {in_words(missing(progress.start.roster)) or 'its sites'}"

    def waits(self) -> str:
        """For whom it waits, '' if it does not."""
        return self._waits_for_records() or self._waits_for_weights()

    def _waits_for_weights(self) -> str:
        local = self._local
        now = trio.current_time()
        if local.progress.position.round or not any(
            (state.run, state.state) == (self._run, "bootstrapping") and peer in local.overlay.links
            for peer, state in local.view.states().items()
        ):
            return ""
        self.until = self._fetching_until = min(self._fetching_until, now + FIRST_WEIGHTS_S)
        return "a neighbour is fetching the first weights" if now < self.until else ""

    def _waits_for_records(self) -> str:
        local = self._local
        now = trio.current_time()
        local.progress.start.awaited = ()
        if (
            local.progress.position.round
            or not local.members.preparing
            or self._have_others_begun()
        ):
            return ""
        if len(local.members.preparing) <= self._liars and self._preparing_until == math.inf:
            self._preparing_until = now + max(LAST_ONES_S, now - self._began)
        self.until = self._preparing_until
        if now >= self.until:
            return ""
        names = local.progress.start.awaited = tuple(
            sorted(map(local.name_of, local.members.preparing))
        )
        more = f" and {len(names) - NAMED} more" if len(names) > NAMED else ""
        return f"the records of {', '.join(names[:NAMED])}{more} are not prepared yet"

    def _have_others_begun(self) -> bool:
        states = self._local.view.states().values()
        begun = [s for s in states if s.run == self._run and (s.round or s.state == "training")]
        return len(begun) > self._liars
