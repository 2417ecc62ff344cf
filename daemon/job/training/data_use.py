"""Enters each run that uses this peer's data into the audit log, with the approval for it.

Rules kept here:
- the entry is on the disk before a learner starts, or a script contributes to its first total. If
  it cannot be written, the run waits;
- a run has one entry, however often it restarts, and gets a further entry if its approval or its
  data source changes. The log itself is searched for that entry, so a log that was restored from a
  backup gets the entry again.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from daemon.config.settings import Config
from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.storage import audit
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from learner.metadata.totals import asked_threshold, has_totals

# The names of the actions in the audit log.
USED = "data.used"
CHANGED = "totals.data_changed"
NOT_ASKED = "not asked"
APPROVING_ACTIONS = ("job.approve", "submitted")


async def record_use(local: LocalPeer, board: JobBoard, config: Config, posted: PostedJob) -> None:
    """Record that a run is about to use this site's data. Raises LearnerFailed."""
    job = posted.job
    purposes = []
    if job.trains:
        purposes.append("training")
    if has_totals(job):
        purposes.append("totals")
    source = config.data.source or job.data.source
    if job.trains_script or (job.statistics.script and not job.trains):
        source = "what the owner's script reads"
    details = {"for": " and ".join(purposes), "data": source, **_approval_of(board, posted)}
    if board.may_run_offer(job):
        details["data"] = "what the offered script reads"
        details["offered_script"] = board.approval.script
        if details["approval"] == NOT_ASKED:
            del details["setting"]
            details["approval"] = "of the offered script"
            details["approved_run"] = board.approval.script_run
    elif posted.run == board.own_run and job.experiment.script:
        details["offered_to_members"] = job.experiment.script
    # A job may ask for a lower threshold for small cells, which the owner approves separately.
    if requested_threshold := asked_threshold(job):
        is_lowered = board.approval.lowered_for == posted.run
        details["lower_threshold"] = (
            f"{requested_threshold}, {'approved' if is_lowered else 'not approved'}"
        )
    await _record(local, config, USED, posted, details)


async def record_change(
    local: LocalPeer, board: JobBoard, config: Config, posted: PostedJob, decision: str
) -> None:
    """Record that the site's data for a study's totals have changed. The text `decision` says how,
    and whether the run may use them; it is '' without a change. Raises LearnerFailed.
    """
    if decision:
        details = {"change": decision, **_approval_of(board, posted)}
        await _record(local, config, CHANGED, posted, details)


async def _record(
    local: LocalPeer, config: Config, action: str, posted: PostedJob, details: dict[str, Any]
) -> None:
    try:
        await local.store.in_thread(_append_once, config.peer_dir, action, posted, details)
    except OSError as error:
        message = Message(
            f"the audit log cannot be written ({error.strerror or error}), so the run waits",
            Remedy(f"free some space, or check {config.peer_dir / audit.FILE}", page=ASK_OPERATOR),
        )
        raise LearnerFailed("audit", message) from None


def _approval_of(board: JobBoard, posted: PostedJob) -> dict[str, str]:
    """Return the entry's fields that say why a run may use the data, and which run the owner has
    approved.
    """
    approval = board.approval
    if posted.run == board.own_run:
        return {"approval": "submitted here"}
    if not board.is_approved(posted):  # it runs anyway, so the owner's setting needs no approval
        return {"approval": NOT_ASKED, "setting": f"learner.approve = {board.approve}"}
    if posted.run == approval.run:
        approval_kind = "of this run"
    elif approval.kind:  # the kind of later jobs that it covers, or ''
        approval_kind = "standing"
    else:
        approval_kind = "the same job again"
    return {"approval": approval_kind, "approved_run": approval.run}


def _append_once(data_dir: Path, action: str, posted: PostedJob, details: dict[str, Any]) -> None:
    """Add the entry, unless the run's last entry says the same. Raises OSError."""
    if "approved_run" in details:
        details = details | _approver(data_dir, details["approved_run"])
    audit.append_if_changed(data_dir, action, posted.job.name, posted.run, details)


def _approver(data_dir: Path, run: str) -> dict[str, Any]:
    """Find in the audit log who last approved or submitted a run, and the number of that entry.
    Raises OSError.
    """
    entries = audit.about_run(data_dir, run)
    # An action is logged before it is done. If it fails, a later entry "failed" has its number.
    failed_entries = [
        entry["details"].get("entry") for entry in entries if entry["action"] == "failed"
    ]
    for entry in reversed(entries):
        if entry["action"] in APPROVING_ACTIONS and entry["number"] not in failed_entries:
            return {"approved_by": entry["who"], "approval_entry": entry["number"]}
    return {"approved_by": "not in this log"}
