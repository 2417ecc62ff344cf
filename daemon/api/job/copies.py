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
from gossipd_study.page.steps.state import State, Steps
from gossipd_study.page.steps.uploads import ID
from learner.job.bases.feature_folders import FEATURES, FEATURES_NAME
from learner.job.data_sources import path_of

ALWAYS_STAYS = (
    "At the other sites: all that they have received, and what their models learnt from it.",
    "Here: your own files; models, totals and results, with a hash of each record; the audit log;"
    " and logs, whose errors may quote a cell.",
)


@dataclass(frozen=True, slots=True)
class Copy:
    """A folder with records, or with what is as sensitive. `action` is for the audit log."""

    folder: Path
    description: str
    action: str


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
            if _needs(node, other, copy.folder)
        ]
        if not users:
            deletable.append(copy)
        elif _uses(node, job, copy.folder):
            stays.append(f"For {', '.join(users)}: {copy.description}.")
    return deletable, stays


async def delete_copies(node: Node, job: LocalJob) -> list[str]:
    """Delete the copies that no other job uses, and return their descriptions. Raises RpcError."""
    async with node.steps.lock:
        deletable, _ = find_copies(node, job)
        try:
            for copy in deletable:
                await note(node.config.data_dir, copy.action, folder=copy.folder.name)
                await trio.to_thread.run_sync(remove_tree, copy.folder)
            if node.steps.state.chosen or node.steps.state.draft:
                node.steps.drafted = None
                node.steps.change(chosen=None, draft=None)  # they have rows and values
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
    for folder in sorted(node.steps.uploads.folder.glob("*/")):
        if ID.fullmatch(folder.name):
            names = ", ".join(sorted(path.name for path in folder.glob("*"))) or "a file"
            copies.append(Copy(folder, f"the copy of {names}", "upload.delete"))
    for folder in sorted((node.config.data_dir / FEATURES).glob("*/")):
        if re.fullmatch(FEATURES_NAME, folder.name):
            description = "your pictures or texts as a pretrained model has encoded them"
            copies.append(Copy(folder, description, "features.delete"))
    return copies


def _page_state(node: Node, job: LocalJob) -> State:
    """Return what the owner has entered for a job, also if no page has shown it since the start."""
    steps = node.steps_by_job.get(job.id) or Steps(node.config.data_dir, job.id)
    return steps.state


def _needs(node: Node, job: LocalJob, folder: Path) -> bool:
    """Whether a folder must stay for a job. One that is not trained needs only what was chosen."""
    if job in node.catalogue.trained():
        return _uses(node, job, folder)
    return folder.name in _page_state(node, job).uploads


def _uses(node: Node, job: LocalJob, folder: Path) -> bool:
    """Whether a job reads this folder, or the owner is choosing it for that job on the page."""
    chosen = _page_state(node, job).chosen
    if chosen is not None and chosen.upload == folder.name:
        return True
    if job.posted is None:
        return False
    data = path_of(job.config.data.source or job.board.allowed_source())
    paths = [data, features_folder(job.config, job.posted.job)]
    return any(Path(path).resolve().is_relative_to(folder.resolve()) for path in paths if path)
