"""Checks whether the matching that an owner has accepted still holds for the owner's table.

The words and unit factors of a matching (`learner.job.proposal`) hold only for the heading and the
unit that the column had then. Otherwise a factor for pounds would be applied to next year's export
in kilograms.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from gossipd.inputs.columns import matched
from gossipd.inputs.units import is_unit, unit_in
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.codebook import Entry
from learner.data.tables.files.reading import Table
from learner.job.columns import OwnTable

# A cell such as "70 kg". The group is what follows the number.
NUMBER_AND_REST = re.compile(r"[<>≤≥=\s]*[-+]?[\d.,]+\s*(\D.*)")


def stated_unit(heading: str, cells: Cells, entry: Entry) -> str:
    """Return the unit that a column's heading or its codebook `entry` states. Failing that, return
    the unit after the numbers in its cells, if all agree. Otherwise return ''.
    """
    if unit := unit_in(heading) or unit_in(entry.description) or entry.unit:
        return unit
    endings = {parts[1] for text in cells.texts if (parts := NUMBER_AND_REST.fullmatch(text))}
    return endings.pop() if len(endings) == 1 and is_unit(min(endings)) else ""


def outdated(table: Table, own: OwnTable, codebook: Mapping[str, Entry]) -> dict[str, str]:
    """Find the columns whose heading or unit has changed since the matching was accepted. Return a
    description of each change, by the column's name in the job. Pass `own` as it is before
    `for_table` has applied the matching.
    """
    if not own.has_matching_for(table.columns):
        return {}
    seen = own.matching.get("headings", {})
    headings = matched(seen, table.columns) | dict(own.for_table(table.columns).names)
    differences = {}
    for name, heading_before in seen.items():
        heading = headings.get(name, "")
        if heading not in table.columns:
            continue
        unit_before = own.matching.get("units", {}).get(name, "")
        if heading.casefold() != heading_before.casefold():
            differences[name] = f"your matching is for {heading_before!r}, not for {heading!r}"
        elif name in own.matching.get("factors", ()):
            unit = stated_unit(heading, table.columns[heading], codebook.get(heading, Entry()))
            if unit and unit.casefold() != unit_before.casefold():
                before = unit_before or "numbers without a unit"
                differences[name] = f"your factor is for {before}, and this column is in {unit}"
    return differences
