"""Choose the change of a site's records or totals that reveals the most, and say what it shows."""

from __future__ import annotations

import time
from dataclasses import dataclass

from gossipd.quantities import counted
from gossipd_study.totals.record_states import State
from learner.protocol.records import MAX_SOLVABLE, Difference, NearTotal, RecordsCompared

NO_DIGEST = "unknown"  # of a change that no learner has found
MAX_NAMED = 8  # columns in a sentence
UNKNOWN = (
    "You have sent totals before, and gossipd cannot tell whether your records have changed since."
    " If only a few have, the other sites can read those from the difference of the totals."
)
SUBTRACT = "The other sites can subtract the totals, also masked ones, and so"
# It holds for every small count of a grown table, although a sentence names only the smallest.
SMALL_COUNT = (
    "get this count, which can show a new patient's category. If a category is a term of a"
    " regression, they can also get sums over three or more new patients who share it."
)


@dataclass(frozen=True, slots=True)
class Change:
    """A change of the records behind the totals."""

    text: str = UNKNOWN
    records: int | None = None  # how many differ; None if they cannot be counted
    is_small: bool = True  # see `approved_records`
    digest: str = NO_DIGEST  # of the new records; an approval names it
    lacks_past: bool = False  # after a restore or a deletion
    # Whether enough records were added, none has changed, and only counts differ by a few.
    is_growth: bool = False
    # Whether only a few records have changed at all, or a difference gives whole records exactly.
    exposes_records: bool = False

    @property
    def is_few(self) -> bool:
        """Whether the change was counted, and is small."""
        return self.is_small and self.records is not None


def most_revealing(states: list[State], reply: RecordsCompared, min_records: int) -> Change | None:
    """Return the change from an approved state that the fewest decisions cover, if there is any."""
    if any(state.digest == reply.digest for state in states):
        return None
    changes = []
    for state, difference in zip(states, reply.differences, strict=True):
        if difference is None:
            changes.append(Change(digest=reply.digest))
        elif (state.is_own or difference.is_same_source) and (
            difference.records or difference.near
        ):
            changes.append(_described(difference, state, reply.digest, min_records))
    return min(changes, key=_rank, default=None)


def _rank(change: Change) -> tuple[bool, bool, bool, bool, int]:
    is_more_than_growth = change.is_small and not change.is_growth
    return (
        not change.exposes_records,
        not is_more_than_growth,
        not change.is_few,
        not change.is_small,
        change.records or 0,
    )


def _described(difference: Difference, state: State, digest: str, min_records: int) -> Change:
    day = time.strftime("%Y-%m-%d", time.localtime(state.approved_at))
    near = difference.near
    have_few_changed = 0 < difference.records < min_records
    has_only_grown = difference.new >= min_records and not difference.gone
    is_growth = has_only_grown and (near is None or near.counts_new_records)
    if difference.records:
        changed = counted(difference.records, "record")
        sentences = [f"Your data differ by {changed} from those that you approved on {day}."]
    else:
        sentences = [f"Your data are those that you approved on {day}, but the totals are new."]
    if near is not None:
        sentences.append(_what_it_shows(near, is_growth=is_growth))
    elif have_few_changed:
        sentences.append(f"{SUBTRACT} read single patients' values.")
    else:
        sentences.append(f"{SUBTRACT} get the counts and sums of just these records.")
    is_solvable = near is not None and not near.column and near.records <= MAX_SOLVABLE
    return Change(
        " ".join(sentences),
        records=difference.records or (near.records if near else 0),
        is_small=have_few_changed or near is not None,
        digest=digest,
        is_growth=is_growth,
        exposes_records=have_few_changed or (is_solvable and not is_growth),
    )


def _what_it_shows(near: NearTotal, *, is_growth: bool) -> str:
    new = _total(near.column, near.subset)
    earlier = _total(near.earlier_column, near.earlier_subset)
    earlier = "ones" if earlier == new else f"totals {earlier}"
    records = counted(near.records, "record")
    if near.value:
        records += f", in the count of {near.value}"
    text = f"The totals {new} differ from the earlier {earlier} by only {records}. {SUBTRACT}"
    if is_growth:
        return f"{text} {SMALL_COUNT}"
    columns = list(near.shows)
    if len(columns) > MAX_NAMED:
        columns[MAX_NAMED:] = [f"and {len(columns) - MAX_NAMED} more"]
    of_columns = f" of {', '.join(columns)}" if columns else ""
    if near.records <= MAX_SOLVABLE:
        return f"{text} read single patients' values{of_columns}."
    return (
        f"{text} get just these records' counts and sums{of_columns}, which can show one patient."
    )


def _total(column: str, subset: str) -> str:
    return f"of {column} over {subset}" if column else f"over {subset}"
