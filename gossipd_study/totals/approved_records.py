"""Ask the owner again if the records behind a site's totals have changed.

Totals are exact, so two of them differ by exactly the records that differ, also if they are masked.
An approval of totals is therefore for the records of its day. The hashes of those are stored
(`record_states`), and each learner compares its records with them before it trains or adds a term.

A change is *small* if a new total differs from an earlier one by fewer records than the owner's
threshold (`statistics.repeats`), whether through other data or through another analysis plan. An
owner who is not asked about jobs counts as having given a standing approval.

Rules kept here:
- the records are compared with all their approved states, whichever job has used them. The change
  that reveals the most decides (`changes_of_records`);
- a standing approval covers a change, with a warning. In a closed study it covers no small one,
  except for growth: enough new records, of which only counts are small. For that, the owner must
  have read what those counts show, so it holds for no setting and no approval of release 0.5.0;
- gossipd cannot count the changes in a script's records, or since totals of release 0.3.0. Such a
  change counts as small;
- the owner's own `job.repeat` covers a change as a standing approval does, but none that certainly
  exposes single records. It covers only the first records that are compared after it;
- after a restore or a deletion, hashes of earlier totals are missing. Only an express approval
  covers the job's next totals then (`daemon.storage.stale_state`).
"""

from __future__ import annotations

import contextlib

import trio

from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner, LearnerDied, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.extension import OpenTable
from daemon.storage.record_hashes import DIGEST_KEYS
from daemon.storage.stale_state import are_totals_stale, are_totals_unknown, totals_approved
from gossipd.api.approval import DataChange
from gossipd.quantities import counted
from gossipd_study.totals.changes_of_records import NO_DIGEST, Change, most_revealing
from gossipd_study.totals.record_states import RecordStates
from learner.protocol.records import CompareRecords, RecordsCompared

PREVIEW_S = 10.0  # how long an approval waits for the comparison; less than a client's timeout
WARNING_KEY = "records_changed"  # in the store: a run, and the warning of its standing approval
# In the store: a run, and the digest of its approved change; the seed of the owner's last repeat,
# and the digest of its records. The seed names the repeat, because `job.begin` keeps it when it
# posts another run.
APPROVED_KEY, REPEAT_KEY = DIGEST_KEYS
RESTORED = (
    "This site has returned to an earlier state, as from a backup, so gossipd cannot tell which"
    " totals it has sent. If your records differ from those behind them by only a few, the other"
    " sites can read them from the difference of the totals."
)
DELETED = (
    "You have deleted the hashes of your records, so gossipd cannot compare these totals with"
    " earlier ones. If only a few records have changed, the other sites can read them from the"
    " difference of the totals."
)


