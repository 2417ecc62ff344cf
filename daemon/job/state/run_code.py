"""Stores with which code the owners' scripts have trained each version of a job.

An owner's code is named by a *keyed hash*: that of the script's digest, with a secret of that
owner's daemon. It shows whether the owner's code has changed between two runs. It cannot be
compared with another owner's, and lets no partner guess what the files contain.

A version has no record if its scripts told no digest, or an earlier release has trained it.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from daemon.job.state.contribution import data_digest
from daemon.job.state.run_table import Readable
from daemon.storage.job_store import JobStore

FORMAT = 1
DIGITS = 12
MAX_EDITS = 20  # hashes in `RunCode.own`. Overflow rule: the oldest is dropped


class OwnerCode(msgspec.Struct, frozen=True):
    """The code with which an owner has trained last."""

    hash: str
    is_leaders: bool | None = None  # whether it equals the leader's; None if that is not known


class RunCode(msgspec.Struct, kw_only=True):
    """The record of one version."""

    format: int = FORMAT
    own: list[str] = []  # this peer's hashes, the oldest first; several after an edit
    owners: dict[str, OwnerCode] = {}  # by peer id, with this peer


def code_key(version: str) -> str:
    """Return the store's key for a version's `RunCode`."""
    return f"record code {version}"


def keyed_hash(store: JobStore, digest: str) -> str:
    """Return this owner's hash for a script's digest; '' for ''. Raises StoreFailed."""
    return data_digest(store, digest and f"code {digest}")[:DIGITS]


def read_run_code(store: Readable, versions: Iterable[str]) -> RunCode:
    """Read the records of a run's versions, the oldest first, and join them."""
    joined = RunCode()
    for version in versions:
        record = msgspec.json.decode(store.get(code_key(version), "{}"), type=RunCode)
        joined.own = [own for own in joined.own if own not in record.own] + record.own
        joined.owners |= record.owners
    return joined
