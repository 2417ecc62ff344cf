"""A report's table as CSV. A spreadsheet must not compute a name, or take it for a date."""

from __future__ import annotations

import csv
import io
import re

from cli.report.document import INDENT, Table
from gossipd.inputs.columns import NUMBER

COUNT = re.compile(r"\d{1,3}(,\d{3})+")  # in many countries, its comma would be a decimal one
NEGATIVE = re.compile(r"^-(?=[\d.,]+ )")  # of a figure with its interval or unit
# Where semicolons separate cells, a formula could also begin in the middle of a name.
FORMULA = re.compile(r'(^|;)(?=[\s"]*[-=+@])')


def as_csv(table: Table) -> bytes:
    """In UTF-8, with the mark by which Excel recognises it."""
    file, above = io.StringIO(), ""
    writer = csv.writer(file)
    writer.writerow(map(_cell, table.head))
    for row in table.rows:
        name, *cells = (cell or "" for cell in row)
        if name.startswith(INDENT):  # alone, a value such as 1-2 would become a date
            name = f"{above}: {name.strip()}"
        else:
            above = name.rsplit(", ", 1)[0]
        cells = [cell.replace(",", "") if COUNT.fullmatch(cell) else cell for cell in cells]
        writer.writerow(map(_cell, [name, *(NEGATIVE.sub("−", cell) for cell in cells)]))
    return file.getvalue().encode("utf-8-sig")


def _cell(text: str) -> str:
    return text if NUMBER.fullmatch(text) else FORMULA.sub(r"\1'", text.strip())
