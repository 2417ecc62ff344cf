"""Distrusts restored data: drops or holds back all that may have changed since they were saved.

Such *stale* state comes back from a backup, from the copy that `gossipd downgrade` returns to, and
from the remains of a damaged database. Each calls `distrust` before the database is used, and says
which *parts* are stale: some tables, and perhaps the other files. A restored snapshot of the whole
machine is noticed only while the daemon runs, and `daemon.snapshots` then calls `distrust_running`.

`ITEMS` lists the state that is not trusted. The last column names the API method that helps:

    item             what happens                            way forward
    tickets          all are cancelled                       network.invite
    approvals        all are dropped                         job.approve
    code and files   what `train.allow` added is dropped     train.allow
    withdrawals      each job waits, whatever the settings   job.approve
    totals           each job's next totals wait             job.approve
    ε                private training waits                  privacy.confirm
    tokens           no SECRET_FILES are restored            the daemon makes new ones

State that protects the owner is kept even if it may be incomplete: revocations, blocks, known
withdrawals and the counted steps of private training. The list of members approved for secure
aggregation is kept too, because an approval without that list would be open to all members.
Neighbours send newer members, jobs and notices, and the revocations that they know. The owner must
repeat any other revocation.

Totals wait because two totals of almost the same records reveal the records by which they differ.
So new totals are compared with those that were sent, and stale state may lack some of these. The
same holds after the owner has deleted the hashes of any job's records (`record_hashes`).

The database may be that of any earlier release, and such a release opens it after a downgrade. So
this module works on tables and keys, and writes only what earlier releases understand or ignore.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

import msgspec

from gossipd.quantities import counted

T = TypeVar("T")

FILES = "files"  # names a stale part that is not a table: the other files of the data directory
TABLES = ("meta", "invitations", "redeemed", "private_steps")  # the tables that ITEMS depend on

# Keys in the store, for all jobs together.
EPSILON_UNKNOWN = "privacy_restored"  # 'yes' until the owner has declared the spent ε
STALE_AT = "stale_at"  # the Unix time at which older state has last come back
DELETED_AT = "hashes_deleted_at"  # the Unix time at which the hashes of records were last deleted
# Keys in the store, for each job. An added job's keys have the prefix "job ID ".
WITHDRAWAL_UNKNOWN = "withdrawal_unknown"  # 'yes' until the owner has approved the job again
# An approval of totals copies the value of STALE_AT to this key. The totals wait while they differ.
TOTALS_APPROVED = "totals_approved_after"
DELETION_APPROVED = "deletion_approved"  # the same for DELETED_AT

# The keys of the owner's approval of a job, and of a change of its records.
APPROVAL_PATTERNS = ("job_approved*", "records_approved")
# Files whose secrets may have been revoked or used since. A secret in totals/ gives the masks of a
# run's totals, and a mask must not be used for two different values. The key in candidate/ gives a
# relay's one-time code.
SECRET_FILES = (
    "tokens.json",
    "control.token",
    "read.token",
    "totals/*",
    "*/totals/*",
    "candidate/*",
)


class Values(Protocol):
    """The store of one job."""

    def get(self, key: str, default: str = "") -> str: ...


@dataclass(frozen=True, slots=True)
class Item:
    """A kind of state that cannot be trusted if one of its `parts` (tables, or FILES) is stale.

    `distrust` changes the database. It returns a sentence for the owner about what it has done, or
    '' if there was nothing to do.
    """

    name: str
    parts: tuple[str, ...]
    distrust: Callable[[sqlite3.Connection], str]


def distrust(db: sqlite3.Connection, stale_parts: Collection[str]) -> dict[str, str]:
    """Apply the ITEMS that have a stale part, and return their sentences by name. The caller
    commits. Raises sqlite3.Error."""
    items = [item for item in ITEMS if any(part in stale_parts for part in item.parts)]
    sentences = {item.name: item.distrust(db) for item in items}
    return {name: sentence for name, sentence in sentences.items() if sentence}


def distrust_running(db: sqlite3.Connection, at: float) -> None:
    """Call `distrust` for all parts of a running daemon's database, and record the Unix time `at`.
    The caller deals with the files.
    """
    distrust(db, (*TABLES, FILES))
    _put(db, STALE_AT, repr(at))


def stale_at(store: Values) -> float:
    """Return the Unix time at which older state has last come back; 0 if it never has."""
    return float(store.get(STALE_AT, "0"))


def are_totals_stale(store: Values) -> bool:
    """Whether older state has come back since this job's owner has last approved its totals."""
    return store.get(STALE_AT) != store.get(TOTALS_APPROVED)


