"""Decides which run a user's word names, for `gossipctl` and for the control API alike.

A word is a run's id, its number or its name. While a job has a table of runs, a number is a row of
that table. Otherwise it is the version of the job, with which each id begins.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

RUN_ID = re.compile(r"[0-9]+-[0-9a-f]{16}")
AMBIGUOUS = "{word!r} fits {count} runs; give the number or the id of one"


class KnownRun(NamedTuple):
    """A run's id, with its row and its name if it is in the table of runs."""

    id: str
    row: int | None = None
    name: str = ""


def is_id(word: str) -> bool:
    """Whether a word has the form of a run's id, such as 3-0123456789abcdef."""
    return RUN_ID.fullmatch(word) is not None


def ids_named(word: str, runs: Iterable[KnownRun], *, has_table: bool) -> list[str]:
    """Return the ids of the runs whose number or name is `word`."""
    ids = []
    for run in runs:
        number = str(run.row or "") if has_table else run.id.partition("-")[0]
        if word and word in (number, run.name):
            ids.append(run.id)
    return ids
