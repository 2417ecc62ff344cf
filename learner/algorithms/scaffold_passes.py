"""The two passes over all weights with which `scaffold` applies the mean of a round's messages.

The first stores the mean tracker, and the second updates the model, the momentum and the
correction. Between them, `ScaffoldRule.update` decides whether the mean tracker is usable. Here
they run in torch, for whole messages; `learner.algorithms.joint` has them for compressed ones.

The symbols are those of `learner.algorithms.scaffold`. In shapes, w counts the exchanged weights,
and `trained` all weights, including those that are not exchanged.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

import torch
from torch import Tensor

from learner.aggregation.mean import joined_norm, row_norms
from learner.aggregation.pieces import Vector, read, shifted
from learner.algorithms.base import ANY_ROUND
from learner.algorithms.round import Place, edit_pieces, map_places
from learner.algorithms.scaffold_gains import Gains, Sums
from learner.algorithms.views import WholeView
from learner.job.fields import MEAN_GRADIENT, Field

# λ, the fraction of the correction that is kept from one round to the next. When a peer leaves, the
# other corrections no longer add up to zero; this error fades in about ten rounds. A smaller λ
# carries gradients over fewer edges of the graph.
KEPT = 0.9
# The largest correction, as a multiple of the peer's own mean gradient. With 2, a correction can at
# most reverse that gradient.
CAP = 2.0


@dataclass(frozen=True, slots=True)
class Vectors:
    """What the second pass works on."""

    start: Tensor  # the weights before the round's steps, [n, w]
    gradient: Tensor  # d, [n, w]
    correction: Tensor  # c, [n, w]; is updated
    momentum: Tensor  # [n, w]; is overwritten
    capped: Tensor  # the new c after the cap, [n, trained]; is overwritten
    mean_tracker: Tensor  # Wt, [n, trained]


class Passes(Protocol):
    """The two passes, for one round's mean."""

    tracker_count: int | None
    """How many of the messages in the mean have a tracker; None if only their mean is known."""

    def scalar(self, field: Field) -> Tensor:
        """Return the mean of a scalar, float32 [n, 1]."""

    def mix_trackers(self, out: Tensor) -> Tensor:
        """Write the mean tracker Wt to `out`, [n, trained], and return its norm, [n, 1]."""

    def update(self, vectors: Vectors, share: Tensor) -> Gains:
        """Mix the model, and compute c ← λc + Wt − share · t. Set the momentum to the model's
        move where that opposes Wt, and to 0 elsewhere.

        t is this peer's tracker as it has entered the mean. `share` is the total mixing weight of
        the peers with a tracker. If it is 0, this peer does not use the mean, and c only decays.
        Returns the comparison of the new c with the old one.
        """


class WholePasses:
    """The `Passes` for a mixed message, [n, m] or [m]."""

    tracker_count: int | None = None

    def __init__(self, view: WholeView, mixed: Vector) -> None:
        self._view = view
        self._spans = dict(view.algorithm.part(ANY_ROUND).spans())
        self._mixed = mixed

    def scalar(self, field: Field) -> Tensor:
        return self._read(field, slice(0, 1))

    def mix_trackers(self, out: Tensor) -> Tensor:
        def mix(place: Place) -> Tensor:
            piece = self._read(MEAN_GRADIENT, place.in_message)
            out[:, place.in_model] = piece
            return row_norms(piece)

        return joined_norm(map_places(mix, self._view.weight_ranges, peers=len(out)))

    @torch.inference_mode()
    def update(self, vectors: Vectors, share: Tensor) -> Gains:
        weight_count = self._view.weight_count
        gains = Gains(self._view.tensor_sizes, len(share))

        def update_piece(place: Place, x: Tensor) -> Sums:
            part = place.in_message
            x.copy_(read(self._mixed, part))
            if part.start >= weight_count:  # a buffer
                return {}
            mean_tracker = vectors.mean_tracker[:, place.in_model].to(x.dtype)
            move = x - vectors.start[:, part]
            is_downhill = move.sign().mul_(mean_tracker).sign_().neg_().relu_()
            vectors.momentum[:, part] = move.mul_(is_downhill)

            # The sent tracker was rounded, but the mixing has added that error back. So the exact
            # t = d + λc is the one in the mean.
            gradient = vectors.gradient[:, part]
            last = vectors.correction[:, part].to(x.dtype)
            correction = KEPT * last
            correction.addcmul_(gradient + correction, -share)
            correction.addcmul_(mean_tracker, share.sign())
            sums = gains.compare(part, last, correction)
            vectors.correction[:, part] = correction
            cap = gradient.abs().mul_(CAP)
            vectors.capped[:, place.in_model] = correction.clamp_(-cap, cap)
            return sums

        for sums in edit_pieces(update_piece, self._view, self._view.ranges):
            gains.add(sums)
        return gains

    def _read(self, field: Field, part: slice) -> Tensor:
        values = read(self._mixed, shifted(part, self._spans[field].start))
        return values if values.dim() == 2 else values[None]
