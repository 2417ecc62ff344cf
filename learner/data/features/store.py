"""A cache of one base's features in an SQLite file, which several processes may use at once.

A *value* is the bytes that `frozen` stores for one record. Several data sources may share the file.
The table `features` maps keys to values, and `uses` maps each source's stamps to keys. A reading of
a source calls `begin`, then `by_stamp` for each record, `get` and `use` for those that were not
found, and at last `finish`.

Rules kept here:
- a value with a wrong checksum counts as missing. If SQLite cannot read the file, it is deleted,
  and the method raises `Damaged`;
- values that no source uses are deleted, and so are sources that have not been read for UNUSED_S;
- a killed process loses only the values of the last WRITE_EVERY_S;
- if the file cannot be written, as on a full disk, the work goes on, and `problem` says why.
"""

from __future__ import annotations

import os
import sqlite3
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from gossipd.system.private import open_private
from learner.job.bases.feature_folders import UNUSED_S

WRITE_EVERY_S = 2.0
MAX_WAITING = 2048  # the most records that wait to be written
LOCKED_S = 30.0  # how long another process may take to write
# SQLite's error codes that do not mean a damaged file.
NOT_DAMAGED = (
    *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_BUSY),
    *(sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM),
)
# A value has some kilobytes, so small pages would leave much of their space unused.
SCHEMA = """
PRAGMA page_size = 32768;
PRAGMA auto_vacuum = FULL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS features (key BLOB PRIMARY KEY, checksum INTEGER, value BLOB);
CREATE TABLE IF NOT EXISTS sources (source BLOB PRIMARY KEY, read_at REAL);
CREATE TABLE IF NOT EXISTS uses (
    source BLOB, stamp BLOB, key BLOB, PRIMARY KEY (source, stamp)
) WITHOUT ROWID;
COMMIT;
"""


class Damaged(Exception):
    """The file was not a valid database, and has been deleted."""


class Store:
    """The cache as one source uses it during one reading of its records. `damaged` collects the
    keys of values with a wrong checksum.
    """

    def __init__(self, file: Path, source: bytes) -> None:
        self._file = file
        self._source = source
        self._db: sqlite3.Connection | None = None
        # The source's stamps from its last reading that have not been seen again yet, with their
        # keys. `finish` deletes those that remain.
        self._unseen_stamps: dict[bytes, bytes] = {}
        self._unwritten_values: dict[bytes, bytes] = {}  # by key
        self._unwritten_uses: dict[bytes, bytes] = {}  # the key of each stamp
        self._written_at = time.monotonic()
        self.damaged = set[bytes]()
        self.problem = ""

    def get(self, key: bytes) -> bytes | None:
        if key in self._unwritten_values:
            return self._unwritten_values[key]
        for checksum, value in self._query("SELECT checksum, value FROM features WHERE key=?", key):
            if isinstance(value, bytes) and checksum == zlib.crc32(key + value):
                return value
            self.damaged.add(key)
        return None

    def begin(self) -> None:
        """Read what the source has used the last time."""
        self._unseen_stamps = dict(
            self._query("SELECT stamp, key FROM uses WHERE source=?", self._source)
        )

    def by_stamp(self, stamp: bytes) -> bytes | None:
        """Return the value that this stamp had in the last reading, or None, and keep it in use."""
        key = self._unseen_stamps.get(stamp)
        if not isinstance(key, bytes):  # the stamp is unknown, or its row is damaged
            return None
        if (value := self.get(key)) is not None:
            del self._unseen_stamps[stamp]
        return value

    def use(self, stamp: bytes, key: bytes, new: bytes | None = None) -> None:
        """Note that the source uses the value of `key`. Pass the value as `new` to store it."""
        self._unseen_stamps.pop(stamp, None)
        self._unwritten_uses[stamp] = key
        if new is not None:
            self._unwritten_values[key] = new

    def write_if_due(self) -> None:
        is_due = time.monotonic() - self._written_at > WRITE_EVERY_S
        if is_due or len(self._unwritten_uses) >= MAX_WAITING:
            self.write()

    def write(self) -> None:
        """Write the new values and uses in one transaction."""
        values = self._unwritten_values
        uses = self._unwritten_uses
        self._unwritten_values = {}
        self._unwritten_uses = {}
        with self._guarded(), self._opened() as db:
            db.execute("REPLACE INTO sources VALUES (?, ?)", (self._source, time.time()))
            rows = ((key, zlib.crc32(key + value), value) for key, value in values.items())
            db.executemany("REPLACE INTO features VALUES (?, ?, ?)", rows)
            used = ((self._source, *use) for use in uses.items())
            db.executemany("REPLACE INTO uses VALUES (?, ?, ?)", used)
        self._written_at = time.monotonic()

    def finish(self) -> None:
        """Write the rest, and delete what is no longer used."""
        self.write()
        with self._guarded(), self._opened() as db:
            before = db.total_changes
            gone = ((self._source, stamp) for stamp in self._unseen_stamps)
            db.executemany("DELETE FROM uses WHERE source=? AND stamp=?", gone)
            old = time.time() - UNUSED_S
            db.execute("DELETE FROM sources WHERE read_at < ?", (old,))
            if db.total_changes > before:  # these scans are needed only after a deletion
                db.execute("DELETE FROM uses WHERE source NOT IN (SELECT source FROM sources)")
                db.execute("DELETE FROM features WHERE key NOT IN (SELECT key FROM uses)")

    def close(self) -> None:
        """Close the file, without writing."""
        if self._db is not None:
            self._db.close()
        self._db = None

    def _query(self, query: str, argument: bytes) -> list[Any]:
        """Run a query. The result is empty after an error that `_guarded` does not raise."""
        rows = []
        with self._guarded():
            rows = self._opened().execute(query, (argument,)).fetchall()
        return rows

    def _opened(self) -> sqlite3.Connection:
        if self._db is None:
            # Create the file before SQLite does, so that only this user can read it. Do not open an
            # existing file here: closing any descriptor of a file releases this process's locks.
            if not self._file.exists():
                os.close(open_private(self._file, os.O_RDWR | os.O_CREAT))
            db = sqlite3.connect(self._file, timeout=LOCKED_S)
            try:
                if db.execute("SELECT count(*) FROM sqlite_master").fetchone() == (0,):
                    db.executescript(SCHEMA)
                db.execute("PRAGMA secure_delete = ON")  # deleted records leave no features behind
            except BaseException:
                db.close()
                raise
            self._db = db
        return self._db

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        """Raise Damaged for a damaged database. Other errors only set `problem`."""
        try:
            yield
        except OSError as error:
            self.problem = error.strerror or str(error)
        except (sqlite3.Error, UnicodeDecodeError) as error:
            # The low byte of SQLite's extended error code is its primary code.
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in NOT_DAMAGED:
                self.problem = str(error)
                return
            self.close()
            for ending in ("", "-journal"):
                with suppress(OSError):
                    os.unlink(f"{self._file}{ending}")
            raise Damaged(str(error)) from error
