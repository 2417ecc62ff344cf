"""Adapts the strength of `scaffold`'s correction, which is a turn old.

A tensor's correction is multiplied by its *gain*, which is high if the last two corrections agree.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate

import torch
from torch import Tensor

MAX_GAIN = 0.7

Sums = dict[int, Tensor]  # a piece's part of `Gains.sums`, [3, n] for each of its tensors


class Gains:
    """Compares each tensor's next correction with its last one, piece by piece."""

    def __init__(self, sizes: Sequence[int], peers: int) -> None:
        """`sizes` has the number of values of each tensor, in the order of the flat vector."""
        self._ends = list(accumulate(sizes))
        # ⟨next, last⟩, ‖next‖² and ‖last‖², [3, n, tensors].
        self.sums = torch.zeros(3, peers, len(sizes))

    def tensors_in(self, part: slice) -> Iterator[tuple[int, slice]]:
        """Yield each tensor that has values in a piece, and where these are in the piece."""
        start = part.start
        while start < part.stop:
            tensor = bisect_right(self._ends, start)
            stop = min(self._ends[tensor], part.stop)
            yield tensor, slice(start - part.start, stop - part.start)
            start = stop

    def compare(self, part: slice, last: Tensor, following: Tensor) -> Sums:
        """Compare a piece, [n, k], of the `last` correction and of the next one, `following`."""
        products = following * last, following.square(), last.square()
        return {
            tensor: torch.stack([each[:, values].sum(1) for each in products])
            for tensor, values in self.tensors_in(part)
        }

    def add(self, sums: Sums) -> None:
        """Add a result of `compare`. The order of the calls affects the rounding."""
        for tensor, of_tensor in sums.items():
            self.sums[:, :, tensor] += of_tensor

    def result(self, overlap_share: float) -> Tensor:
        """Return the gains, [n, tensors]: (⟨next, last⟩ / max(‖next‖², ‖last‖²))², or 0 if the two
        corrections oppose each other.

        The gain is at least `overlap_share`, the fraction of a turn's steps that are taken during
        the exchange. Those steps begin at the drifted, unmixed model, and their gradients alternate
        from turn to turn. So the corrections disagree, although only they can end the drift.
        """
        agreement = self.sums[0] / self.sums[1:].amax(0)
        return agreement.nan_to_num(0).relu().square().clamp(min=overlap_share).clamp(max=MAX_GAIN)
