"""What the founder tells `gossipd init` or the page about a new job. No numpy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

LEAST_EPSILON, MOST_EPSILON = 0.1, 100.0  # a smaller ε affords only a few steps
CODES = "codes"  # a category with `exact`
KINDS = ("number", "date", "category", CODES, "text", "left out")


@dataclass(frozen=True, slots=True)
class Choices:
    """The flags --column (`kinds`, by column), --censored-at, --since and --no-censoring."""

    kinds: Mapping[str, str] = field(default_factory=dict)
    censored_at: str = ""
    since: str = ""
    no_censoring: bool = False


def sites_needed(count: int, *, is_secure: bool) -> int:
    """How many of a study's sites keep its training going, unless the founder says otherwise."""
    return count if is_secure else count // 2 + 1
