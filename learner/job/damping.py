"""How the owners of a `scaffold` run agree on the *damping*, which shortens their turns' changes.

Owners with different dampings would count differently. So each announces its own with its message,
and continues from the mean of those that it mixes (`learner.algorithms.scaffold_outer`).
"""

from __future__ import annotations

from collections.abc import Iterable
from statistics import fmean

UNKNOWN = 0.0  # the damping of a peer that has not mixed with a partner yet, such as a joiner


def agreed(announced: Iterable[float]) -> float:
    """Return the mean of the known dampings, or UNKNOWN. Their order does not change its bits."""
    known = [damping for damping in announced if damping != UNKNOWN]
    return fmean(known) if known else UNKNOWN
