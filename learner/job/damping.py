"""By which factor the owners of a `scaffold` run shorten their steps.

Each step is multiplied by two factors:
- the *damping* falls below 1 while the joint model *swings*, which means that its mean gradient
  opposes that of the turn before;
- the *rate share* is only for SGD. As the outer momentum builds up, it does most of the moving, so
  this factor falls from 1 to SGD_SHARE.

Owners whose steps are scaled differently would count differently. So each announces its `Scaling`
with its message, and takes the mean of the factors that it mixes.

Steps are scaled only while all owners can do so, with the same kind of optimizer. A peer hears only
its partners, so each passes on its `distance` to the nearest owner that cannot.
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
# The damping falls if the cosine of two successive mean gradients is below −TOLERANCE. It is a
# little negative in healthy runs too. With SGD, the mean gradient is proportional to a turn's move,
# and if a model only jitters around one point, its successive moves have the cosine −0.5.
TOLERANCE = {ADAPTIVE: 0.3, SGD: 0.5}
SGD_SHARE = 0.3
SGD_HANDOVER = 0.5  # how much of the rate share above SGD_SHARE remains after an exchange
# An owner that cannot scale its steps stops the scaling up to so many edges away.
REACH = 16


@dataclass(frozen=True, slots=True)
class Scaling:
    """How a peer scales its steps."""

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
        """Whether both factors are set, and so at least at their minimum (up to rounding)."""
        return min(self.damping / MIN_DAMPING, self.rate_share / SGD_SHARE) > 0.999

    def after(self, cosine: float, overlap_share: float = 0.0) -> Scaling:
        """Return the next turn's scaling, from the cosine of the last two mean gradients."""
        if not self.kind:
            return self
        # With overlap, the steps react to a swing later, so tolerate less.
        tolerance = TOLERANCE[self.kind] * (1 - overlap_share)
        damping = self.damping * math.exp(DAMPING_SPEED * (cosine + tolerance))
        rate_share = (
            SGD_SHARE + SGD_HANDOVER * (self.rate_share - SGD_SHARE) if self.kind == SGD else 1.0
        )
        return replace(self, damping=min(1.0, max(MIN_DAMPING, damping)), rate_share=rate_share)


def announced(own: Scaling, *, is_complete: bool) -> Scaling:
    """Return what a peer announces. On a complete graph, all hear each other, so no distance is
    passed on."""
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
