"""Counts the validated rows on which this user's own sites have trained the model.

It uses the digests that a run keeps beside its checkpoints. They never leave their site, and an
export has none, so the overlap with other sites' records stays unknown.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy

from learner.data.held_out.changes import trained_keys
from learner.data.held_out.digests import among
from learner.data.held_out.history import past_of
from learner.data.held_out.records import Records

UNKNOWN = (
    "Whether the model was trained on some of these records is unknown: its file has no list of"
    " them. If it was, the figures are too good."
)
ELSEWHERE = (
    "Overlap with other sites' records is unknown. A patient whose values differ here, or are"
    " missing in one of the two tables, is not recognised."
)


def overlap(
    records: Records | None, run_folders: Sequence[str], *, lacks_column: bool
) -> tuple[int | None, str]:
    """Return how many rows equal training records (None: unknown), and the same in words.

    A table that `lacks_column` can have the same patients without an equal row."""
    histories = [past_of(Path(folder), "").history for folder in run_folders]
    # Of a data set that all peers share, a site has trained only on a part.
    known = [history for history in histories if history and not history.is_shared]
    if records is None or not known:
        return None, UNKNOWN
    is_trained = numpy.zeros(len(records), numpy.bool_)
    for history in known:
        keys = records.counted(None).keys if history.is_counted else records.keys
        is_trained |= among(keys, trained_keys(history))
    count = int(is_trained.sum())
    if not count and lacks_column:
        return None, UNKNOWN
    if not count:
        return 0, f"No row equals a training record of your own studies. {ELSEWHERE}"
    finding = (
        f"Rows that equal a training record of your own studies: {count:,} of {len(records):,}."
    )
    if any(history.is_counted for history in known):
        finding += " With so few different values, many may be equal by chance."
    advice = "If they are the same patients, the figures are too good: validate without them."
    return count, f"{finding} {advice} {ELSEWHERE}"
