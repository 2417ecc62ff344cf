"""Repairs a damaged SQLite database: builds a new database from all rows that can still be read.

Theory of operation. SQLite reads a table from its root page downwards. One damaged page can hide
thousands of intact rows, and a damaged first page hides all of them; Python has no access to the
recovery that SQLite's own shell offers. So the rescue has two steps. First, SQLite copies each
table that it can read completely. Then this module scans the file's leaf pages for the rows of the
other tables, and recognises them by the types of their columns. The file format is that of
https://www.sqlite.org/fileformat2.html.

A page is one block of the database file. A leaf page holds rows, each in a cell. A row is *sound*
if its texts have no damaged characters. A table is *lost* if some of its rows may be missing.

Rules kept here:
- the damaged file is kept until the owner deletes it;
- a table that was not read to its end may lack rows or have outdated rows, so it is trusted as
  little as a table from a backup (`stale_state`);
- `kill -9` at any moment loses nothing: the new file is complete when it has the name that
  `_rescued` returns, and `complete_rescue` continues from there.
"""

from __future__ import annotations

import os
import re
import sqlite3
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

from daemon.storage.stale_state import distrust
from gossipd.system import files
from overlay.identity.ids import is_id

Value = int | float | str | bytes | None

# What each table holds, in words for the owner.
CONTENT = {
    "meta": "the job and the owner's decisions",
    "members": "members",
    "invitations": "tickets",
    "redeemed": "uses of tickets",
    "revocations": "revocations",
    "notices": "the members' notices",
    "private_steps": "steps of private training",
    "sent": "the list of what was sent",
    "rounds": "metrics",
}
# The tables that can be large: the log of sent data, and the rounds' metrics. Their texts are not
# checked for soundness, because their readers skip damaged ones.
METRICS = ("sent", "rounds")
# The database key that lists the tables of which the last rescue may have lost rows.
LOST = "damaged"
PAGE_BYTES = 4096  # SQLite's default
FILE_HEADER_BYTES = 100  # at the beginning of page 1
LEAF = 13  # the first byte of a leaf page of a table, which holds rows
MAX_ROW_BYTES = 64 << 20
HASH_LENGTH = 64  # the length of a SHA-256 in hex, as the table `redeemed` stores it
# A key of the table `meta` begins with a word that is shorter than this, unlike ids and hashes.
KEY_WORD_LENGTH = 40
# SQLite's error codes.
DAMAGED = (11, 26)  # SQLITE_CORRUPT, SQLITE_NOTADB
UNREADABLE = (266, 522, 8458)  # of a dying disk: SQLITE_IOERR_READ, _SHORT_READ, _CORRUPTFS
FULL = 13  # SQLITE_FULL
# Control characters and undecodable bytes, which no intact text contains.
_UNSOUND = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\ufffd]")
# The Python types that a column's values can have, by its declared type. SQLite stores a REAL
# without a fraction as an integer, and an INTEGER PRIMARY KEY as NULL.
_CLASSES: dict[str, type | tuple[type, ...]] = {
    "TEXT": str, "BLOB": bytes, "INTEGER": (int, type(None)), "REAL": (float, int),
}  # fmt: skip


def is_damage(error: sqlite3.Error) -> bool:
    """Whether an error means that the file is damaged."""
    code = getattr(error, "sqlite_errorcode", 0)
    # The low byte is the primary error code. The higher bits give the reason.
    return code & 0xFF in DAMAGED or code in UNREADABLE


def is_intact(path: Path) -> bool:
    """Whether all tables except the large METRICS tables can be read. Damage in those is found when
    they are used. Raises sqlite3.Error for other problems.
    """
    try:
        with closing(_connect(path)) as db:
            for name in _tables(db):
                if name not in METRICS:
                    if db.execute(f"PRAGMA quick_check({name})").fetchone() != ("ok",):
                        return False
                    if not all(_is_sound(row) for _, row in _small_rows(db, name)):
                        return False
        return True
    except sqlite3.Error as error:
        if is_damage(error):
            return False
        raise


