"""Finds and deletes the copies that gossipd has made of the data, when their owner withdraws.

Rules kept here:
- everything from which the values of records can be recovered counts as a copy: files that were
  uploaded on the page, the cached features of a base, and hashes of records;
- a script's personal tensors stay with the models, which are of no use without them. They may
  describe single records, so the owner is told where they are;
- only files that gossipd has named itself are deleted, so the owner's own files never are;
- a copy stays while another job in which this peer takes part uses it, or the owner has chosen it
  for a job that is not submitted or not joined;
- if any totals were sent, deleting the hashes makes the next totals wait for the owner's approval.
  Totals that differ from earlier ones by only a few records would reveal these, and without the
  hashes gossipd cannot notice that.
"""

from __future__ import annotations

import re
import sqlite3
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.control.auditing import note
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.job.processes.reach import features_folder
from daemon.node import Node
from daemon.storage import record_hashes
from daemon.storage.database import DATABASE
from daemon.storage.kept import CHECKPOINTS, kept_copies
from daemon.storage.rescue import damaged_files
from daemon.storage.store import StoreFailed
from gossipd.fingerprints import fingerprint
from gossipd.messages import Message
from gossipd.script.personal import files as personal_files
from gossipd.system.files import remove, remove_tree
from learner.job.bases.feature_folders import FEATURES, FEATURES_NAME
from learner.job.data_sources import path_of

ALWAYS_STAYS = (
    "At the other sites: all that they have received, and what their models learnt from it.",
    "Here: your own files; models, totals and results; the audit log; and logs, whose errors may"
    " quote a cell.",
)
HASHES = "the hashes of your records, from which their values can be read back"
DELETES_UPLOAD = "upload.delete"


@dataclass(frozen=True, slots=True)
class Copy:
    """A folder with records, or with something equally sensitive."""

    folder: Path
    description: str  # in words for the owner
    action: str  # what the audit log calls its deletion
    # For an upload: the ids of the jobs that will need it, and of those for which the owner is
    # choosing it right now.
    needed_by: frozenset[str] = frozenset()
    chosen_for: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Copies:
    """The result of `find_copies`."""

    # These folders and files can be deleted.
    folders: list[Copy]
    hashes: list[Path]
    stays: list[str]  # sentences that tell the owner what is not deleted

    @property
    def descriptions(self) -> list[str]:
        """Describe each thing that can be deleted, for the owner."""
        descriptions = [copy.description for copy in self.folders]
        if self.hashes:
            descriptions.append(HASHES)
        return descriptions

    @property
    def fingerprint(self) -> str:
        """Of the uploads that can be deleted. Hashes and features are derived from the same
        records, and a running job may add them at any time.
        """
        uploads = [copy.folder.name for copy in self.folders if copy.action == DELETES_UPLOAD]
        return fingerprint(sorted(uploads))


def find_copies(node: Node, job: LocalJob) -> Copies:
    """Sort the copies into those that stay, and those that can be deleted when the owner withdraws
    from `job`. The latter include all that no other job uses, even if `job` has not used them."""
    # `catalogue.shown()` has only the submitted jobs, so add those that are still being planned.
    drafts = [other for other in node.catalogue.jobs() if other.posted is None]
    other_jobs = [
        other
        for other in (*node.catalogue.shown(), *drafts)
        if other is not job and not other.board.withdrawal
    ]
    stays = list(ALWAYS_STAYS)
    # A damaged database is not cleaned or deleted. It cannot be rewritten, and the owner may still
    # need the data that could not be rescued from it.
    if damaged := damaged_files(node.config.data_dir):
        stays.append(
            "Here: a damaged database, which may have digests from which a record can be guessed."
            f" Delete it yourself: {', '.join(map(str, damaged))}"
        )
    if personal := _personal_folders(node, job):
        stays.append(
            "Here, and in your backups: your script's personal tensors, which may describe single"
            f" records. If you do not need them, delete them yourself: {', '.join(personal)}"
        )
    hashes = record_hashes.files_by_job(node.config.data_dir)
    # The hashes of the other jobs stay, although their records may be about the same people.
    jobs_with_hashes = []
    for other in other_jobs:
        if hashes.pop(other.id, None):
            jobs_with_hashes.append(_name_of(other))
    if jobs_with_hashes:
        stays.append(f"For {', '.join(jobs_with_hashes)}: {HASHES}.")
    deletable = []
    for copy in _all_copies(node):
        using_jobs = [_name_of(other) for other in other_jobs if _needs(node, other, copy)]
        if not using_jobs:
            deletable.append(copy)
        elif _uses(job, copy):  # mention only the copies that this job has used too
            stays.append(f"For {', '.join(using_jobs)}: {copy.description}.")
    return Copies(
        folders=deletable, hashes=[path for paths in hashes.values() for path in paths], stays=stays
    )


