"""The messages that compare a site's current records with the records behind its earlier totals.

If two totals differ by only a few records, their difference reveals those records. So before the
daemon shares a new total, it asks its learner for this comparison.
"""

from __future__ import annotations

from dataclasses import dataclass

# Table 1 has sums and sums of squares. From these two equations, the values of up to two records
# can be solved.
MAX_SOLVABLE = 2


@dataclass(frozen=True, slots=True)
class NearTotal:
    """Describes a new total that covers almost the same records as an earlier total. The texts are
    shown to the owner.
    """

    records: int  # how many records differ
    subset: str  # describes the records that the total covers
    earlier_subset: str  # the same for the earlier total
    column: str = ""  # the column that the total is about; '' if the subset itself differs
    earlier_column: str = ""  # the same for the earlier total
    value: str = ""  # the value of `column` that the total counts, if it counts one
    shows: tuple[str, ...] = ()  # the columns in which the difference reveals those records' values
    # True if the differing records are all new, and the total only counts them.
    counts_new_records: bool = False

    def rank(self) -> tuple[bool, bool, int, int]:
        """Return a sort key. The total that reveals most comes first."""
        return self.counts_new_records, bool(self.column), self.records, -len(self.shows)


@dataclass(frozen=True, slots=True)
class Difference:
    """How a site's records and totals differ from an earlier state. A corrected record counts both
    as new and as gone.
    """

    new: int = 0  # the number of records that were added
    gone: int = 0  # the number of records that were removed
    is_same_source: bool = True  # whether most records of the smaller table are in both tables
    near: NearTotal | None = None  # a total that would reveal a few records; None if none would

    @property
    def records(self) -> int:
        """How many records differ, at least."""
        return max(self.new, self.gone)


@dataclass(frozen=True, slots=True)
class CompareRecords:
    """Compare the records with earlier states of them, after Configure or ReadRows. Answered by
    RecordsCompared.

    A *state* is the site's records at one time. Payload: for each earlier state, the payload of the
    RecordsCompared that described it.
    """

    sizes_bytes: tuple[tuple[int, ...], ...]  # for each state, the sizes of its two files
    least_records: int  # the threshold for small cells


@dataclass(frozen=True, slots=True)
class RecordsCompared:
    """The reply to CompareRecords. Payload: two files with hashes of the current records, first of
    the rows and then of the cells.
    """

    digest: str  # identifies the current state of the records
    differences: tuple[Difference | None, ...]  # for each earlier state; None if it is damaged
    rows_bytes: int  # the size of the first file
