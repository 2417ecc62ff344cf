"""Lists and deletes the hashes of the owner's records that gossipd keeps in its data directory.

These hashes are as sensitive as the data, because a record can be found by hashing all likely
values. So backups leave them out, and a deletion of the data covers them. They are stored in three
places:

    place                            what it is for
    approved_records/                comparing a study's totals with earlier ones
    beside each run's checkpoints    keeping held-out records apart from trained ones
    DIGEST_KEYS in the database      naming the records that an owner has approved

The digest of all records is the sum of their hashes. It is sensitive too, because the difference of
two digests can be the hash of one record.
"""

from __future__ import annotations

import re
import sqlite3
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from daemon.storage.database import DATABASE
from daemon.storage.stale_state import DELETED_AT
from learner.metadata.checkpoint_metadata import RECORDS

APPROVED_RECORDS = "approved_records"
# The files with hashes, as patterns for fnmatch.
PATTERNS = (f"{APPROVED_RECORDS}/*", f"*checkpoints/*{RECORDS}*")
# The database keys of the digests. Each job has its own keys.
DIGEST_KEYS = ("records_approved", "records_repeated")
# The name of a file in approved_records/, finished or still being written. In both forms, the group
# captures the job's id.
_STATE = re.compile(r"[0-9]+-([0-9a-f]*)-[0-9a-f]+\.(?:npz|cells)|([0-9a-f]*)\.part")


def files_by_job(data_dir: Path) -> dict[str, list[Path]]:
    """List the files with hashes, by their job's id ('' for the first job). This includes the
    copies that are kept for `gossipd downgrade`.
    """
    files = defaultdict(list)
    for path in sorted(data_dir.glob(f"{APPROVED_RECORDS}/*")):
        if name := _STATE.fullmatch(path.name):
            files[name[1] or name[2] or ""].append(path)
    for root in (data_dir, *data_dir.glob(f"{DATABASE}.*/")):
        folder_by_job = {"": root} | {folder.name: folder for folder in root.glob("jobs/*/")}
        for job, folder in folder_by_job.items():
            # A file with the second name is left over if a write has crashed.
            for pattern in (RECORDS, f".{RECORDS}.new"):
                for path in sorted(folder.glob(f"checkpoints/*/{pattern}")):
                    files[job].append(path)
    return dict(files)


def delete_digests(db: sqlite3.Connection) -> None:
    """Delete the digests of all jobs. Their bytes stay in the database file until it is rewritten
    (VACUUM).
    """
    for key in DIGEST_KEYS:
        db.execute("DELETE FROM meta WHERE key = ? OR key GLOB ?", (key, f"job * {key}"))


def note_deletion(db: sqlite3.Connection) -> None:
    """Record that the hashes were deleted, and delete the digests. Each job's next totals then wait
    for the owner's approval.
    """
    db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (DELETED_AT, repr(time.time())))
    delete_digests(db)


def rewrite(database: Path, change: Callable[[sqlite3.Connection], None]) -> None:
    """Apply `change` to a database that no daemon uses, and rewrite its file so that no deleted
    data remain. Raises sqlite3.Error.
    """
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        change(db)
        db.execute("VACUUM")
