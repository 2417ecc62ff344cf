"""Lists and deletes the hashes of the owner's records in a data directory. These hashes are as
sensitive as the data, because trying all likely values reverses them. So backups leave them out,
and a deletion of the data covers them.

    place                            what it is for
    approved_records/                comparing a study's totals with earlier ones
    beside each run's checkpoints    keeping held-out records apart from trained ones
    DIGEST_KEYS in the database      naming the records that an owner has approved

A digest of all records is a sum of their hashes. So two digests can differ by one record's hash.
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
PATTERNS = (f"{APPROVED_RECORDS}/*", f"*checkpoints/*{RECORDS}*")  # for fnmatch
DIGEST_KEYS = ("records_approved", "records_repeated")  # of each job
# A state of a job's records, or one that is being written.
_STATE = re.compile(r"[0-9]+-([0-9a-f]*)-[0-9a-f]+\.(?:npz|cells)|([0-9a-f]*)\.part")


def files_by_job(data_dir: Path) -> dict[str, list[Path]]:
    """List the files with hashes by their job's id, also in the copies for `gossipd downgrade`."""
    files = defaultdict(list)
    for path in sorted(data_dir.glob(f"{APPROVED_RECORDS}/*")):
        if name := _STATE.fullmatch(path.name):
            files[name[1] or name[2] or ""].append(path)
    for root in (data_dir, *data_dir.glob(f"{DATABASE}.*/")):
        folders = {"": root} | {folder.name: folder for folder in root.glob("jobs/*/")}
        for job, folder in folders.items():
            for pattern in (RECORDS, f".{RECORDS}.new"):  # the latter after a crash
                for path in sorted(folder.glob(f"checkpoints/*/{pattern}")):
                    files[job].append(path)
    return dict(files)


def delete_digests(db: sqlite3.Connection) -> None:
    """Delete the digests of all jobs. They stay in the file until it is rewritten (VACUUM)."""
    for key in DIGEST_KEYS:
        db.execute("DELETE FROM meta WHERE key = ? OR key GLOB ?", (key, f"job * {key}"))


def note_deletion(db: sqlite3.Connection) -> None:
    """Let each job's next totals wait for the owner, and delete the digests."""
    db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (DELETED_AT, repr(time.time())))
    delete_digests(db)


def rewrite(database: Path, change: Callable[[sqlite3.Connection], None]) -> None:
    """Change a database that no daemon uses, and leave nothing deleted in its file. Raises
    sqlite3.Error."""
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        change(db)
        db.execute("VACUUM")
