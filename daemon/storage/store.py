"""`Store` holds a peer's persistent state in one SQLite database in the data directory.

This module has the tables and their queries; `database` has transactions and their failures. The
table `meta` has simple keys and values (`get`, `put`). `invitations` has the tickets that were made
here, and `redeemed` the peers that have used them. Two columns have misleading names: `rounds.job`
is a run's name, and `revocations.peer_id` is a revocation's key.

`Database.write` takes pairs of a statement and a list of rows, and executes the statement once for
each row. So `[()]` executes a statement without parameters once.

Rules kept here:
- calls block on the disk, so the event loop uses `in_thread`;
- the size is limited by MAX_BYTES. Nothing is deleted for its age, because the clock may be wrong.
"""

from __future__ import annotations

import dataclasses
import json
import logging
import math
import sqlite3
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import trio

from daemon.storage.database import WAL_BYTES, Database
from daemon.storage.database import StoreFailed as StoreFailed
from daemon.storage.database import StoreFull as StoreFull
from gossipd.api.privacy import SentEntry, TakenSteps
from overlay.identity.certificates import Role

log = logging.getLogger("gossipd")

T = TypeVar("T")

SCHEMA = """
CREATE TABLE IF NOT EXISTS meta (key TEXT PRIMARY KEY, value TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS members (peer_id TEXT PRIMARY KEY, record TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS rounds (
    id INTEGER PRIMARY KEY, at REAL NOT NULL, job TEXT NOT NULL, round INTEGER NOT NULL,
    data TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS rounds_by_round ON rounds (job, round);
CREATE TABLE IF NOT EXISTS invitations (
    hash TEXT PRIMARY KEY, role TEXT NOT NULL, uses INTEGER NOT NULL, expires_at INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS redeemed (
    hash TEXT NOT NULL, peer_id TEXT NOT NULL, PRIMARY KEY (hash, peer_id)
);
CREATE TABLE IF NOT EXISTS revocations (peer_id TEXT PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS sent (
    hour INTEGER NOT NULL, peer TEXT NOT NULL, run TEXT NOT NULL, what TEXT NOT NULL,
    first_round INTEGER NOT NULL, last_round INTEGER NOT NULL, messages INTEGER NOT NULL,
    bytes INTEGER NOT NULL, PRIMARY KEY (hour, peer, run, what)
);
CREATE TABLE IF NOT EXISTS notices (
    job TEXT NOT NULL, peer TEXT NOT NULL, topic TEXT NOT NULL, data TEXT NOT NULL,
    PRIMARY KEY (job, peer, topic)
);
CREATE TABLE IF NOT EXISTS private_steps (
    run TEXT NOT NULL, noise REAL NOT NULL, rate REAL NOT NULL, steps INTEGER NOT NULL,
    PRIMARY KEY (run, noise, rate)
);
"""
# Overflow rule: beyond this number the oldest tickets are deleted.
MAX_INVITATIONS = 100_000  # about 10 MB
# Overflow rule: when the database and its write-ahead log could exceed MAX_BYTES, the oldest PRUNED
# rounds are deleted. A round takes 0.5 to 2 kB, mostly for the mixing weights of its neighbours.
MAX_BYTES = 190_000_000
PRUNED = 1000
# This many rounds are never deleted, even if the database is too large. Training reads them after a
# restart.
KEPT_ROUNDS = 1000


def _rounds(rows: Iterable[tuple[float, int, str]]) -> list[dict[str, Any]]:
    """Decode the stored metrics of rounds. Rows that cannot be decoded are skipped."""
    metrics = []
    for at, number, data in rows:
        with suppress(ValueError, TypeError):
            metrics.append({"at": at, "round": number, **json.loads(data)})
    return metrics


@dataclass(frozen=True, slots=True)
class Round:
    """The metrics of round `number` of a run. `at` is the Unix time at which the round ended."""

    at: float
    run: str
    number: int
    metrics: dict[str, Any]