def rescue(path: Path, schema: str, *, version: int) -> str:
    """Replace the damaged database at `path`. No connection to it may be open.

    `schema` creates the tables; `version` is the `user_version` if the damaged file does not tell
    it. Returns what may be missing, for the owner. Raises sqlite3.Error or OSError.
    """
    unfinished = path.with_name(f"{path.name}.rescued.part")
    # `unfinished` is renamed to `_rescued(path)` when the block ends.
    with (
        files.whole_path(_rescued(path), sync="contents", unfinished=unfinished),
        closing(_connect(unfinished)) as db,
    ):
        db.execute("PRAGMA journal_mode = MEMORY")
        db.execute("PRAGMA synchronous = OFF")  # the whole file is synced at the end
        db.executescript(schema)
        # The METRICS tables come last, so that a full disk costs only metrics.
        names = sorted(_tables(db), key=METRICS.__contains__)
        with suppress(sqlite3.Error):  # without its first page, the file has no tables for SQLite
            db.execute("ATTACH ? AS damaged", (str(path),))
            (version,) = db.execute("PRAGMA damaged.user_version").fetchone()
        db.execute(f"PRAGMA main.user_version = {version:d}")
        lost = [name for name in names if not _copy_table(db, name)]
        with suppress(sqlite3.Error):
            db.execute("DETACH damaged")
        for name in lost:
            _insert_leaves(db, name, path)
        # Drop what may be outdated. This gives a sentence for the owner by each kind of state.
        distrusted = distrust(db, lost)
        if "tickets" in distrusted:  # they were cancelled, so report their table as lost too
            lost = sorted({*lost, "invitations"})
        db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (LOST, " ".join(lost)))
    kept = complete_rescue(path)
    text = f"the database was damaged; {missing(lost)}; the damaged file is kept: {kept}"
    return "; ".join([text, *(f"{name}: {sentence}" for name, sentence in distrusted.items())])


def missing(lost: Sequence[str]) -> str:
    """Tell the owner in one clause what may be missing if these tables have lost rows."""
    if not lost:
        return "nothing is missing"
    return f"some of this may be missing: {', '.join(CONTENT[name] for name in lost)}"


def damaged_files(data_dir: Path) -> list[Path]:
    """The damaged databases that were replaced, and their write-ahead logs."""
    return sorted(data_dir.glob("state.db.damaged-*"))


def complete_rescue(path: Path) -> Path | None:
    """Put a rescued database in place of the damaged database, and return the damaged file's new
    name. Returns None if no rescue was under way.
    """
    rescued = _rescued(path)
    if not rescued.exists():
        return None
    date = time.strftime("%Y%m%d-%H%M%S", time.localtime(rescued.stat().st_mtime))
    damaged = f"{path}.damaged-{date}"
    # Move the damaged file aside with its write-ahead log, which must not be applied to the new
    # file. After a crash, one or both may have been moved already.
    for end in ("-wal", ""):
        with suppress(FileNotFoundError):
            files.replace(Path(f"{path}{end}"), Path(f"{damaged}{end}"))
    files.remove(Path(f"{path}-shm"))
    files.replace(rescued, path)
    return Path(damaged)


def _rescued(path: Path) -> Path:
    """Return the path of a new database that is complete, but not yet in place."""
    return path.with_name(f"{path.name}.rescued")


def _connect(path: Path) -> sqlite3.Connection:
    """Open a database in autocommit mode. Undecodable bytes in texts become U+FFFD."""
    db = sqlite3.connect(path, isolation_level=None)
    db.text_factory = _text
    return db


def _text(raw: bytes) -> str:
    return raw.decode(errors="replace")


def _tables(db: sqlite3.Connection) -> list[str]:
    return [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]


def _small_rows(db: sqlite3.Connection, name: str) -> Iterator[tuple[int, Sequence[Value]]]:
    """Yield a table's rows with their rowids; nothing for the large METRICS tables."""
    if name not in METRICS:
        for rowid, *row in db.execute(f"SELECT rowid, * FROM {name}"):
            yield rowid, row


def _is_sound(row: Sequence[Value]) -> bool:
    """SQLite does not notice damage inside a row."""
    return not any(isinstance(value, str) and _UNSOUND.search(value) for value in row)


