"""By which factor the owners of a `scaffold` run shorten their steps.

A joint model *swings* if its mean gradient opposes the one before. Then the *damping* falls below
1. SGD also hands most of its speed over to the outer momentum: its *rate share* falls from 1 to
SGD_SHARE as that momentum builds up. Each step is multiplied by both.

Owners whose steps are scaled differently would count differently. So each announces its `Scaling`
with its message, and all go on from the mean of what they mix. Steps are scaled only while all
owners can do so, with the same kind of optimizer.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from statistics import fmean

from learner.job.forms import MixingRow

SGD = "sgd"
ADAPTIVE = "adaptive"  # also SGD with weights that the outer momentum does not reach
KINDS = ("", SGD, ADAPTIVE)  # of optimizers, as `gossipd.script.correction.step_scale` reports them
MIN_DAMPING = 0.1
# The constants below were chosen on tasks like the first ones of `benchmarks.quality`.
DAMPING_SPEED = 0.3
# The cosine of successive mean gradients is a little negative in healthy runs too. SGD's mean
# gradient is a turn's move, and successive moves of a model that only jitters have the cosine −0.5.
TOLERANCE = {ADAPTIVE: 0.3, SGD: 0.5}
SGD_SHARE = 0.3
SGD_HANDOVER = 0.5  # how much of the rate share above SGD_SHARE remains after an exchange
# An owner that cannot scale its steps stops the scaling up to so many edges away.
REACH = 16


@dataclass(frozen=True, slots=True)
class Scaling:
    """How a peer scales its steps, or how partners have agreed to."""

    kind: str = ""  # of the optimizer; '' if steps cannot be scaled, or are not
    damping: float = 0.0  # 0 for a peer that has no factors yet, such as one that joins
    rate_share: float = 0.0
    distance: int = REACH  # the edges to the nearest owner that cannot scale alike

    @property
    def factor(self) -> float:
        """What each step is multiplied by."""
        return self.damping * self.rate_share if self.kind else 1.0

    @property
    def has_factors(self) -> bool:
        """Whether it has factors that `after` can give. The margin is for rounding."""
        return min(self.damping / MIN_DAMPING, self.rate_share / SGD_SHARE) > 0.999

    def after(self, cosine: float, overlap_share: float = 0.0) -> Scaling:
        """Return the next turn's scaling, from the cosine of the last two mean gradients."""
        if not self.kind:
            return self
        # Steps during an exchange notice a swing later.
        tolerance = TOLERANCE[self.kind] * (1 - overlap_share)
        damping = self.damping * math.exp(DAMPING_SPEED * (cosine + tolerance))
        rate_share = (
            SGD_SHARE + SGD_HANDOVER * (self.rate_share - SGD_SHARE) if self.kind == SGD else 1.0
        )
        return replace(self, damping=min(1.0, max(MIN_DAMPING, damping)), rate_share=rate_share)


def announced(own: Scaling, *, is_complete: bool) -> Scaling:
    """Return what a peer announces. On a complete graph, it need not pass on others' distances."""
    return replace(own, distance=REACH) if is_complete else own


def agreed(row: MixingRow, own: Scaling, others: Mapping[str, Scaling]) -> Scaling:
    """Combine what the peers with a weight in `row` have announced. Peers that mix the same
    messages get the same result."""
    scalings = [others[sender] for sender, weight in row.weights.items() if weight]
    if row.own_weight or not scalings:
        scalings.append(own)
    kind = scalings[0].kind
    are_alike = kind in KINDS[1:] and all(scaling.kind == kind for scaling in scalings)
    distance = min(REACH, 1 + min(scaling.distance for scaling in scalings)) if are_alike else 0
    if distance < REACH or len(scalings) == 1:
        kind = ""
    # The factors begin at 1 when steps are first scaled. So a joiner that has trained alone has
    # none, and does not raise its partners'.
    first = Scaling(kind, 1.0, 1.0) if kind else Scaling()
    known = [scaling for scaling in scalings if scaling.has_factors] or [first]
    return Scaling(
        kind,
        fmean(scaling.damping for scaling in known),
        fmean(scaling.rate_share for scaling in known),
        distance,
    )
