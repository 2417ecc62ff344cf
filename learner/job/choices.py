"""What the founder tells `gossipd init` about the columns of a table. No numpy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

CODES = "codes"  # a category with `exact`
KINDS = ("number", "date", "category", CODES, "text", "left out")


@dataclass(frozen=True, slots=True)
class Choices:
    """The flags --column (`kinds`, by column), --censored-at, --since and --no-censoring."""

    kinds: Mapping[str, str] = field(default_factory=dict)
    censored_at: str = ""
    since: str = ""
    no_censoring: bool = False