def _copy_table(db: sqlite3.Connection, name: str) -> bool:
    """Copy a table as SQLite reads it. Returns False if rows may be missing."""
    try:
        # `main` is the new database. Without ORDER BY, SQLite may copy rows without parsing them,
        # and so miss their damage.
        db.execute(f"INSERT INTO main.{name} SELECT * FROM damaged.{name} ORDER BY rowid")
    except sqlite3.Error as error:
        # If the list of tables is readable, a missing table is no damage: an earlier release did
        # not have it.
        return "no such table" in str(error) and _has_schema(db)
    unsound = [(rowid,) for rowid, row in _small_rows(db, name) if not _is_sound(row)]
    db.executemany(f"DELETE FROM main.{name} WHERE rowid = ?", unsound)
    return not unsound


def _has_schema(db: sqlite3.Connection) -> bool:
    """Whether SQLite can read the damaged file's list of tables, and that list is not empty."""
    try:
        return bool(db.execute("SELECT count(*) FROM damaged.sqlite_master").fetchone()[0])
    except sqlite3.Error:
        return False


def _insert_leaves(db: sqlite3.Connection, name: str, path: Path) -> None:
    """Insert the rows of one table from the file's leaf pages.

    Free pages may still have outdated rows with the same key as a valid row. The valid one has the
    highest rowid, so it is inserted last, and replaces them.
    """
    column_types = [kind for _, _, kind, *_ in db.execute(f"PRAGMA table_info({name})")]
    insert = f"INSERT OR REPLACE INTO {name} VALUES ({', '.join('?' * len(column_types))})"
    rows = ((rowid, row) for rowid, row in _leaf_rows(path) if _is_row_of(name, column_types, row))
    try:
        db.execute("BEGIN")
        # The METRICS tables may be too large to be sorted in memory.
        for rowid, row in rows if name in METRICS else sorted(rows, key=_rowid):
            # SQLite stores an INTEGER PRIMARY KEY as NULL, because its value is the rowid.
            db.execute(insert, [rowid if value is None else value for value in row])
        db.execute("COMMIT")
    except sqlite3.Error as error:
        # On a full disk, a table of metrics is left out.
        if name not in METRICS or getattr(error, "sqlite_errorcode", 0) != FULL:
            raise
        with suppress(sqlite3.Error):
            db.execute("ROLLBACK")


def _rowid(row: tuple[int, list[Value]]) -> int:
    return row[0]


def _is_row_of(name: str, column_types: list[str], row: list[Value]) -> bool:
    """Whether a row fits the columns of table `name`. A leaf page does not say to which table it
    belongs. Three tables have two text columns each, so only their contents tell them apart.
    """
    if len(row) != len(column_types) or not _is_sound(row):
        return False
    if not all(isinstance(v, _CLASSES[kind]) for v, kind in zip(row, column_types, strict=True)):
        return False
    first = str(row[0])
    second = str(row[1])
    match name:
        case "members":  # a peer's id, and JSON
            return is_id(first) and second.startswith("{")
        case "redeemed":  # a ticket's hash, and a peer's id
            return len(first) == HASH_LENGTH and is_id(second)
        case "meta":  # a key, and its value
            word = first.partition(" ")[0]
            return len(word) < KEY_WORD_LENGTH and word.isidentifier()
        case _:
            return True


def _leaf_rows(path: Path) -> Iterator[tuple[int, list[Value]]]:
    """Yield all rows in the file's intact leaf pages, each with its rowid."""
    with path.open("rb") as file:
        pages = _Pages(file.fileno())
        for number in range(1, pages.count + 1):
            page = pages.read(number)
            start = FILE_HEADER_BYTES if number == 1 else 0
            # A leaf page has a header of 8 bytes: byte 0 is the page's type, and bytes 3 and 4 are
            # the number of cells. Then follows the offset of each cell, in 2 bytes. A damaged cell
            # is skipped.
            if len(page) == pages.size and page[start] == LEAF:
                for index in range(_integer(page, start + 3, 2)):
                    with suppress(IndexError, ValueError, struct.error):
                        yield _cell(pages, page, _integer(page, start + 8 + 2 * index, 2))