@dataclass(frozen=True, slots=True)
class Sent:
    """What one peer was sent in one hour."""

    hour: int  # counted since 1970 in UTC
    peer: str  # the receiver's id
    run: str
    what: str  # the kind of data, such as "model"
    # The range of rounds that the data come from.
    first_round: int
    last_round: int
    messages: int
    bytes: int

    def to_json(self, name: str) -> SentEntry:
        """Return the entry as the control API has it, with the receiver's `name`."""
        return {
            "hour": self.hour,
            "peer": self.peer,
            "run": self.run,
            "what": self.what,
            "first_round": self.first_round,
            "last_round": self.last_round,
            "messages": self.messages,
            "bytes": self.bytes,
            "name": name,
        }


@dataclass(frozen=True, slots=True)
class PrivateSteps:
    """A number of training steps with differential privacy, in one run."""

    run: str
    noise: float  # the standard deviation of the noise, relative to the clipping norm
    rate: float  # the probability that a record is in a step
    steps: int

    def to_json(self) -> TakenSteps:
        """Return the steps as the control API has them."""
        return {"run": self.run, "noise": self.noise, "rate": self.rate, "steps": self.steps}


@dataclass(frozen=True, slots=True)
class StoredTicket:
    """A ticket that this peer has made."""

    hash: str  # of its secret
    role: Role  # the role that a new member gets with it
    uses: int  # how many peers may use it
    expires_at: int  # in Unix seconds; 0 if it was cancelled


