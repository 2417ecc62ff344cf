"""Wraps the SQLite database (in WAL mode), for several threads and a full or damaged disk.

Rules kept here:
- each write is one transaction, and survives `kill -9` when it has returned;
- if the disk is full, StoreFull is raised and the database does not change;
- a damaged database is rescued as soon as the damage is noticed (`rescue`).
"""

from __future__ import annotations

import logging
import shutil
import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import trio

from daemon.storage.rescue import complete_rescue, is_damage, is_intact, rescue

DATABASE = "state.db"  # the database's file name in the data directory
log = logging.getLogger("gossipd")

T = TypeVar("T")

# The size limit of the write-ahead log. SQLite moves the log into the database every 4 MB.
WAL_BYTES = 8_000_000
# Writes have to succeed for this long before the database is reported as working again. On a nearly
# full disk, they fail only now and then: whenever a checkpoint takes the last space for a moment.
QUIET_S = 60.0


class StoreFailed(Exception):
    """A write failed (database locked, read-only, …), and nothing was changed.

    `kind` is the kind of the event to report."""

    kind = "store.failed"


class StoreFull(StoreFailed):
    """The disk has no room for the write."""

    kind = "disk.full"


class Database:
    """The connection to the database file. It is opened again after a rescue."""

    def __init__(self, path: Path, schema: str, *, version: int) -> None:
        """Open or create the database. `schema` is the SQL that creates the tables. A new database
        gets `version` as its `user_version`. Raises StoreFailed, sqlite3.Error or OSError.
        """
        self._path = path
        self._schema = schema
        self._new_version = version
        self._lock = threading.RLock()
        # The failure of the last write; None if it succeeded.
        self._failure: StoreFailed | None = None
        self._failed_at: float | None = None  # when `tell` last saw a failure
        # The description of a rescue that `tell` has not reported yet.
        self._damage = ""
        self._connection = self._open()

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def execute(self, statement: str) -> sqlite3.Cursor:
        """Execute a statement outside a transaction, such as VACUUM. Raises sqlite3.Error."""
        return self._connection.execute(statement)

    def read(self, query: str, values: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
        """Return all rows of a query. Raises StoreFailed."""
        try:
            return self._use(lambda: self._connection.execute(query, values).fetchall())
        except sqlite3.Error as error:
            raise StoreFailed(f"the database cannot be read: {error}") from None

    def write(self, *statements: tuple[str, list[tuple[Any, ...]]], durable: bool = False) -> None:
        """Execute SQL statements in one transaction, each once for every row of its parameters.

        If `durable` is true, the transaction also survives a loss of power. Raises StoreFailed.
        """

        def execute(db: sqlite3.Connection) -> None:
            for statement, rows in statements:
                db.executemany(statement, rows)

        self.change(execute, durable=durable)

    def change(self, call: Callable[[sqlite3.Connection], None], *, durable: bool) -> None:
        """Call a function that writes to the connection, in one transaction as in `write`."""

        def write() -> None:
            try:
                self._connection.execute(f"PRAGMA synchronous = {'FULL' if durable else 'NORMAL'}")
                self._connection.execute("BEGIN")
                call(self._connection)
                self._connection.execute("COMMIT")
            finally:
                if self._connection.in_transaction:
                    self._connection.execute("ROLLBACK")

        try:
            self._use(write)
        except sqlite3.IntegrityError as error:
            # A violated constraint is no fault of the disk, so `tell` does not report it.
            raise StoreFailed(f"the database does not take this: {error}") from None
        except sqlite3.Error as error:
            self._failure = self._explained(error)
            raise self._failure from None
        self._failure = None

    def rewrite(self) -> None:
        """Rewrite the database, so that no deleted data remain in the file or its log. Raises
        StoreFailed.
        """

        def rewrite() -> None:
            self._connection.execute("VACUUM")
            self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")

        try:
            self._use(rewrite)
        except sqlite3.Error as error:
            raise self._explained(error) from None

    def size(self, *, free: bool) -> int:
        """Return the size of the database in bytes. If `free` is true, this includes the free
        pages, which SQLite will reuse.
        """
        page_count, free_pages, page_size = (
            self.read(f"PRAGMA {name}")[0][0]
            for name in ("page_count", "freelist_count", "page_size")
        )
        return int((page_count if free else page_count - free_pages) * page_size)

    def tell(self, report: Callable[[str, dict[str, Any]], None]) -> None:
        """Report events about the database: a rescue, the first failed write, and that writes work
        again.

        `report` takes an event's kind and data. A background task calls this regularly. So the
        tasks that write need not report their failures, and each change is reported once.
        """
        now = trio.current_time()
        failure = self._failure
        if self._damage:
            report("store.damaged", {"reason": self._damage})
            self._damage = ""
        if failure is not None:
            if self._failed_at is None:
                report(failure.kind, {"reason": str(failure)})
            self._failed_at = now
        elif self._failed_at is not None and now - self._failed_at >= QUIET_S:
            self._failed_at = None
            report("store.recovered", {"reason": "the database can be written again"})

    def _open(self) -> sqlite3.Connection:
        complete_rescue(self._path)  # in case a crash has interrupted one
        if self._path.exists() and not is_intact(self._path):
            self._rescue()
        db = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        # A damaged text must not make a whole query fail.
        db.text_factory = lambda raw: raw.decode(errors="replace")
        db.execute("PRAGMA busy_timeout = 2000")
        # On macOS, a plain fsync does not reach the disk. Other systems ignore this setting.
        db.execute("PRAGMA fullfsync = ON")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute(f"PRAGMA journal_size_limit = {WAL_BYTES}")
        if not db.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:  # a new database
            db.execute(f"PRAGMA user_version = {self._new_version:d}")
        db.executescript(self._schema)
        return db

    def _rescue(self) -> None:
        log.warning("%s is damaged: what can be read is put into a new database", self._path)
        self._damage = rescue(self._path, self._schema, version=self._new_version)

    def _use(self, call: Callable[[], T]) -> T:
        """Call a function that uses the database. If the file is damaged, rescue it and repeat."""
        with self._lock:
            try:
                return call()
            except sqlite3.DatabaseError as error:
                if not is_damage(error):
                    raise
            self._connection.close()
            self._rescue()
            self._connection = self._open()
            return call()

    def _explained(self, error: sqlite3.Error) -> StoreFailed:
        # A full disk can also show as an "I/O error", when SQLite cannot enlarge its -shm file.
        free = shutil.disk_usage(self._path.parent).free
        if "full" in str(error) or ("disk I/O" in str(error) and free < WAL_BYTES):
            return StoreFull(f"no space left for the database: {error}")
        return StoreFailed(f"the database cannot be written: {error}")
