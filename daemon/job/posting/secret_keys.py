"""Keeps a job at home while it has a value that is or might be a credential.

Every member gets a job and stores it. So such a value leaves only under a key that this peer's
owner has allowed: in the setting `share.keys`, or with `script.allow_keys`, which a script calls
after a yes at its terminal. `gossipd.script.runs.credentials` recognizes the values.

Rules kept here:
- a key stays allowed for all later runs of the job, so a sweep asks once;
- a value that the current job has already needs no consent, because the members have it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from daemon.storage.job_store import JobStore
from gossipd.messages import Message
from gossipd.script.runs.credentials import may_be_credential
from learner.job.settings import Job
from learner.schema import as_table, flat

ALLOWED_KEYS = "allowed keys"  # in the store, separated by spaces
# The tables of a job whose keys its author chooses freely, and whose values are given to code.
FREE_TABLES = (".config.", ".options.")


def stored_keys(store: JobStore) -> set[str]:
    """Return the keys that `script.allow_keys` has allowed."""
    return set(store.get(ALLOWED_KEYS).split())


def store_keys(store: JobStore, keys: Collection[str]) -> None:
    """Add to the allowed keys. Raises StoreFailed."""
    store.put({ALLOWED_KEYS: " ".join(sorted({*stored_keys(store), *keys}))})


def why_not_sent(keys: Collection[str], config_file: str) -> Message:
    """Word the refusal of a job that has these `unallowed_keys`."""
    return Message(
        f"the value of {', '.join(keys)} is or might be a credential, and every member of the"
        " network would get it",
        "take it out of the job, and read it from an environment variable",
        f"if all members may have it, add the key to share.keys in {config_file}",
    )


def unallowed_keys(job: Job, current: Job | None, allowed: Collection[str]) -> list[str]:
    """Return the keys for which `job` needs the owner's consent before it replaces `current`."""
    sent = [] if current is None else list(_free_values(current))
    keys = {
        key
        for key, value in _free_values(job)
        if may_be_credential(key, value) and key not in allowed and (key, value) not in sent
    }
    return sorted(keys)


def _free_values(job: Job) -> Iterator[tuple[str, object]]:
    """Yield the values of the script's config and of all options, each with its innermost key."""
    for dotted_key, value in flat(as_table(job)).items():
        if any(table in dotted_key for table in FREE_TABLES):
            yield from _leaves(dotted_key.rpartition(".")[2], value)


def _leaves(key: str, value: object) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        for inner_key, inner_value in value.items():
            yield from _leaves(inner_key, inner_value)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _leaves(key, item)
    else:
        yield key, value