def _personal_folders(node: Node, job: LocalJob) -> list[str]:
    """Return patterns for the folders with a job's personal tensors, also in kept copies."""
    data_dir = node.config.data_dir
    checkpoints = job.config.data_dir.relative_to(data_dir) / CHECKPOINTS
    roots = (data_dir, *(kept.folder for kept in kept_copies(data_dir)))
    return [
        str(root / checkpoints / "*" / personal_files.FOLDER)
        for root in roots
        if any(map(personal_files.are_stored, (root / checkpoints).glob("*")))
    ]


def _name_of(job: LocalJob) -> str:
    return job.name if job.posted else "the study that you are planning"


async def delete_copies(node: Node, job: LocalJob) -> list[str]:
    """Delete the copies that no other job uses, and return their descriptions. Raises RpcError."""
    try:
        # During this block, the owner cannot choose data on the page.
        async with node.application.deleting_uploads(job):
            copies = find_copies(node, job)
            for copy in copies.folders:
                await note(node.config.data_dir, copy.action, folder=copy.folder.name)
                await trio.to_thread.run_sync(remove_tree, copy.folder)
        if copies.hashes:
            await note(node.config.data_dir, "hashes.delete", files=len(copies.hashes))
            await node.store.in_thread(_delete_hashes, node, copies.hashes)
    except (OSError, StoreFailed, sqlite3.Error) as error:
        message = Message(
            f"your site takes no part any more, but not all copies are deleted: {error}",
            "check the disk, and try again",
        )
        raise RpcError(Code.STORE_FAILED, message) from None
    return copies.descriptions


def _delete_hashes(node: Node, files: list[Path]) -> None:
    """Delete the hashes from the databases, and then their files. The files go last, so that after
    a failure the next attempt still finds them and tries again.
    """
    # The databases also have digests (sums of hashes) of the records that the owner has approved.
    if any(path.parent.name == record_hashes.APPROVED_RECORDS for path in files):
        data_dir = node.config.data_dir
        # `last_group` names the sites of a job's last totals. Both functions delete the digests,
        # and `note_deletion` also makes the next totals wait for an approval.
        has_sent_totals = any(job.extension.last_group() for job in node.catalogue.jobs())
        change = record_hashes.note_deletion if has_sent_totals else record_hashes.delete_digests
        node.store.change(change)
        node.store.rewrite()  # deleted values stay in the database's file until it is rewritten
        # Also clean the other databases: those kept from before an upgrade, and the data
        # directory's own if no daemon runs. In that case `node.store` is only a temporary copy
        # (`daemon.reader`).
        for folder in (data_dir, *(kept.folder for kept in kept_copies(data_dir))):
            if folder / DATABASE != node.store.path:
                record_hashes.rewrite(folder / DATABASE, change)
    for path in files:
        remove(path)


def _all_copies(node: Node) -> list[Copy]:
    """List all uploads and features, also those of a job's earlier versions."""
    copies = []
    for upload in node.application.uploads(node.catalogue.jobs()):
        names = ", ".join(sorted(path.name for path in upload.folder.glob("*"))) or "a file"
        description = f"the copy of {names}"
        copies.append(
            Copy(
                upload.folder,
                description,
                action=DELETES_UPLOAD,
                needed_by=upload.needed_by,
                chosen_for=upload.chosen_for,
            )
        )
    for folder in sorted((node.config.data_dir / FEATURES).glob("*/")):
        if re.fullmatch(FEATURES_NAME, folder.name):
            description = "your pictures or texts as a pretrained model has encoded them"
            copies.append(Copy(folder, description, action="features.delete"))
    return copies


def _needs(node: Node, job: LocalJob, copy: Copy) -> bool:
    """Whether a copy must stay because of this job."""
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