class ApprovedRecords:
    """Decides whether one run may compute totals of the records that the site has now."""

    def __init__(
        self, local: LocalPeer, board: JobBoard, posted: PostedJob, states: RecordStates
    ) -> None:
        self._local = local
        self._board = board
        self._posted = posted
        self._states = states
        self._question: Change | None = None
        self.decision = ""  # on the last change, for the audit log
        self._previewing = trio.Lock()
        self._is_checked = False  # whether a learner has found the records approved

    # Finding a change.

    def after_earlier_totals(self) -> None:
        """An earlier run may have sent totals. Ask or warn if no learner can tell what differs."""
        is_script = self._posted.job.statistics.script
        if self._are_totals_unknown:
            if is_script:  # otherwise `_compare` asks, about the records that were read
                self._decide(Change(self._why_unknown, lacks_past=True))
        elif is_script or not self._states.has_own():
            self._decide(Change())

    @property
    def _are_totals_unknown(self) -> bool:
        return are_totals_unknown(self._local.store)

    @property
    def _why_unknown(self) -> str:
        return RESTORED if are_totals_stale(self._local.store) else DELETED

    @property
    def _may_differ(self) -> bool:
        """Whether a comparison of the records can find a change. Raises OSError."""
        return self._are_totals_unknown or bool(self._states.newest_first())

    async def check(self, learner: Learner) -> None:
        """Compare the records that a learner has read, and store them as approved.

        Raises LearnerDied, or LearnerFailed: of the kind anew if the owner has to be asked."""
        try:
            change, digest, files = await self._compare(learner)
            if change is not None:
                self._decide(change)
            if self._question is not None:
                raise LearnerFailed("anew", "the records have changed")
            await trio.to_thread.run_sync(self._states.add, digest, *files)
        except OSError as error:
            reason = f"the hashes of your records cannot be kept: {error}"
            raise LearnerFailed("disk", reason) from None
        if self._are_totals_unknown:  # only now, when later records can be compared with these
            self._local.remember(totals_approved(self._local.store))
        self._is_checked = True
        self._local.touch()

    async def preview(self, open_table: OpenTable) -> None:
        """Compare a table while its job waits for approval, so that the owner is asked only once.

        A failure needs no report: after the approval, the learner meets it again."""
        job = self._posted.job
        has_columns = job.data.columns or job.data.attached
        is_unwanted = self._posted.refused or self._board.withdrawal
        if is_unwanted or not (has_columns and self._board.unapproved):
            return
        with contextlib.suppress(LearnerDied, LearnerFailed, OSError):
            if self._question is not None or not self._may_differ:
                return
            async with self._previewing, open_table(self._posted) as learner:
                change, _, _ = await self._compare(learner)
                if change is not None and self._board.unapproved:
                    self._ask(change)

    async def foresee(self, learner: Learner) -> Change | None:
        """Return the change in a job that is not posted yet. Raises as `_compare`."""
        change, _, _ = await self._compare(learner)
        return change

    async def _compare(self, learner: Learner) -> tuple[Change | None, str, tuple[bytes, bytes]]:
        """Return the change that reveals the most, and the records' digest and files of hashes.

        Raises LearnerDied, LearnerFailed or OSError."""
        states = self._states.newest_first()
        if self._posted.job.brings_code:  # it must not see the hashes of other jobs' records
            states = [state for state in states if state.is_own]
        earlier = [await trio.to_thread.run_sync(state.read) for state in states]
        least_records = self._local.min_records
        command = CompareRecords(tuple(tuple(map(len, files)) for files in earlier), least_records)
        all_files = [file for files in earlier for file in files]
        reply, payload = await learner.call(command, RecordsCompared, all_files)
        if self._is_owners_repeat and not self._repeated_digest:
            self._local.remember({REPEAT_KEY: f"{self._posted.job.seed} {reply.digest}"})
        change = most_revealing(states, reply, least_records)
        if self._are_totals_unknown:
            text = self._why_unknown
            if change is not None and change.is_few:  # a large difference proves nothing now
                text += f" {change.text}"
            change = Change(text, digest=reply.digest, lacks_past=True)
        files = bytes(payload[: reply.rows_bytes]), bytes(payload[reply.rows_bytes :])
        return change, reply.digest, files

    # Asking or warning.

    def _decide(self, change: Change) -> None:
        if self._local.store.get(APPROVED_KEY) == f"{self._posted.run} {change.digest}":
            self.decision = f"{change.text} The owner has approved this."
            return
        cover = self._cover(change)
        if not cover:
            self.decision = f"{change.text} The run waits for the owner, and sends no total."
            self._ask(change)
            return
        warning = f"{change.text} Your {cover} has covered this."
        self.decision = warning
        if warning != self.warning:
            run = self._posted.run
            self._local.remember({WARNING_KEY: f"{run} {warning}"})
            details = {"run": run, "records": change.records, "reason": warning}
            self._local.report("totals.data_changed", details)

    def _cover(self, change: Change) -> str:
        """Name the owner's earlier decision that covers a change; '' if the owner must be asked."""
        if self._needs_owner(change):
            return ""
        if self._board.is_standing(self._posted):
            return "standing approval"
        if self._covers_as_repeat(change) and not change.exposes_records:
            return "order to repeat the study"
        return ""

    def _covers_as_repeat(self, change: Change) -> bool:
        return self._is_owners_repeat and self._repeated_digest in ("", change.digest)

    @property
    def _is_owners_repeat(self) -> bool:
        return self._board.approval.repeat_of_owner == self._posted.run

    @property
    def _repeated_digest(self) -> str:
        """The digest of the records for which the owner ordered this repeat; '' until read."""
        seed, _, digest = self._local.store.get(REPEAT_KEY).partition(" ")
        return digest if seed == str(self._posted.job.seed) else ""

    def _needs_owner(self, change: Change) -> bool:
        if change.lacks_past:
            return True
        board = self._board
        is_standing = bool(board.approval.covers_growth) and board.is_approved(self._posted)
        is_accepted = change.is_growth and (is_standing or self._covers_as_repeat(change))
        return self._posted.job.study.closed and change.is_small and not is_accepted

    def _ask(self, change: Change) -> None:
        self._question = change
        reason = "your records may have changed since your last totals"
        if change.lacks_past:
            cause = "restore" if are_totals_stale(self._local.store) else "deletion"
            reason = f"after a {cause}, gossipd cannot tell which totals this site has sent"
        elif change.is_few and (change.records or 0) >= self._local.min_records:
            reason = "one of your totals would differ from an earlier one by only a few records"
        elif change.records is not None:
            reason = f"your totals would differ by {counted(change.records, 'record')}"
        self._board.changed_records = {self._posted.run: reason}
        self._local.touch()

    def forget_question(self) -> None:
        """Let the next learner compare the records again: the owner may have restored them."""
        if self._question is not None and self._question.digest != NO_DIGEST:
            self.decision = ""
            self._end_question()

    def _end_question(self) -> None:
        self._question = None
        self._board.changed_records.pop(self._posted.run, None)
        self._local.touch()

    # For the owner.

    @property
    def warning(self) -> str:
        """What a standing approval has covered in this run, or ''."""
        run, _, warning = self._local.store.get(WARNING_KEY).partition(" ")
        return warning if run == self._posted.run else ""

    async def wait_for_preview(self) -> None:
        """Wait a limited time if the records are being compared for an approval."""
        if self._previewing.locked():
            with trio.move_on_after(PREVIEW_S):
                async with self._previewing:
                    pass

    @property
    def is_undecided(self) -> bool:
        """Whether the next learner may still find a change about which the owner is asked."""
        if self._is_checked or self._question is not None:
            return False
        try:
            return self._may_differ
        except OSError:  # the learner meets it too, and reports it
            return False

    def question(self) -> DataChange | None:
        """Return the `data_change` of job.show."""
        change = self._question
        if change is None:
            return None
        return {
            "records": change.records,
            "text": change.text,
            "digest": change.digest,
            "needs_owner": self._needs_owner(change),
        }

    def approve_foreseen(self, digest: str) -> None:
        """Approve the result of `foresee`, whether or not a learner has found it again by now."""
        self._local.remember({APPROVED_KEY: f"{self._posted.run} {digest}"})
        self.approve(digest)

    def approve(self, digest: str | None) -> None:
        """Approve the change with this digest, or with None any that waits."""
        change = self._question
        if change is None or digest not in (None, change.digest):
            return
        self._local.remember({APPROVED_KEY: f"{self._posted.run} {change.digest}"})
        if change.lacks_past and change.digest == NO_DIGEST:  # no learner will check it
            self._local.remember(totals_approved(self._local.store))
        self._decide(change)
        self._end_question()
