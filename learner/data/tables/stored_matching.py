"""Check whether an accepted matching (`learner.job.proposal`) still holds for a table's columns.

Values and factors hold only for the heading and the unit that the accepted check saw. A factor from
pounds would otherwise be applied to next year's export in kilograms.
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

NUMBER_AND_REST = re.compile(r"[<>≤≥=\s]*[-+]?[\d.,]+\s*(\D.*)")


def stated_unit(heading: str, cells: Cells, entry: Entry) -> str:
    """Return the unit in a column's heading or codebook, or the only one in its cells; or ''."""
    if unit := unit_in(heading) or unit_in(entry.description) or entry.unit:
        return unit
    endings = {parts[1] for text in cells.texts if (parts := NUMBER_AND_REST.fullmatch(text))}
    return endings.pop() if len(endings) == 1 and is_unit(min(endings)) else ""


def outdated(table: Table, own: OwnTable, codebook: Mapping[str, Entry]) -> dict[str, str]:
    """Say how columns differ from those for which their matching was accepted, by the job's name.

    `own` still has its `matching`."""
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
