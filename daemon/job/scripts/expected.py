"""Tells the other members that this peer will run a script, so that a new run waits for it.

A member is *expected* if its daemon starts the script itself (--train), if `gossipd run` has
started it, or if it has trained the previous run. Each member announces this about itself in a
notice, so all peers wait for the same members (`daemon.job.training.features.FirstRound`).

The notice also says how far the script is. So a following script can tell whether to join the
current experiment, or to wait because the leader may be about to begin the next one.

The notice belongs to the script that is attached. While its run goes on, no further script that
starts or ends here changes the notice.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import SCRIPT, STARTING

HAS_TRAINED_KEY = "trained last script run"  # the key in the store
# The texts of the notice. A third, STARTING, says that `gossipd run` has started a script that has
# not found its run yet.
ATTACHED = "attached "  # followed by the id of the script's run
EXPECTED = "expected"  # any other expected member


class ExpectedScript:
    """Publishes this peer's notice on the topic SCRIPT."""

    def __init__(
        self,
        local: LocalPeer,
        notices: Notices,
        board: JobBoard,
        first: LocalPeer,
        *,
        starts_script: bool,
        is_occupied: Callable[[], Awaitable[bool]],
    ) -> None:
        """`first` is this peer's state in the network's first job, for `_can_sign`. `is_occupied`
        returns whether a script is attached to a run that has not ended."""
        self._is_occupied = is_occupied
        self._first_job = first
        self._local = local
        self._notices = notices
        self._board = board
        self._starts_script = starts_script
        # The number of `gossipd run` commands that are running a script now.
        self._launchers = 0
        self._script_run = ""  # the run that `finding` gave the script last, or ''
        # Whether this peer has trained the current run or, until that has begun, the previous run.
        self._has_trained = bool(local.store.get(HAS_TRAINED_KEY))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Mark this peer's script as started by `gossipd run`, for the duration of the block."""
        self._launchers += 1
        self._script_run = ""
        self._local.touch()
        try:
            yield
        finally:
            self._launchers -= 1
            self._script_run = ""
            self._local.touch()

    @property
    def has_launcher(self) -> bool:
        """Whether `gossipd run` or the queue is running a script."""
        return self._launchers > 0

    def on_sent_to(self, run: str) -> None:
        """Record that this peer's script is about to attach to the run with this id."""
        if run != self._script_run:
            self._script_run = run
            self._local.touch()

    def have_attached(self) -> set[str]:
        """Return the members whose scripts have found the current run."""
        text = ATTACHED + self._local.progress.run
        return {peer for peer, notice in self._notices.read(SCRIPT).items() if notice == text}

    def is_trained_elsewhere(self) -> bool:
        """Whether the script of another live member is in the current run."""
        local = self._local
        run = local.progress.run
        others = local.trainers.live_others() - local.members.left_out
        if others & self.have_attached():
            return True
        # A large network has no such notices (see `_text`), so also look at the neighbours' states.
        states = local.view.states().values()
        return any(state.run == run and state.life is State.TRAINING for state in states)

    def is_starting_at_leader(self) -> bool:
        """Whether the leader is another live member, and its script is STARTING."""
        posted = self._board.posted
        leader = None if posted is None else posted.brief()["author"]
        if leader not in self._local.trainers.live_others():
            return False
        return self._notices.read(SCRIPT).get(leader or "") == STARTING

    async def keep(self) -> None:
        """Keep the notice up to date, until cancelled."""
        local = self._local
        while True:
            is_kept = self._would_end_attachment() and await self._is_occupied()
            # Read the state after that wait, during which it may have changed.
            is_kept = is_kept and self._would_end_attachment()
            self._update_has_trained()
            text = self._text()
            if not (is_kept or self._notices.is_published(SCRIPT, text)) and self._can_sign():
                self._notices.publish(SCRIPT, text)
            await local.news()

    def _would_end_attachment(self) -> bool:
        """Whether the notice says that a script is in the current run, and `_text` does not."""
        attached = ATTACHED + self._local.progress.run
        return self._notices.is_published(SCRIPT, attached) and self._text() != attached

    def _can_sign(self) -> bool:
        """Whether this peer's certificate is valid now. With a wrong clock it is not, and
        neighbours would treat the notice as forged.
        """
        # `knows` also checks the member entry's signature. Only the first job has the entry as it
        # was signed; an added job's group changes some fields.
        return self._local.overlay.signer.knows(self._first_job.overlay.members.me)

    def _text(self) -> str | None:
        """Return the text for the notice; None withdraws the notice."""
        # In a large network, a notice from each member would be too much traffic. A run then waits
        # for no particular script, but still for `training.min_peers` members.
        if self._notices.is_large_network:
            return None
        if self._script_run and self._script_run == self._local.progress.run:
            return ATTACHED + self._script_run
        if self._launchers and not self._script_run:
            return STARTING
        return EXPECTED if self._launchers or self._starts_script or self._has_trained else None

    def _update_has_trained(self) -> None:
        local = self._local
        posted = self._board.posted
        has_trained = self._has_trained
        tally = local.contribution.tally
        if posted is None or not posted.job.trains_script:
            has_trained = False
        elif tally is not None and tally.rounds:
            has_trained = True
        # The run has begun without this peer's script.
        elif local.progress.state is State.NO_SCRIPT and any(
            state.run == posted.run and state.round for state in local.view.states().values()
        ):
            has_trained = False
        if has_trained != self._has_trained:
            self._has_trained = has_trained
            local.remember({HAS_TRAINED_KEY: "yes" if has_trained else ""})
