"""How an owner's table may correspond to a job's columns: what `gossipd data check` proposes.

A *matching* is a table with `names`, `values` and `factors` as under [data] of gossipd.toml. An
accepted one is stored in `data.matchings` under its job's name, and holds for that job alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

PARTS = ("names", "values", "factors")
Matching = dict[str, dict[str, Any]]


@dataclass(frozen=True, slots=True)
class Match:
    """One column of the job beside the owner's. The texts are not escaped."""

    column: str
    meaning: str
    """What the job says of it: description, unit and values."""
    heading: str = ""
    """The owner's column, '' if none was found."""
    own_meaning: str = ""
    """What the owner's codebook and cells say of that."""
    is_renamed: bool = False
    """Whether the `heading` is proposed, and not found by the job's name or a setting."""
    values: dict[str, str] = field(default_factory=dict)
    """The proposed words of the owner, by the job's values."""
    factor: float | None = None
    """By what the owner's numbers are proposed to be multiplied."""
    guesses: tuple[str, ...] = ()
    """The evidence for what follows from no name, label or unit."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """A match for each column that the job uses, and the owner's `spare` columns."""

    matches: tuple[Match, ...] = ()
    spare: tuple[str, ...] = ()
    keeps_matching: bool = True
    """Whether it adds to the owner's matching; if not, that is for another table."""

    @property
    def matching(self) -> Matching:
        """The settings that accept it; {} if it proposes nothing."""
        names = {one.column: one.heading for one in self.matches if one.is_renamed}
        values = {one.column: one.values for one in self.matches if one.values}
        factors = {one.column: one.factor for one in self.matches if one.factor is not None}
        return merged({"names": names, "values": values, "factors": factors})


def merged(*matchings: Mapping[str, Any]) -> Matching:
    """One matching without empty parts. For each column, the later ones win."""
    found: Matching = {}
    for matching in matchings:
        for part in PARTS:
            if matching.get(part):
                found.setdefault(part, {}).update(matching[part])
    return found