class _Pages:
    """The pages of a database file, numbered from 1."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        header = self._read(0, FILE_HEADER_BYTES)
        is_known = header.startswith(b"SQLite format 3\0")
        # Bytes 16 and 17 of an intact header are the size of a page. Otherwise assume the default.
        self.size = (_integer(header, 16, 2) if is_known else PAGE_BYTES) or PAGE_BYTES
        self.count = os.fstat(descriptor).st_size // self.size

    def read(self, number: int) -> bytes:
        """Return a page; empty bytes if the disk cannot read it."""
        return self._read((number - 1) * self.size, self.size)

    def _read(self, start: int, size: int) -> bytes:
        try:
            return files.read_at(self._descriptor, size, start)
        except OSError:
            return b""


def _cell(pages: _Pages, page: bytes, at: int) -> tuple[int, list[Value]]:
    """Parse the row at offset `at` of a leaf page, and return its rowid and its values. Raises
    IndexError, ValueError or struct.error if it is damaged.
    """
    # A cell is: the row's size, the rowid, the row's first bytes, and for a long row the number of
    # its first overflow page, in 4 bytes.
    size, at = _varint(page, at)
    rowid, at = _varint(page, at)
    if size > MAX_ROW_BYTES:
        raise ValueError("damaged")
    # Compute how many bytes of the row are in the leaf page itself. The rest is in a chain of
    # overflow pages. The numbers are those of section 1.6 of the file format, which calls the three
    # values X, M and K.
    max_local = pages.size - 35
    min_local = (pages.size - 12) * 32 // 255 - 23
    local_bytes = min_local + (size - min_local) % (pages.size - 4)
    if size <= max_local:
        local_bytes = size
    elif local_bytes > max_local:
        local_bytes = min_local
    payload = bytearray(page[at : at + local_bytes])
    next_page = _integer(page, at + local_bytes, 4) if local_bytes < size else 0
    # Each overflow page begins with the number of the next one, in 4 bytes; 0 ends the chain.
    while len(payload) < size:
        part = pages.read(next_page) if next_page else b""
        if len(part) < pages.size:
            raise ValueError("damaged")
        next_page = _integer(part, 0, 4)
        payload += part[4 : 4 + size - len(payload)]
    return rowid, _record(bytes(payload))


def _record(payload: bytes) -> list[Value]:
    """Parse a row in SQLite's record format: a header of serial types, followed by the values."""
    # The header begins with its own length. A *serial type* is a number that gives one value's type
    # and size. `at` moves through the header, and `value_at` through the values.
    header_end, at = _varint(payload, 0)
    value_at = header_end
    row = []
    while at < header_end:
        serial_type, at = _varint(payload, at)
        value, value_at = _value(payload, value_at, serial_type)
        row.append(value)
    if value_at != len(payload):
        raise ValueError("damaged")
    return row


def _value(payload: bytes, at: int, serial_type: int) -> tuple[Value, int]:
    """Parse the value at offset `at`. Returns it, and the offset of the next value."""
    # From 12 on, an even type is a blob and an odd type is a text. The type includes the length.
    if serial_type >= 12:
        end = at + (serial_type - 12) // 2
        raw = payload[at:end]
        return (_text(raw) if serial_type % 2 else raw), end
    # Type 7 is a big-endian float of 8 bytes.
    if serial_type == 7:
        return struct.unpack_from(">d", payload, at)[0], at + 8
    # Types 8 and 9 are the integers 0 and 1, which take no bytes.
    if serial_type in (8, 9):
        return serial_type - 8, at
    # Type 0 is NULL, and types 1 to 6 are integers of these sizes. The unused types 10 and 11 raise
    # IndexError.
    size = (0, 1, 2, 3, 4, 6, 8)[serial_type]
    value = int.from_bytes(payload[at : at + size], signed=True)
    return (value if serial_type else None), at + size


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Parse a variable-length integer of one to eight bytes, with seven bits in each. Returns its
    value, and the offset after it.
    """
    value = 0
    for place in range(at, at + 8):
        # The highest bit of a byte says that another byte follows.
        value = value << 7 | data[place] & 0x7F
        if data[place] < 0x80:
            return value, place + 1
    raise ValueError("damaged")


def _integer(data: bytes, at: int, size: int) -> int:
    """Read an unsigned big-endian integer of `size` bytes at offset `at`."""
    return int.from_bytes(data[at : at + size])
