"""Finds and deletes gossipd's copies of an owner's data, for an owner who withdraws from a job.

Rules kept here:
- only folders that gossipd has named in `uploads/` and `features/` are deleted, so never a file of
  the owner;
- a copy stays while another job in which this peer takes part uses it, or the owner has chosen it
  for a job that is a draft or not joined.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.control.auditing import note
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.processes.reach import features_folder
from daemon.node import Node
from gossipd.messages import Message
from gossipd.system.files import remove_tree
from learner.job.bases.feature_folders import FEATURES, FEATURES_NAME
from learner.job.data_sources import path_of

ALWAYS_STAYS = (
    "At the other sites: all that they have received, and what their models learnt from it.",
    "Here: your own files; models, totals and results, with a hash of each record; the audit log;"
    " and logs, whose errors may quote a cell.",
)


@dataclass(frozen=True, slots=True)
class Copy:
    """A folder with records, or with what is as sensitive. `action` is for the audit log.

    `needed_by` and `chosen_for` are as in `daemon.application.Upload`."""

    folder: Path
    description: str
    action: str
    needed_by: frozenset[str] = frozenset()
    chosen_for: frozenset[str] = frozenset()


def find_copies(node: Node, job: LocalJob) -> tuple[list[Copy], list[str]]:
    """Return the copies that no other job uses, and sentences on what stays."""
    drafts = [other for other in node.catalogue.jobs() if other.posted is None]
    others = [
        other
        for other in (*node.catalogue.shown(), *drafts)
        if other is not job and not other.board.withdrawal
    ]
    deletable = []
    stays = list(ALWAYS_STAYS)
    for copy in _all_copies(node):
        users = [
            other.name if other.posted else "the study that you are planning"
            for other in others
            if _needs(node, other, copy)
        ]
        if not users:
            deletable.append(copy)
        elif _uses(job, copy):
            stays.append(f"For {', '.join(users)}: {copy.description}.")
    return deletable, stays


async def delete_copies(node: Node, job: LocalJob) -> list[str]:
    """Delete the copies that no other job uses, and return their descriptions. Raises RpcError."""
    try:
        async with node.application.deleting_uploads(job):
            deletable, _ = find_copies(node, job)
            for copy in deletable:
                await note(node.config.data_dir, copy.action, folder=copy.folder.name)
                await trio.to_thread.run_sync(remove_tree, copy.folder)
    except OSError as error:
        message = Message(
            f"your site takes no part any more, but not all copies are deleted: {error}",
            "check the disk, and try again",
        )
        raise RpcError(Code.STORE_FAILED, message) from None
    return [copy.description for copy in deletable]


def _all_copies(node: Node) -> list[Copy]:
    """List all uploads and features, also those of a job's earlier versions."""
    copies = []
    for upload in node.application.uploads(node.catalogue.jobs()):
        names = ", ".join(sorted(path.name for path in upload.folder.glob("*"))) or "a file"
        description = f"the copy of {names}"
        copies.append(
            Copy(upload.folder, description, "upload.delete", upload.needed_by, upload.chosen_for)
        )
    for folder in sorted((node.config.data_dir / FEATURES).glob("*/")):
        if re.fullmatch(FEATURES_NAME, folder.name):
            description = "your pictures or texts as a pretrained model has encoded them"
            copies.append(Copy(folder, description, "features.delete"))
    return copies


def _needs(node: Node, job: LocalJob, copy: Copy) -> bool:
    """Whether a copy must stay for a job. One that is not trained needs only what was chosen."""
    if job in node.catalogue.trained():
        return _uses(job, copy)
    return job.id in copy.needed_by


def _uses(job: LocalJob, copy: Copy) -> bool:
    """Whether a job reads this copy, or the owner is choosing it for that job on the page."""
    if job.id in copy.chosen_for:
        return True
    if job.posted is None:
        return False
    data = path_of(job.config.data.source or job.board.allowed_source())
    paths = [data, features_folder(job.config, job.posted.job)]
    folder = copy.folder.resolve()
    return any(Path(path).resolve().is_relative_to(folder) for path in paths if path)
