"""Shows the leader why an owner's script has failed, if that owner wants it.

An error can quote a record. So by default the others learn only that the script has failed.

Rules kept here:
- a text leaves only if its owner has confirmed it, or has allowed all later ones after reading one;
- that allowance ends with another leader, a withdrawal or a restore. It covers no run with
  differential privacy or secure aggregation, and only one error of a run;
- the text is encrypted for the leader, because other members pass its notice on.
"""

from __future__ import annotations

import base64
import contextlib

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.processes.process_log import ERROR_CHARACTERS
from daemon.job.processes.script_process import ScriptError, ScriptProcess
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import SealedError
from daemon.job.state.topics import ERROR
from overlay.identity.certificates import read_chain
from overlay.identity.sealing import seal_for, unseal

# In the store: the id of the leader who gets later errors. A restore deletes keys that begin so.
ALLOWED_KEY = "job_approved_errors"
RECEIVED_KEY = "received errors"
FORMAT = 1
MAX_RECEIVED = 10  # of one member. Overflow rule: its oldest is dropped


class _Received(msgspec.Struct):
    format: int = FORMAT
    errors: dict[str, list[SealedError]] = {}  # by member, the oldest first


class ScriptErrors:
    """Sends this peer's errors, and keeps those that it gets as the leader."""

    def __init__(
        self, local: LocalPeer, notices: Notices, board: JobBoard, script: ScriptProcess
    ) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._script = script
        self._allowed_for = local.store.get(ALLOWED_KEY)
        self._received = msgspec.json.decode(local.store.get(RECEIVED_KEY, "{}"), type=_Received)
        self.sent: ScriptError | None = None  # the last one, since the daemon's start

    @property
    def leader(self) -> str:
        """The id of the member who would get an error; '' if there is none but this peer."""
        posted = self._board.posted
        author = "" if posted is None else posted.brief()["author"] or ""
        return "" if author == self._local.overlay.my_id else author

    @property
    def sends_later_ones(self) -> bool:
        """Whether the owner has allowed that for the current leader."""
        return bool(self.leader) and self._allowed_for == self.leader

    def allow_later_ones(self, *, is_allowed: bool) -> None:
        """Store the owner's choice. Raises StoreFailed."""
        leader = self.leader if is_allowed else ""
        self._local.store.put({ALLOWED_KEY: leader}, durable=True)
        self._allowed_for = leader
        if not is_allowed:
            self._local.timeline.mark()  # so that no snapshot brings the allowance back unnoticed

    def send(self, error: ScriptError) -> None:
        """Send an error to the `leader`."""
        posted = self._board.posted
        assert posted is not None
        key = read_chain(posted.proof.chain).public_key
        purpose = _purpose(self._local.overlay.my_id, error.run)
        sealed = base64.b64encode(seal_for(key, error.text.encode(), purpose=purpose)).decode()
        # The notice is about no run, so that it still arrives when the next run has begun.
        self._notices.publish(ERROR, SealedError(self.leader, error.run, sealed), at_once=True)
        self.sent = error

    def has_received(self, peer: str, run: str) -> bool:
        """Whether a member has sent this peer an error of a run."""
        return any(notice.run == run for notice in self._received.errors.get(peer, ()))

    def received(self, key: Ed25519PrivateKey) -> list[tuple[str, ScriptError]]:
        """Decrypt the received errors with this peer's key. Each comes with its sender's id."""
        errors = []
        for peer, notices in self._received.errors.items():
            for notice in notices:
                with contextlib.suppress(ValueError):  # the sender has written something else
                    sealed = base64.b64decode(notice.sealed)
                    text = unseal(key, sealed, purpose=_purpose(peer, notice.run)).decode()
                    errors.append((peer, ScriptError(notice.run, text[-ERROR_CHARACTERS:])))
        return errors

    async def keep(self) -> None:
        """Send what the owner has allowed, and store what arrives, until cancelled."""
        seen_version = -1
        seen_error = None
        while True:
            if self._allowed_for and self._has_allowance_ended():
                self._allowed_for = ""
                self._local.remember({ALLOWED_KEY: ""})
            if (error := self._script.error) is not seen_error:
                seen_error = error
                if error is not None and self._may_send_unasked(error):
                    self.send(error)
            if (version := self._notices.version(ERROR.name)) != seen_version:
                seen_version = version
                self._store_new_ones()
            await self._local.news()

    def _has_allowance_ended(self) -> bool:
        board = self._board
        has_other_leader = board.posted is not None and self.leader != self._allowed_for
        return has_other_leader or bool(board.withdrawal) or board.is_restored

    def _may_send_unasked(self, error: ScriptError) -> bool:
        is_first_of_run = self.sent is None or self.sent.run != error.run
        return self.sends_later_ones and is_first_of_run and not error.is_of_private_run

    def _store_new_ones(self) -> None:
        local = self._local
        for peer, notice in self._notices.read(ERROR).items():
            earlier = self._received.errors.get(peer, [])
            if notice.leader == local.overlay.my_id and notice not in earlier:
                self._received.errors[peer] = [*earlier, notice][-MAX_RECEIVED:]
                local.remember({RECEIVED_KEY: msgspec.json.encode(self._received).decode()})
                local.report("script.error_received", {"peer": peer, "run": notice.run})


def _purpose(sender: str, run: str) -> str:
    """Bind a text to its sender and run, so that no member can pass another's off as its own."""
    return f"gossipd error {sender} {run}"
