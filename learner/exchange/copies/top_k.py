"""The codec of top-k compression: a message's largest changes (`gossip.wire` topk and sparse).

Theory of operation. In a round, a peer sends the k values of its message that differ most from its
public copy (`store`). A copy's places are their indices, int64 [k] in order.

Then each peer moves towards the weighted mean of the copies. CHOCO-SGD uses one small step size γ
for all values, because most values of the copies are old: a value that is sent in every hundredth
round would be pulled a hundred times to the same old mean. The right γ depends on the `fraction` of
values that a round sends, and too large a γ diverges. So here, two neighbours mix a value fully in
a round in which one of them has sent it, and otherwise with the step size OLD_STEP · fraction. They
move by opposite amounts, which keeps the mean of all models.

Encoded data are vectors of 32-bit *words*. Changes have first the values that are always sent
exactly (float32), and then the top k as in the module `changes`. A whole copy has all values
(float32), and then the last changes.
"""

from __future__ import annotations

from collections.abc import Iterable

import torch
from torch import Tensor

from learner.exchange.copies.changes import Encoding, Pairs, Signs
from learner.exchange.copies.store import Copy

# The sum of the small steps over the 1 / fraction rounds in which a value is typically not sent.
# Without them, neighbours would keep a difference in values that no longer change. Measured on the
# data set "digits": for topk, 1 is less accurate in long runs. For sparse, which has fewer rounds,
# a larger step is more accurate, but from 3 on models no longer agree in long runs.
OLD_STEP = {"topk": 0.3, "sparse": 1.5}

NO_PLACES = torch.empty(0, dtype=torch.int64)
INITIAL = "0"  # the name of a copy before round 1


class TopK:
    """Finds the changes of copies of one size, adds them, and mixes the copies."""

    def __init__(
        self,
        values: int,
        *,
        exact: int,
        fraction: float,
        wire: str = "topk",
        start: Tensor | None = None,
    ) -> None:
        """`values` is the message's length m. Its last `exact` values are sent uncompressed in
        every round. These are buffers such as BatchNorm statistics, where a small error could make
        a variance negative. `fraction` refers to the other values. `wire` is "topk" or "sparse".
        `start` is the initial model, float32 [m], if the copies begin as that.
        """
        self._values = values
        self._start = start
        self.compared = values - exact  # the first values, among which the top k are chosen
        # k, the number of changes in a round.
        self._count = min(self.compared, max(1, round(fraction * self.compared)))
        self._old_step = OLD_STEP[wire] * fraction
        encoding = Signs if wire == "sparse" else Pairs
        self._encoding: Encoding = encoding(self.compared, self._count)
        # The words of the exact values, and of the top k.
        self._sizes = [exact, self._encoding.words]

    @property
    def changes_bytes(self) -> int:
        """The size of encoded changes."""
        return 4 * sum(self._sizes)

    @property
    def copy_bytes(self) -> int:
        """The size of an encoded whole copy."""
        return 4 * self._values + self.changes_bytes

    def first_copy(self, name: str) -> Copy[Tensor] | None:
        """See `store.Codec`."""
        if self._start is None or name != INITIAL:
            return None
        return Copy(self._start.clone(), NO_PLACES, name)

    def send(self, message: Tensor, copy: Copy[Tensor] | None) -> tuple[Tensor, Copy[Tensor]]:
        """Return the changes to send for `message`, float32 [m], as int32 [words], and this peer's
        public copy after them. Without a `copy`, the message becomes the first one."""
        if copy is None:
            copy = Copy(message.clone(), NO_PLACES)
        changes = self._changes(message, copy.values)
        self.add(changes, copy)
        return changes, copy

    def add(self, changes: Tensor, copy: Copy[Tensor]) -> bool:
        """Add `changes`, int32 [words], to `copy`, in place. Returns False, with the copy as it
        was, for changes that no honest peer sends: places out of order or range, or values that are
        not finite."""
        exact, words = torch.split(changes, self._sizes)
        exact = exact.contiguous().view(torch.float32)
        decoded = self._encoding.read(words)
        if decoded is None or not bool(exact.isfinite().all()):
            return False
        places, differences = decoded
        copy.values[places] += differences
        copy.values[self.compared :] = exact
        copy.places = places
        return True

    def encode(self, copy: Copy[Tensor], changes: Tensor) -> Tensor:
        """Encode a whole copy as int32 [words], for a neighbour that lacks it."""
        return torch.cat([copy.values.view(torch.int32), changes])

    def decode(self, whole: Tensor) -> Copy[Tensor] | None:
        """The inverse of `encode`. Return None for an invalid copy."""
        values = whole[: self._values]
        changes = whole[self._values :]
        copy = Copy(torch.zeros(self._values), NO_PLACES)
        # The values include the last changes already. The changes are added to a copy of zeros only
        # to check them and to set `places`. Then the real values replace the result.
        is_valid = self.add(changes, copy)
        copy.values = values.clone().view(torch.float32)
        return copy if is_valid else None

    def mix(
        self, mean: Tensor, own: Copy[Tensor], neighbours: Iterable[tuple[float, Copy[Tensor]]]
    ) -> Tensor:
        """Return this peer's copy `own`, moved towards `mean`, the weighted mean of all copies.
        Both are float32 [m]. `neighbours` has each neighbour's mixing weight and copy.
        """
        # All values first take the small step towards the mean.
        mixed = own.values.lerp(mean, self._old_step)
        # The exact values, and the values that this peer has just sent, are mixed fully.
        mixed[self.compared :] = mean[self.compared :]
        mixed[own.places] = mean[own.places]
        is_mixed = torch.zeros(self._values, dtype=torch.bool)
        is_mixed[own.places] = True
        # A value that only a neighbour has sent is mixed fully with that neighbour. It has taken
        # the small step already, so add the rest.
        for weight, copy in neighbours:
            places = copy.places[~is_mixed[copy.places]]
            difference = copy.values[places] - own.values[places]
            mixed[places] += (1 - self._old_step) * weight * difference
        return mixed

    def _changes(self, message: Tensor, copy: Tensor) -> Tensor:
        """The largest changes from `copy` to `message`, both float32 [m], as int32 [words]."""
        differences = (message - copy)[: self.compared]
        places = differences.abs().topk(self._count, sorted=False).indices.sort().values
        exact = message[self.compared :].contiguous().view(torch.int32)
        return torch.cat([exact, self._encoding.write(places, differences[places])])
