"""A computation over all sites of a study, as a generator without I/O.

    def count(rows) -> Computation[int]:
        total = yield np.array([len(rows)])
        return int(total[0])

Every site runs the same generator on its own records. It yields its terms, and gets their exact
total over the sites. One computation calls another with `yield from`.

Rules for every computation:
- equal records and totals give equal terms. After a crash, it runs again with the stored totals;
- all sites yield the same lengths and end together. So only the job and the totals decide what
  comes next. A solver's last bits differ between machines: decide on those with `all_agree`;
- every site sees every total. No two totals may differ by the terms of one site.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

Result = TypeVar("Result")
Integers = NDArray[np.int64]  # [n]
Computation = Generator[Integers, Integers, Result]


@dataclass(frozen=True, slots=True)
class Group:
    """The `sites` of a computation, in the same order everywhere, and this site's place in them.
    `least_records` is its owner's `share.least_records`."""

    sites: tuple[str, ...]
    own: int
    least_records: int

    @property
    def is_masked(self) -> bool:
        """Each of two sites can subtract its terms from the total, so masks would hide nothing."""
        return len(self.sites) > 2


def all_agree(is_so: bool) -> Computation[bool]:
    """Whether this is true at every site."""
    objections = yield np.array([not is_so], np.int64)
    return not objections[0]


def run_together(sites: Sequence[Computation[Result]]) -> list[Result]:
    """Run all sites' generators in one process, for tests and benchmarks. Raises ValueError if they
    do not keep in step."""
    total: Integers | None = None
    while True:
        terms, results = [], []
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
