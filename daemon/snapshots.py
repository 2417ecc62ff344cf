"""Detects that this peer's data directory was *set back* to an earlier state, as by restoring a
snapshot of its virtual machine.

Theory of operation. Nothing in the directory can show that. But the other members keep what this
peer has signed, and return it on each new link. Such a signed message is called a *word* here. If
the store does not know a word, the store is older than it, and the rule for restores applies
(`daemon.storage.stale_state`). The words are this peer's jobs, and its notices on binding topics
(`daemon.job.posting.own_notices`).

Many changes leave no such word: a ticket is used, a member is blocked, ε is spent. And notices
about a run end with it. So each such change is *marked* by a notice with a random text, which
belongs to no run. It shows the others when something has changed here, but not what.

Rules kept here:
- the jobs stop at once, also if the store cannot be written;
- a word from before the last restore proves nothing new;
- a mark that cannot be sent yet is stored, and sent with the next link.
"""

from __future__ import annotations

import contextlib
import logging
import math
import secrets
import time
from collections.abc import Callable
from pathlib import Path

import trio

from daemon.control import named_tokens
from daemon.control.access import NAMED
from daemon.job.local_job import LocalJob
from daemon.job.state.messages import Notice
from daemon.job.state.topics import MARK
from daemon.storage import audit
from daemon.storage.stale_state import distrust_running, stale_at
from daemon.storage.store import Store, StoreFailed
from gossipd.system.files import remove

log = logging.getLogger("gossipd")

MARK_DUE = "mark_due"  # in the store: 'yes' while a change is not marked
MARKED_EVENTS = ("invitation.made", "invitation.cancelled", "member.enrolled")
PAUSE_S = 1.0  # after a shared mark: the times of notices are whole seconds, and must rise
RETRY_S = 10.0  # while the disk is full
# It advises no approval, because the notice of a withdrawal may be yet to return.
SET_BACK = (
    "another member has something that this peer signed on {day}, and that its data directory does"
    " not know. So the directory was set back, as by a snapshot, and counts as restored: tickets,"
    " named tokens and approvals are dropped, and copies of your data that you have deleted may be"
    " back. Repeat any block, revocation, withdrawal or deletion since then. To see what each job"
    " needs: gossipctl status"
)


class Snapshots:
    """Implements the `Timeline` of a peer's jobs. `count` says how often it was set back."""

    def __init__(
        self,
        store: Store,
        data_dir: Path,
        jobs: Callable[[], list[LocalJob]],
        *,
        on_token_revoked: Callable[[str], None],
    ) -> None:
        """`jobs` returns all of them, the network's first one first. `on_token_revoked` is as in
        `daemon.application`."""
        self._store = store
        self._data_dir = data_dir
        self._jobs = jobs
        self._on_token_revoked = on_token_revoked
        self._is_mark_due = bool(store.get(MARK_DUE))
        self._unstored_at = 0.0  # the time of a restore that the store has yet to take
        self.count = 0

    def mark(self) -> None:
        """Send a mark to the other members after a change, at once if there is a link."""
        if not self._send_mark():
            self.mark_soon()

    def mark_soon(self) -> None:
        """As `mark`, for changes that may come by the thousand. They share a mark."""
        if self._is_mark_due:
            return
        self._is_mark_due = True
        local = self._jobs()[0].local
        local.remember({MARK_DUE: "yes"})
        local.touch()

    def _send_mark(self) -> bool:
        """Publish a mark, and return whether that was possible."""
        first = self._jobs()[0]
        overlay = first.local.overlay
        # Neighbours take a notice for a forgery if its certificate is not valid.
        if not (overlay.links and overlay.signer.knows(overlay.members.me)):
            return False
        first.notices.publish(MARK, secrets.token_hex(4), at_once=True)
        return True

    def on_unknown_notice(self, notice: Notice) -> None:
        """As `on_unknown_word`, unless another job knows the notice. Its signature does not name
        the job, so a Byzantine member can return it in any."""
        if all(job.notices.own_notices.is_unknown(notice) for job in self._jobs()):
            self.on_unknown_word(notice.proof.at)

    def on_unknown_word(self, signed_at: int) -> None:
        """Apply the rule for restores, unless the word is older than the last restore."""
        if signed_at <= max(stale_at(self._store), self._unstored_at):
            return
        self._unstored_at = max(time.time(), signed_at)  # a snapshot may set the clock back too
        self._distrust_store()
        for job in self._jobs():
            job.on_set_back()
        day = time.strftime("%Y-%m-%d", time.localtime(signed_at))
        reason = SET_BACK.format(day=day)
        audit.note(self._data_dir, "restore", cause=f"set back to before {day}")
        self._jobs()[0].local.report("store.set_back", {"reason": reason})

    def _distrust_store(self) -> None:
        with contextlib.suppress(OSError):  # a damaged file must be deleted too
            for token in named_tokens.NamedTokens(self._data_dir).every():
                self._on_token_revoked(NAMED + token.name)
        try:
            remove(self._data_dir / named_tokens.FILE)
            self._store.change(lambda db: distrust_running(db, self._unstored_at))
        except (OSError, StoreFailed) as error:
            log.error("old tickets and tokens may still count; check the disk: %s", error)
            return
        self._unstored_at = 0.0
        self.count += 1

    async def run(self) -> None:
        """Send the marks, and complete a restore that has failed, until cancelled."""
        first = self._jobs()[0]
        while True:
            if self._unstored_at:
                self._distrust_store()
            if self._is_mark_due and self._send_mark():
                self._is_mark_due = False
                first.local.remember({MARK_DUE: ""})
                await trio.sleep(PAUSE_S)
                continue
            with trio.move_on_after(RETRY_S if self._unstored_at else math.inf):
                await first.local.news()