def are_totals_unknown(store: Values) -> bool:
    """Whether totals may have been sent earlier that this job's next totals cannot be compared
    with.
    """
    return are_totals_stale(store) or store.get(DELETED_AT) != store.get(DELETION_APPROVED)


def totals_approved(store: Values) -> dict[str, str]:
    """Return the store's entries that make `are_totals_unknown` false."""
    return {TOTALS_APPROVED: store.get(STALE_AT), DELETION_APPROVED: store.get(DELETED_AT)}


def _cancel_tickets(db: sqlite3.Connection) -> str:
    # The database of an early release has no table of tickets.
    if not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'invitations'").fetchone():
        return ""
    # Cancel the expired tickets too, because the clock may be wrong.
    db.execute("UPDATE invitations SET expires_at = 0")
    if not db.execute("SELECT 1 FROM invitations").fetchone():
        return ""
    return "all are cancelled, because they may have been used. For a new one: gossipctl invite"


def _drop_approvals(db: sqlite3.Connection) -> str:
    had_approval = False
    for pattern in APPROVAL_PATTERNS:
        rows = db.execute(
            "DELETE FROM meta WHERE value != '' AND (key GLOB ? OR key GLOB ?)",
            (pattern, f"job * {pattern}"),
        )
        had_approval = had_approval or rows.rowcount > 0
    if not had_approval:
        return ""
    return "dropped, also standing ones. To approve a job again: gossipctl job approve"


def _drop_allowed_names(db: sqlite3.Connection) -> str:
    names = _read(db, "permitted", list[str]) or []
    db.execute("DELETE FROM meta WHERE key = 'permitted'")
    if not names:
        return ""
    return f"jobs may no longer use {', '.join(names)}. To allow one again: gossipctl allow NAME"


def _hold_jobs(db: sqlite3.Connection) -> str:
    """Make the first job and all joined jobs wait, because the owner may have withdrawn since."""
    # The first job (prefix '') waits even if it is not known yet. An added job that is not joined
    # needs no flag, because it does not run until the owner joins it.
    added_jobs = _read(db, "added_jobs", dict[str, dict[str, Any]]) or {}
    joined = [job for job, terms in added_jobs.items() if terms.get("joined")]
    for prefix in ("", *(f"job {job} " for job in joined)):
        _put(db, prefix + WITHDRAWAL_UNKNOWN, "yes")
    sentence = (
        "you may have withdrawn since, so no job runs here until you approve it, whatever your"
        " settings: gossipctl job approve"
    )
    if joined:
        sentence += (
            f". You had joined {counted(len(joined), 'further job')}: see gossipctl job list"
        )
    return sentence


def _hold_totals(db: sqlite3.Connection) -> str:
    _put(db, STALE_AT, repr(time.time()))
    return "you may have sent later ones, so you are asked once before each study's next totals"


def _hold_private_training(db: sqlite3.Connection) -> str:
    _put(db, EPSILON_UNKNOWN, "yes")
    return (
        "private training waits until you say what was spent since (0 if nothing):"
        " gossipctl privacy confirm EPSILON"
    )


def _name_secrets(_: sqlite3.Connection) -> str:
    """Change nothing, because `backup.restore` does not unpack SECRET_FILES."""
    return (
        "those of the control API are dropped. The daemon writes new files control.token and"
        " read.token; for a named one: gossipctl token issue"
    )


ITEMS = (
    Item("tickets", ("invitations", "redeemed"), _cancel_tickets),
    Item("approvals", ("meta",), _drop_approvals),
    Item("code and files", ("meta",), _drop_allowed_names),
    Item("withdrawals", (FILES,), _hold_jobs),
    Item("totals", ("meta", FILES), _hold_totals),
    Item("ε", ("meta", "private_steps"), _hold_private_training),
    Item("tokens", (FILES,), _name_secrets),
)


def _read(db: sqlite3.Connection, key: str, kind: type[T]) -> T | None:
    """Return a key's JSON value; None if it is missing or damaged."""
    row = db.execute("SELECT value FROM meta WHERE key = ?", (key,)).fetchone()
    try:
        return msgspec.json.decode(row[0], type=kind) if row else None
    except msgspec.DecodeError:
        return None


def _put(db: sqlite3.Connection, key: str, value: str) -> None:
    db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))
