"""Detects that the data directory was set back, as by restoring a snapshot of a virtual machine.

Theory of operation. Nothing in the directory itself can show such a restore. But the other members
keep what this peer has signed, and return it on each new link. Such a signed message is a job that
this peer has submitted, or one of a few kinds of notice, such as a withdrawal
(`daemon.job.posting.own_notices`). If the store does not know one of them, the store must be older
than that message. It is then treated like a restored backup (`daemon.storage.stale_state`).

Many changes leave no such message: a ticket is used, a member is blocked, privacy budget is spent.
And the notices about a run are deleted when that run is replaced. So each such change is followed
by a *change mark*: a notice with a random text, which belongs to no run. It shows the others when
something has changed here, but not what.

Rules kept here:
- when a restore is detected, the jobs stop at once, even if the store cannot be written;
- a change mark that cannot be sent yet is stored, and sent with the next link.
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

MARK_DUE = "mark_due"  # the store's key that is 'yes' while a change has no mark yet
# The events for which the catalogue calls `mark_soon`.
MARKED_EVENTS = ("invitation.made", "invitation.cancelled", "member.enrolled")
# The pause after a mark of `mark_soon`. Each mark needs a later time than the last one, in whole
# seconds, so faster marks would get times in the future.
PAUSE_S = 1.0
RETRY_S = 10.0  # the pause between two tries while the disk is full
# This text does not advise the owner to approve the jobs again: the restore may have undone a
# withdrawal whose notice has not come back yet.
SET_BACK = (
    "another member has something that this peer signed on {day}, and that its data directory does"
    " not know. So the directory was set back, as by a snapshot, and counts as restored: tickets,"
    " named tokens and approvals are dropped, and copies of your data that you have deleted may be"
    " back. Repeat any block, revocation, withdrawal or deletion since then. To see what each job"
    " needs: gossipctl status"
)


class Snapshots:
    """Sends the change marks and handles unknown signed messages, for all jobs."""

    def __init__(
        self,
        store: Store,
        data_dir: Path,
        jobs: Callable[[], list[LocalJob]],
        *,
        on_token_revoked: Callable[[str], None],
    ) -> None:
        """`jobs` returns all jobs, the network's first job first. `on_token_revoked` is called for
        each API token that is dropped.
        """
        self._store = store
        self._data_dir = data_dir
        self._jobs = jobs
        self._on_token_revoked = on_token_revoked
        self._is_mark_due = bool(store.get(MARK_DUE))
        # The time of a detected restore that could not be written to the store yet; 0 if there is
        # none.
        self._pending_restore_at = 0.0
        self.count = 0  # how often the peer was set back since its start

    def mark(self) -> None:
        """Send a change mark, at once if there is a link."""
        if not self._send_mark():
            self.mark_soon()

    def mark_soon(self) -> None:
        """Like `mark`, but for changes that may come by the thousand. The mark is sent a little
        later, so that many changes share it.
        """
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
        # The signer `knows` this peer only if its certificate is valid. Otherwise, neighbours would
        # treat the notice as forged.
        if not (overlay.links and overlay.signer.knows(overlay.members.me)):
            return False
        first.notices.publish(MARK, secrets.token_hex(4), at_once=True)
        return True

    def on_unknown_notice(self, notice: Notice) -> None:
        """Call `on_unknown_signature` for a notice, unless any job knows that notice.

        All jobs are asked, because a Byzantine member could fake a restore: it could remove the
        signature that ties a notice to its job, and return the notice in another job.
        """
        if all(job.notices.own_notices.is_unknown(notice) for job in self._jobs()):
            self.on_unknown_signature(notice.proof.at)

    def on_unknown_signature(self, signed_at: int) -> None:
        """Treat this peer as restored, unless the message (signed at the Unix time `signed_at`) is
        older than the last restore.
        """
        if signed_at <= max(stale_at(self._store), self._pending_restore_at):
            return
        # A snapshot may have set the clock back too.
        self._pending_restore_at = max(time.time(), signed_at)
        self._distrust_store()
        for job in self._jobs():
            job.on_set_back()
        day = time.strftime("%Y-%m-%d", time.localtime(signed_at))
        reason = SET_BACK.format(day=day)
        audit.note(self._data_dir, "restore", cause=f"set back to before {day}")
        self._jobs()[0].local.report("store.set_back", {"reason": reason})

    def _distrust_store(self) -> None:
        """Drop the API tokens, tickets and approvals, and store the time of the pending restore. If
        the disk fails, the restore stays pending, and `run` tries again.
        """
        # Go on if the file of tokens is damaged, because it must still be deleted.
        with contextlib.suppress(OSError):
            for token in named_tokens.NamedTokens(self._data_dir).every():
                self._on_token_revoked(NAMED + token.name)
        try:
            remove(self._data_dir / named_tokens.FILE)
            self._store.change(lambda db: distrust_running(db, self._pending_restore_at))
        except (OSError, StoreFailed) as error:
            log.error("old tickets and tokens may still count; check the disk: %s", error)
            return
        self._pending_restore_at = 0.0
        self.count += 1

    async def run(self) -> None:
        """Send the marks, and complete a restore that has failed, until cancelled."""
        first = self._jobs()[0]
        while True:
            if self._pending_restore_at:
                self._distrust_store()
            if self._is_mark_due and self._send_mark():
                self._is_mark_due = False
                first.local.remember({MARK_DUE: ""})
                await trio.sleep(PAUSE_S)
                continue
            with trio.move_on_after(RETRY_S if self._pending_restore_at else math.inf):
                await first.local.news()
