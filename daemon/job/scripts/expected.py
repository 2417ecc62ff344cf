"""Tell the other members that they can expect this peer's script, so that a run waits for it.

A member is *expected* if its daemon starts the script itself (--train), if `gossipd run` has
started it, or if it has trained the run before. Each member says that of itself, so all wait for
the same ones (`daemon.job.training.features.FirstRound`).

The notice also says how far the script is. By that, a partner's script tells an experiment that is
being trained from one that was interrupted, and may be replaced in a moment.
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
STARTING = "starting"  # `gossipd run` has started the script, which has not found its run yet
ATTACHED = "attached "  # and the id of the run to which the script was sent last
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
        self._script_run = ""
        self._has_trained = bool(local.store.get(HAS_TRAINED_KEY))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Open the block in which a script of `gossipd run` runs."""
        self._launchers += 1
        self._script_run = ""
        self._local.touch()
        try:
            yield
        finally:
            self._launchers -= 1
            self._script_run = ""
            self._local.touch()

    def on_sent_to(self, run: str) -> None:
        """This peer's script is about to attach to the run with this id."""
        if run != self._script_run:
            self._script_run = run
            self._local.touch()

    def is_trained_elsewhere(self) -> bool:
        """Whether the script of another live member is in the current run."""
        local = self._local
        run = local.progress.run
        texts = self._notices.read(SCRIPT)
        others = local.trainers.live_others() - local.members.left_out
        if any(texts.get(peer) == ATTACHED + run for peer in others):
            return True
        states = local.view.states().values()  # a large network has no such notices
        return any(state.run == run and state.life is State.TRAINING for state in states)

    def is_starting_at_leader(self) -> bool:
        """Whether another live member has submitted the job, and is STARTING a script."""
        posted = self._board.posted
        leader = None if posted is None else posted.brief()["author"]
        if leader not in self._local.trainers.live_others():
            return False
        return self._notices.read(SCRIPT).get(leader or "") == STARTING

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
        if self._script_run and self._script_run == self._local.progress.run:
            return ATTACHED + self._script_run
        if self._launchers and not self._script_run:
            return STARTING
        return EXPECTED if self._launchers or self._starts_script or self._has_trained else None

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
