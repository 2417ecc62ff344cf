"""The messages with which the daemon learns whether a site's records have changed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Difference:
    """How a site's records differ from earlier ones. A corrected record is both `new` and `gone`.
    `fewest_with_outcome` is the smallest difference within an outcome that has any. Of the `same`
    records, `moved` were in the regression and are left out of it now, or the reverse."""

    new: int = 0
    gone: int = 0
    same: int = 0
    fewest_with_outcome: int = 0
    moved: int = 0

    @property
    def records(self) -> int:
        """How many records differ, at least."""
        return max(self.new, self.gone)


@dataclass(frozen=True, slots=True)
class CompareRecords:
    """Follows Configure or ReadRows. Payload: those of earlier replies in a row, of these sizes.
    Answered by RecordsCompared."""

    sizes_bytes: tuple[int, ...]
    least_records: int  # behind a cell that the site's notes quote


@dataclass(frozen=True, slots=True)
class RecordsCompared:
    """The difference to each earlier state of the records, None if that is damaged. Payload: the
    hashes of the records now, which `digest` names."""

    digest: str
    differences: tuple[Difference | None, ...]
