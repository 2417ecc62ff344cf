"""Sorts each column of a matrix [n, d], a chunk at a time, for the coordinate-wise aggregators.

A sorting network compares a fixed sequence of row pairs, so each step is one minimum and one
maximum of whole rows, which the processor computes sixteen values at a time. That is several times
faster than sorting each of the d columns. The network is Batcher's odd-even merge sort (K. E.
Batcher, "Sorting networks and their applications", AFIPS 1968), without the steps that do not
affect the requested rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache

import torch
from torch import Tensor

from learner.kernels.threads import one_thread

# A row of 2**14 float32 is 64 KiB: 20 rows fit into an L2 cache of 2 MiB.
CHUNK_COLUMNS = 1 << 14
# With more rows, torch's sort is used: a network of n rows makes about n/4 · log₂²n comparisons,
# and a sort makes n · log₂n.
NETWORK_ROWS = 512

Compare = tuple[int, int, bool, bool]
ColumnRule = Callable[[list[Tensor], Tensor], None]


def by_columns(vectors: Tensor, first: int, last: int, rule: ColumnRule) -> Tensor:
    """Call `rule(rows, out)` with the sorted rows first … last − 1 of each chunk of columns.

    `rule` writes its result into `out` and may overwrite `rows`. Returns a new float32 [d].
    """
    result = torch.empty(vectors.shape[1])
    with one_thread():
        for start in range(0, vectors.shape[1], CHUNK_COLUMNS):
            chunk = slice(start, start + CHUNK_COLUMNS)
            rule(ordered(vectors[:, chunk], first, last), result[chunk])
    return result


def ordered(chunk: Tensor, first: int, last: int) -> list[Tensor]:
    """The rows first … last − 1 of the chunk [n, c] after sorting every column, in new memory."""
    if len(chunk) > NETWORK_ROWS:
        return list(chunk.sort(dim=0).values[first:last])
    rows = list(chunk.clone())
    spare = torch.empty_like(rows[0])
    for low, high, want_low, want_high in network(len(chunk), first, last):
        lower = rows[low]
        upper = rows[high]
        if not want_high:
            torch.minimum(lower, upper, out=lower)
        elif not want_low:
            torch.maximum(lower, upper, out=upper)
        else:
            # The maximum still needs `lower`, so the minimum goes into the spare row. The two rows
            # then swap their roles, which saves a copy.
            torch.minimum(lower, upper, out=spare)
            torch.maximum(lower, upper, out=upper)
            rows[low] = spare
            spare = lower
    return rows[first:last]


@cache
def network(rows: int, first: int, last: int) -> tuple[Compare, ...]:
    """Return the comparisons that put the sorted values into the rows first … last − 1. Each is
    (i, j, whether row i needs the minimum, whether row j needs the maximum).

    This walks through the whole network backwards. A comparison is kept if one of its results is
    wanted later, and then both of its inputs are wanted.
    """
    wanted = set(range(first, last))
    kept: list[Compare] = []
    for low, high in reversed(list(_merge_sort(rows))):
        if low in wanted or high in wanted:
            kept.append((low, high, low in wanted, high in wanted))
            wanted |= {low, high}
    return tuple(reversed(kept))


def _merge_sort(rows: int) -> Iterator[tuple[int, int]]:
    """Yield the row pairs that Batcher's network compares, for any number of rows.

    Each pass merges sorted runs of `run` rows into runs of twice that length. It compares rows that
    are `run` apart, then half as far, and so on down to neighbours. A pair counts only if both rows
    are in the same merged run. For four rows, the first pass gives (0, 1), (2, 3), and the second
    gives (0, 2), (1, 3), (1, 2).
    """
    run = 1
    while run < rows:
        apart = run
        while apart:
            for block in range(apart % run, rows - apart, 2 * apart):
                for low in range(block, min(block + apart, rows - apart)):
                    if low // (2 * run) == (low + apart) // (2 * run):
                        yield low, low + apart
            apart //= 2
        run *= 2