class Store:
    """The database. Several threads may write."""

    def __init__(self, path: Path, *, version: int = 0) -> None:
        """Open or create the database. `version` is the version of the data directory; it is used
        if the database is new or has lost its own version. Raises StoreFailed, sqlite3.Error or
        OSError.
        """
        self.path = path
        self._limiter = trio.CapacityLimiter(1)
        self._db = Database(path, SCHEMA, version=version)
        self._shrink()

    def _shrink(self) -> None:
        """Free the disk space of a database that an earlier version let grow beyond MAX_BYTES."""
        if self._db.size(free=True) <= MAX_BYTES:  # the file's size, with its free pages
            return
        log.info(
            "the metrics of the oldest rounds are deleted, to free disk space; this takes a while"
        )
        with suppress(StoreFailed):  # on a full disk, the next start tries again
            while self._prune():
                pass
            self.rewrite()

    def rewrite(self) -> None:
        """Rewrite the database, so that no deleted data remain in its file."""
        self._db.rewrite()

    async def in_thread(self, call: Callable[..., T], *args: Any) -> T:
        """Run one of the methods below in a thread, one at a time."""
        return await trio.to_thread.run_sync(call, *args, limiter=self._limiter)

    def close(self) -> None:
        self._db.close()

    @property
    def version(self) -> int:
        """The version of the data directory (see `migration`)."""
        return int(self._db.read("PRAGMA user_version")[0][0])

    def set_version(self, version: int) -> None:
        self._db.execute(f"PRAGMA user_version = {version:d}")

    def get(self, key: str, default: str = "") -> str:
        rows = self._db.read("SELECT value FROM meta WHERE key = ?", (key,))
        return str(rows[0][0]) if rows else default

    def put(self, values: dict[str, str], *, durable: bool = False) -> None:
        """Store the values of several keys, atomically. If `durable` is true, they also survive a
        loss of power.
        """
        rows = list(values.items())
        self._db.write(("INSERT OR REPLACE INTO meta VALUES (?, ?)", rows), durable=durable)

    def change(self, call: Callable[[sqlite3.Connection], None]) -> None:
        """Let a function write to the tables, in one durable transaction."""
        self._db.change(call, durable=True)

    def keys_like(self, pattern: str) -> list[str]:
        """Return the keys that match a pattern with * and ?."""
        rows = self._db.read("SELECT key FROM meta WHERE key GLOB ?", (pattern,))
        return [row[0] for row in rows]

    def delete(self, key: str) -> None:
        self._db.write(("DELETE FROM meta WHERE key = ?", [(key,)]))

    def notices(self, job: str = "") -> list[str]:
        """Return the encoded notices of the added job with this id, or of the first job."""
        query = "SELECT data FROM notices WHERE job = ? ORDER BY rowid"
        return [row[0] for row in self._db.read(query, (job,))]

    def put_notices(self, texts: dict[tuple[str, str], str], job: str = "") -> None:
        """Store a job's encoded notices by (member, topic), atomically. An empty text deletes a
        notice.
        """
        rows = [(job, *key, text) for key, text in texts.items() if text]
        gone = [(job, *key) for key, text in texts.items() if not text]
        self._db.write(
            ("INSERT OR REPLACE INTO notices VALUES (?, ?, ?, ?)", rows),
            ("DELETE FROM notices WHERE job = ? AND peer = ? AND topic = ?", gone),
        )

    def members(self) -> list[dict[str, Any]]:
        """The stored member entries."""
        rows = self._db.read("SELECT record FROM members ORDER BY peer_id")
        return [json.loads(row[0]) for row in rows]

    def put_members(self, entries: Iterable[tuple[str, dict[str, Any]]], gone: list[str]) -> None:
        """Store changed member entries, and delete those of the peers in `gone`."""
        rows = [(peer, json.dumps(entry)) for peer, entry in entries]
        self._db.write(
            ("INSERT OR REPLACE INTO members VALUES (?, ?)", rows),
            ("DELETE FROM members WHERE peer_id = ?", [(peer,) for peer in gone]),
        )

    def former_members(self) -> list[dict[str, Any]]:
        """The stored entries of former members."""
        rows = self._db.read("SELECT value FROM meta WHERE key GLOB ?", (_former_key("*"),))
        return [json.loads(row[0]) for row in rows]

    def put_former_members(
        self, entries: Iterable[tuple[str, dict[str, Any]]], gone: Iterable[str]
    ) -> None:
        """Store the entries of new former members, and delete those of the peers in `gone`."""
        rows = [(_former_key(peer), json.dumps(entry)) for peer, entry in entries]
        self._db.write(
            ("INSERT OR REPLACE INTO meta VALUES (?, ?)", rows),
            ("DELETE FROM meta WHERE key = ?", [(_former_key(peer),) for peer in gone]),
        )

    def forget_network(self) -> None:
        """Delete the members, tickets and revocations of the current network."""
        tables = ("members", "invitations", "redeemed", "revocations")
        self._db.write(
            *[(f"DELETE FROM {table}", [()]) for table in tables],
            ("DELETE FROM meta WHERE key GLOB ?", [(_former_key("*"),)]),
        )

    def add_invitation(self, invitation: StoredTicket) -> None:
        """Store a new ticket, and delete all but the newest MAX_INVITATIONS tickets."""
        row = (invitation.hash, invitation.role, invitation.uses, invitation.expires_at)
        newest = "SELECT max(rowid) FROM invitations"
        old = f"SELECT hash FROM invitations WHERE rowid <= ({newest}) - ?"
        self._db.write(
            ("INSERT INTO invitations VALUES (?, ?, ?, ?)", [row]),
            (f"DELETE FROM redeemed WHERE hash IN ({old})", [(MAX_INVITATIONS,)]),
            (f"DELETE FROM invitations WHERE hash IN ({old})", [(MAX_INVITATIONS,)]),
        )

    def invitation(self, hashed: str) -> StoredTicket | None:
        """The ticket with this hash of its secret."""
        query = "SELECT hash, role, uses, expires_at FROM invitations WHERE hash = ?"
        rows = self._db.read(query, (hashed,))
        return StoredTicket(*rows[0]) if rows else None

    def invitations(self, after: float) -> list[tuple[StoredTicket, list[str]]]:
        """The tickets that expire after this Unix time, and the ids of the peers that used them."""
        query = "SELECT hash, role, uses, expires_at FROM invitations WHERE expires_at > ?"
        used = "SELECT peer_id FROM redeemed WHERE hash = ?"
        return [
            (StoredTicket(*row), [peer for (peer,) in self._db.read(used, (row[0],))])
            for row in self._db.read(query, (after,))
        ]

    def cancel_invitation(self, hashed: str) -> None:
        """Cancel a ticket by setting its `expires_at` to 0."""
        self._db.write(("UPDATE invitations SET expires_at = 0 WHERE hash = ?", [(hashed,)]))

    def redeem(self, hashed: str, peer_id: str) -> bool:
        """Use a ticket for a peer. Returns False if the ticket has no uses left. If the same peer
        uses it again, that counts as no further use.
        """
        left = "uses > (SELECT count(*) FROM redeemed WHERE redeemed.hash = invitations.hash)"
        self._db.write(
            (
                "INSERT OR IGNORE INTO redeemed"
                f" SELECT hash, ? FROM invitations WHERE hash = ? AND {left}",
                [(peer_id, hashed)],
            )
        )
        query = "SELECT 1 FROM redeemed WHERE hash = ? AND peer_id = ?"
        return bool(self._db.read(query, (hashed, peer_id)))

    def revocations(self) -> list[bytes]:
        """The revocations from `put_revocations`, in the same order."""
        return [row[0] for row in self._db.read("SELECT data FROM revocations ORDER BY rowid")]

    def put_revocations(self, rows: list[tuple[str, bytes]], ended: Iterable[str] = ()) -> None:
        """Store revocations by key, and delete those with the keys `ended`."""
        self._db.write(
            ("DELETE FROM revocations WHERE peer_id = ?", [(key,) for key in ended]),
            ("INSERT OR REPLACE INTO revocations VALUES (?, ?)", rows),
        )

    def add_rounds(self, rounds: Iterable[Round]) -> None:
        """Store the metrics of several rounds, atomically."""
        rows = [(entry.at, entry.run, entry.number, json.dumps(entry.metrics)) for entry in rounds]
        self._db.write(("INSERT INTO rounds (at, job, round, data) VALUES (?, ?, ?, ?)", rows))
        with suppress(StoreFailed):  # the rounds are stored, so the caller must not try again
            self._prune()

    def forget_rounds(self, run: str, after: int) -> None:
        """Delete the metrics of a run's rounds after the round `after`."""
        self._db.write(("DELETE FROM rounds WHERE job = ? AND round > ?", [(run, after)]))

    def _prune(self) -> bool:
        """Delete the oldest rounds if the database has too little room for more. Returns whether
        there may be more to delete."""
        if self._db.size(free=False) <= MAX_BYTES - WAL_BYTES:  # only the pages in use
            return False
        # With two subqueries SQLite needs no scan of the table.
        query = "SELECT (SELECT min(id) FROM rounds), (SELECT max(id) FROM rounds)"
        first, last = self._db.read(query)[0]
        if first is None or last - first < KEPT_ROUNDS:
            return False
        end = min(first + PRUNED, last - KEPT_ROUNDS + 1)
        self._db.write(("DELETE FROM rounds WHERE id < ?", [(end,)]))
        return True

    def rounds(
        self, run: str, *, since: int, limit: int, before: int = sys.maxsize
    ) -> list[dict[str, Any]]:
        """Return the metrics of a run's rounds with `since` <= number < `before`, the oldest first.
        Only the newest `limit` rounds are returned.
        """
        rows = self._db.read(
            "SELECT at, round, data FROM rounds WHERE job = ? AND round >= ? AND round < ?"
            " ORDER BY id DESC LIMIT ?",
            (run, since, before, limit),
        )
        return _rounds(rows[::-1])

    def first_and_last_round(self, run: str) -> list[dict[str, Any]]:
        """Return the metrics of a run's oldest and newest stored round. The merge, which is stored
        as a round with the key "merged" set, does not count."""
        query = (
            "SELECT at, round, data FROM rounds WHERE job = ?"
            " AND json_extract(data, '$.merged') IS NULL ORDER BY id {} LIMIT 1"
        )
        return _rounds(
            row for end in ("ASC", "DESC") for row in self._db.read(query.format(end), (run,))
        )

    def overview(self, run: str, points: int) -> list[dict[str, Any]]:
        """Return the metrics of about `points` rounds, evenly spread over all stored rounds, the
        oldest first. Rounds with an evaluation are preferred.
        """
        span = "SELECT min(round), max(round) FROM rounds WHERE job = ?"
        first, last = self._db.read(span, (run,))[0]
        if first is None:
            return []
        width = max(1, math.ceil((last + 1 - first) / points))
        within = "SELECT at, round, data FROM rounds WHERE job = ? AND round >= ? AND round < ?"
        # One query for each metric that only a round with an evaluation has. `json_valid` skips
        # damaged rows, on which `json_extract` would fail.
        queries = [
            f"{within} AND CASE WHEN json_valid(data) THEN json_extract(data, '$.{key}') END"
            " IS NOT NULL"
            for key in ("accuracy_after", "test_loss", "reported")
        ]
        metrics = []
        # From each span of `width` rounds, take the last round of the first query that finds one.
        # The last query, `within`, finds any round.
        for start in range(first, last + 1, width):
            bounds = (run, start, start + width)
            for query in (*queries, within):
                if rows := _rounds(self._db.read(f"{query} ORDER BY round DESC LIMIT 1", bounds)):
                    metrics += rows
                    break
        return metrics

    def add_sent(self, entries: Iterable[Sent]) -> None:
        """Add entries to the log of sent data. Entries with the same key are added up."""
        rows = [dataclasses.astuple(entry) for entry in entries]
        self._db.write(
            (
                "INSERT INTO sent VALUES (?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET"
                " first_round = min(first_round, excluded.first_round),"
                " last_round = max(last_round, excluded.last_round),"
                " messages = messages + excluded.messages, bytes = bytes + excluded.bytes",
                rows,
            )
        )

    def sent(self, since: int, limit: int) -> list[Sent]:
        """What was sent from the hour `since` on, oldest first; only the newest `limit` entries."""
        query = "SELECT * FROM sent WHERE hour >= ? ORDER BY hour DESC, rowid DESC LIMIT ?"
        return [Sent(*row) for row in self._db.read(query, (since, limit))[::-1]]

    def sent_in_run(self, run: str) -> list[Sent]:
        """Return what each peer was sent in a run, added up over all hours. The field `hour` is the
        first of these hours.
        """
        rows = self._db.read(
            "SELECT min(hour), peer, run, what, min(first_round), max(last_round), sum(messages),"
            " sum(bytes) FROM sent WHERE run = ? GROUP BY peer, what ORDER BY sum(bytes) DESC",
            (run,),
        )
        return [Sent(*row) for row in rows]

    def add_private_steps(self, taken: PrivateSteps) -> None:
        """Count private steps before they are taken. The count survives a loss of power."""
        insert = "INSERT INTO private_steps VALUES (?, ?, ?, ?)"
        add = "ON CONFLICT DO UPDATE SET steps = steps + excluded.steps"
        self._db.write((f"{insert} {add}", [dataclasses.astuple(taken)]), durable=True)

    def private_steps(self) -> list[PrivateSteps]:
        return [
            PrivateSteps(*row)
            for row in self._db.read("SELECT * FROM private_steps ORDER BY rowid")
        ]

    def forget_private_steps(self, values: dict[str, str]) -> None:
        """Delete all counted steps and store `values`, in one transaction."""
        self._db.write(
            ("DELETE FROM private_steps", [()]),
            ("INSERT OR REPLACE INTO meta VALUES (?, ?)", list(values.items())),
        )

    def runs(self) -> list[str]:
        """The names of all runs with metrics."""
        return [row[0] for row in self._db.read("SELECT DISTINCT job FROM rounds")]

    def rename_run(self, old: str, new: str) -> None:
        """Change a run's name in its stored rounds."""
        self._db.write(("UPDATE rounds SET job = ? WHERE job = ?", [(new, old)]))

    def tell(self, report: Callable[[str, dict[str, Any]], None]) -> None:
        """Call `report(kind, data)` for each new event: damage, failing writes, and their end."""
        self._db.tell(report)


def _former_key(peer: str) -> str:
    """Return the key in `meta` for a former member.

    Former members are not in the table `members`, because releases before 0.5.0 would take such a
    row for a recent absence. The key has only a part of the id, so that it stays short: `rescue`
    tells the rows of `meta` from others by their short keys.
    """
    return f"former {peer[:30]}"
