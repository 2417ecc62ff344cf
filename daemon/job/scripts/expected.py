"""Tell the other members that they can expect this peer's script, so that a run waits for it.

A member is *expected* if its daemon starts the script itself (--train), if `gossipd run` has
started it, or if it has trained the run before. Each member says that of itself, so all wait for
the same ones (`daemon.job.training.features.FirstRound`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import SCRIPT

HAS_TRAINED_KEY = "trained last script run"  # in the store
# The texts of the notice.
RUNNING = "running"  # `gossipd run` has started the script
EXPECTED = "expected"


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
    ) -> None:
        """`first`: this peer in the network's first job."""
        self._first_job = first
        self._local = local
        self._notices = notices
        self._board = board
        self._starts_script = starts_script
        self._launchers = 0
        self._has_trained = bool(local.store.get(HAS_TRAINED_KEY))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Open the block in which a script of `gossipd run` runs."""
        self._launchers += 1
        self._local.touch()
        try:
            yield
        finally:
            self._launchers -= 1
            self._local.touch()

    def is_running_at_leader(self) -> bool:
        """Whether `gossipd run` runs a script at the live member that has submitted the job."""
        posted = self._board.posted
        leader = None if posted is None else posted.brief()["author"]
        if leader is None or not self._local.overlay.members.is_live(leader):
            return False
        return self._notices.read(SCRIPT).get(leader) == RUNNING

    async def keep(self) -> None:
        """Keep the notice up to date, until cancelled."""
        local = self._local
        while True:
            self._follow_run()
            text = self._text()
            if not self._notices.is_published(SCRIPT, text) and self._can_sign():
                self._notices.publish(SCRIPT, text)
            await local.news()

    def _can_sign(self) -> bool:
        """With a wrong clock, this peer's certificate is not valid, and neighbours would take its
        notice for a forgery."""
        return self._local.overlay.signer.knows(self._first_job.overlay.members.me)

    def _text(self) -> str | None:
        if self._notices.is_large_network:
            return None
        if self._launchers:
            return RUNNING
        return EXPECTED if self._starts_script or self._has_trained else None

    def _follow_run(self) -> None:
        """Note whether this peer trains the current run, once any peer does."""
        local = self._local
        posted = self._board.posted
        has_trained = self._has_trained
        tally = local.contribution.tally
        if posted is None or not posted.job.trains_script:
            has_trained = False
        elif tally is not None and tally.rounds:
            has_trained = True
        elif local.progress.state is State.NO_SCRIPT and any(
            state.run == posted.run and state.round for state in local.view.states().values()
        ):
            has_trained = False
        if has_trained != self._has_trained:
            self._has_trained = has_trained
            local.remember({HAS_TRAINED_KEY: "yes" if has_trained else ""})
