"""A computation over all sites of a study, as a generator without I/O.

    def count(rows) -> Computation[int]:
        total = yield np.array([len(rows)])
        return int(total[0])

The daemons add the yielded vectors elementwise, with masks that hide each site's terms. One
computation calls another with `yield from`.

Rules for every computation:
- equal records and totals give equal terms. After a crash, it runs again with the stored totals;
- all sites yield the same lengths and end together. So only the job and the totals decide what
  comes next. A solver's last bits differ between machines: decide on those with `all_agree`;
- every site sees every total. No two totals may differ by the terms of one site, because
  subtracting them would reveal those terms.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

from learner.protocol.totals import CHECKED_PARTS, MINIMAL_WITHHOLDING, TOTALS_VERSION

Result = TypeVar("Result")
Integers = NDArray[np.int64]
Computation = Generator[Integers, Integers, Result]


@dataclass(frozen=True, slots=True)
class Group:
    """The sites that compute together."""

    sites: tuple[str, ...]  # their names, in the same order everywhere
    own: int  # this site's index in `sites`
    least_records: int  # this owner's threshold for small cells
    version: int = TOTALS_VERSION  # of the totals: the lowest with which any site has begun
    # Whether a cell to which three sites contribute needs the minimum only in its total.
    trusts_masks: bool = False
    # Of each Table 1 that this site has computed with other sites: its records, then each group's.
    earlier_tables: tuple[tuple[int, ...], ...] = ()

    @property
    def checks_parts(self) -> bool:
        """Whether all sites can agree on coarser totals (`disclosure`). Not beside 0.3.0."""
        return self.version >= CHECKED_PARTS

    @property
    def is_exact(self) -> bool:
        """Whether nothing is rounded for the patients' sake, because the threshold is 1."""
        return self.least_records <= 1 and self.version >= MINIMAL_WITHHOLDING

    @property
    def is_masked(self) -> bool:
        """Whether terms are masked. With two sites, each could subtract its own from the total."""
        return len(self.sites) > 2


def all_agree(condition: bool) -> Computation[bool]:
    """Return whether `condition` is true at every site."""
    objections = yield np.array([not condition], np.int64)
    return not objections[0]


def totals_of_counts(*arrays: Integers) -> Computation[list[Integers]]:
    """Sum several integer arrays over the sites in one total. Each keeps its shape."""
    total = yield np.concatenate([array.ravel() for array in arrays])
    ends = np.cumsum([array.size for array in arrays])
    parts = np.split(total, ends[:-1])
    return [part.reshape(array.shape) for part, array in zip(parts, arrays, strict=True)]


def total_of_counts(array: Integers) -> Computation[Integers]:
    """Sum an integer array of any shape over the sites."""
    total = yield array.ravel()
    return total.reshape(array.shape)


def gather_texts(text: str, group: Group) -> Computation[list[str]]:
    """Exchange one ASCII text per site, using only sums.

    Each site writes into its own part of a vector of zeros: first its text's length, then its
    bytes."""
    own_lengths = np.zeros(len(group.sites), np.int64)
    own_lengths[group.own] = len(text)
    lengths = yield own_lengths
    if not lengths.sum():
        return []
    ends = np.cumsum(lengths)
    own_end = ends[group.own]
    own_bytes = np.zeros(lengths.sum(), np.int64)
    own_bytes[own_end - len(text) : own_end] = list(text.encode())
    all_bytes = yield own_bytes
    return [bytes(part.tolist()).decode() for part in np.split(all_bytes, ends[:-1])]


def run_together(sites: Sequence[Computation[Result]]) -> list[Result]:
    """Run all sites' generators in one process, for estimates, tests and benchmarks.

    Raises ValueError if they do not end together."""
    total: Integers | None = None
    while True:
        terms = []
        results = []
        for site in sites:
            try:
                terms.append(next(site) if total is None else site.send(total.copy()))
            except StopIteration as end:
                results.append(end.value)
        if not terms:
            return results
        if results:
            raise ValueError("some sites have ended before the others")
        total = np.stack(terms).astype(np.int64, casting="safe").sum(0)
