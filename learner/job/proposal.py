"""The settings that follow from a proposal of `gossipd data check`.

A *matching* is a table with `names`, `values` and `factors` as under [data] of gossipd.toml. An
accepted one is stored in `data.matchings` under its job's name, and holds for that job alone.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from gossipd.inputs.proposal import Proposal

PARTS = ("names", "values", "factors")
Matching = dict[str, dict[str, Any]]


def matching_of(proposal: Proposal) -> Matching:
    """The settings that accept a proposal; {} if it proposes nothing."""
    names = {one.column: one.heading for one in proposal.matches if one.is_renamed}
    values = {one.column: one.values for one in proposal.matches if one.values}
    factors = {one.column: one.factor for one in proposal.matches if one.factor is not None}
    return merged({"names": names, "values": values, "factors": factors})


def merged(*matchings: Mapping[str, Any]) -> Matching:
    """One matching without empty parts. For each column, the later ones win."""
    found: Matching = {}
    for matching in matchings:
        for part in PARTS:
            if matching.get(part):
                found.setdefault(part, {}).update(matching[part])
    return found
