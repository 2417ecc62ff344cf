"""The messages that compare a site's records with those behind its earlier totals.

If two totals differ by only a few records, their difference reveals those records. The daemon uses
these messages to find that out before it shares a new total.
"""

from __future__ import annotations

from dataclasses import dataclass

# Table 1 has sums and sums of squares, from which the values of two records follow.
MAX_SOLVABLE = 2


@dataclass(frozen=True, slots=True)
class NearTotal:
    """A new total whose records differ from an earlier total's by only a few. The texts are for the
    owner."""

    records: int  # how many records differ
    subset: str  # describes the records that the total covers
    earlier_subset: str
    column: str = ""  # '' if the subset itself differs
    earlier_column: str = ""
    value: str = ""  # of the `column`, if the total counts it
    shows: tuple[str, ...] = ()  # the columns in which the difference reveals those records' values
    counts_new_records: bool = False  # whether they are all new, and the total only counts them

    def rank(self) -> tuple[bool, bool, int, int]:
        """Return a key by which the difference that reveals most is the smallest."""
        return self.counts_new_records, bool(self.column), self.records, -len(self.shows)


@dataclass(frozen=True, slots=True)
class Difference:
    """How a site's records and totals differ from earlier ones. A corrected record is both `new`
    and `gone`. `is_same_source` if most records of the smaller table are in both."""

    new: int = 0
    gone: int = 0
    is_same_source: bool = True
    near: NearTotal | None = None

    @property
    def records(self) -> int:
        """How many records differ, at least."""
        return max(self.new, self.gone)


@dataclass(frozen=True, slots=True)
class CompareRecords:
    """Compare the records with earlier states, after Configure or ReadRows. Answered by
    RecordsCompared.

    Payload: the two files of each earlier RecordsCompared, concatenated, with these sizes.
    """

    sizes_bytes: tuple[tuple[int, ...], ...]
    least_records: int  # the owner's threshold


@dataclass(frozen=True, slots=True)
class RecordsCompared:
    """The difference to each earlier state of the records, None if that is damaged. Payload: the
    hashes of the records now, which `digest` names: `rows_bytes` of rows, and then the cells'."""

    digest: str
    differences: tuple[Difference | None, ...]
    rows_bytes: int
