"""Builds and edits the matching of an owner's table to a job's columns.

`gossipd data check` compares the table with the job, and makes a *proposal*. If the owner accepts
it, the matching is stored in `data.matchings` under the job's name, and holds for that job alone. A
matching is a dictionary with these keys:
- COLUMN_KEYS, each keyed by the job's column: `names` has the owner's heading, `values` the owner's
  words for the column's values, and `factors` the factor that converts the unit;
- READING: `missing` and `date_numbers` as under [data] of gossipd.toml, and `notation` with
  `decimal` and `dates`;
- SEEN: the heading and the stated unit that each column in COLUMN_KEYS had when the owner accepted.

Release 0.3.0 also stored guesses, and stored no headings. So a column without a heading in SEEN is
*unconfirmed*.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from gossipd.inputs.proposal import Proposal

COLUMN_KEYS = ("names", "values", "factors")
READING = ("missing", "date_numbers", "notation")
SEEN = ("headings", "units")
ALL_KEYS = (*COLUMN_KEYS, *READING, *SEEN)
BRIGHTNESS = "brightness"  # in `factors`, 1 confirms that unusually bright or dark pictures fit
CLASS_FOLDERS = "class folders"  # a special key in `values`: the owner's folder for each class
Matching = dict[str, dict[str, Any]]


def matching_of(proposal: Proposal) -> Matching:
    """Return the settings that accept a proposal; {} if it proposes nothing."""
    matches = proposal.matches
    names = {match.column: match.heading for match in matches if match.is_renamed}
    values = {match.column: match.values for match in matches if match.values}
    factors = {match.column: match.factor for match in matches if match.factor is not None}
    return merged({"names": names, "values": values, "factors": factors})


def merged(*matchings: Mapping[str, Any], parts: Collection[str] = COLUMN_KEYS) -> Matching:
    """Merge these `parts` of several matchings, and drop empty parts. For each column, later
    matchings win.
    """
    result: Matching = {}
    for matching in matchings:
        for part in parts:
            if matching.get(part):
                result.setdefault(part, {}).update(matching[part])
    return result


def without(
    matching: Mapping[str, Any],
    columns: Collection[str],
    parts: Collection[str] = (*COLUMN_KEYS, *SEEN),
) -> Matching:
    """Return a copy of a matching in which these `parts` have no entries for the given columns."""
    kept = dict(matching)
    for part in kept.keys() & parts:
        kept[part] = {name: entry for name, entry in kept[part].items() if name not in columns}
    return merged(kept, parts=ALL_KEYS)


def changed_columns(matching: Mapping[str, Any]) -> set[str]:
    """Return the job's columns that a matching renames, recodes or multiplies."""
    return {name for part in COLUMN_KEYS for name in matching.get(part, ())}


def unconfirmed(matching: Mapping[str, Any]) -> list[str]:
    """Return the columns whose matching may be a guess of an earlier release."""
    names = changed_columns(matching) - matching.get("headings", {}).keys()
    return sorted(names - {BRIGHTNESS, CLASS_FOLDERS})


def confirmed(matching: Mapping[str, Any], proposal: Proposal) -> Matching:
    """Return the matching with the headings and units that `proposal` found for its columns, which
    marks these columns as confirmed.
    """
    matches = {match.column: match for match in proposal.matches if match.heading}
    headings = {}
    units = {}
    for name in sorted(changed_columns(matching)):
        match = matches.get(name)
        headings[name] = match.heading if match else matching.get("names", {}).get(name, name)
        if match and match.unit and name in matching.get("factors", ()):
            units[name] = match.unit
    return merged({"headings": headings, "units": units}, matching, parts=ALL_KEYS)
