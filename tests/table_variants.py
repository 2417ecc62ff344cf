"""An invented table, and ways in which people and spreadsheets save it."""

from __future__ import annotations

import csv
import io
import random
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any
from xml.sax.saxutils import escape

Row = dict[str, Any]


def ward(count: int = 300) -> list[Row]:
    """Invented patients of a ward: dates, texts, numbers and gaps."""
    draw = random.Random(1)
    rows = []
    for number in range(count):
        age, smoker = draw.randint(19, 95), draw.random() < 0.3
        creatinine = round(draw.gauss(1.1, 0.3) + 0.4 * (age > 70), 2)
        risk = age / 100 + 0.4 * smoker + creatinine / 3
        rows.append({
            "patient": f"P{draw.randint(10**6, 10**7)}",
            "admitted": date(2024, 1, 1) + timedelta(days=draw.randint(0, 300)),
            "age": age,
            "weight": round(draw.gauss(74, 11), 1),
            "creatinine": None if number % 17 == 3 else creatinine,
            "sex": draw.choice(("female", "male")),
            "smoker": smoker,
            "outcome": "transfer" if risk + draw.gauss(0, 0.15) > 1.2 else "home",
        })  # fmt: skip
    return rows


@dataclass(frozen=True, slots=True)
class Style:
    """How a table is written as text."""

    separator: str = ","
    decimal: str = "."
    dates: str = "%Y-%m-%d"
    words: tuple[str, str] = ("yes", "no")
    change: Callable[[str], str] = str  # of the column names
    is_reversed: bool = False


def written(rows: Sequence[Row], style: Style) -> tuple[str, bytes]:
    """The ending of the file's name, and its contents."""
    names = [*rows[0]][:: -1 if style.is_reversed else 1]
    out = io.StringIO(newline="")
    writer = csv.writer(out, delimiter=style.separator, lineterminator="\n")
    writer.writerow(map(style.change, names))
    writer.writerows([_text(row[name], style) for name in names] for row in rows)
    return "csv", out.getvalue().encode()


def _text(cell: Any, style: Style) -> str:
    if cell is None:
        return ""
    if isinstance(cell, bool):
        return style.words[0 if cell else 1]
    if isinstance(cell, date):
        return cell.strftime(style.dates)
    if isinstance(cell, (int, float)):
        return str(cell).replace(".", style.decimal)
    return str(cell)


def workbook(rows: Sequence[Sequence[Any]]) -> bytes:
    """An .xlsx file with one sheet."""
    sheet = "".join(
        f'<row r="{number}">{"".join(_cell(cell) for cell in row)}</row>'
        for number, row in enumerate(rows, 1)
    )
    main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
    office = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
    package = "http://schemas.openxmlformats.org/package/2006"
    kind = "application/vnd.openxmlformats-officedocument.spreadsheetml"
    parts = {
        "[Content_Types].xml": f'<Types xmlns="{package}/content-types"><Default Extension="rels"'
        ' ContentType="application/vnd.openxmlformats-package.relationships+xml"/><Override'
        f' PartName="/xl/workbook.xml" ContentType="{kind}.sheet.main+xml"/><Override'
        f' PartName="/xl/worksheets/sheet1.xml" ContentType="{kind}.worksheet+xml"/><Override'
        f' PartName="/xl/styles.xml" ContentType="{kind}.styles+xml"/></Types>',
        "_rels/.rels": f'<Relationships xmlns="{package}/relationships"><Relationship Id="a"'
        f' Type="{office}/officeDocument" Target="xl/workbook.xml"/></Relationships>',
        "xl/workbook.xml": f'<workbook xmlns="{main}" xmlns:r="{office}"><sheets><sheet'
        ' name="Sheet1" sheetId="1" r:id="a"/></sheets></workbook>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{package}/relationships">'
        f'<Relationship Id="a" Type="{office}/worksheet" Target="worksheets/sheet1.xml"/>'
        f'<Relationship Id="b" Type="{office}/styles" Target="styles.xml"/></Relationships>',
        "xl/styles.xml": f'<styleSheet xmlns="{main}"><cellXfs count="2"><xf numFmtId="0"/>'
        '<xf numFmtId="14" applyNumberFormat="1"/></cellXfs></styleSheet>',
        "xl/worksheets/sheet1.xml": f'<worksheet xmlns="{main}"><sheetData>{sheet}</sheetData>'
        "</worksheet>",
    }
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name, text in parts.items():
            archive.writestr(name, f'<?xml version="1.0" encoding="UTF-8"?>{text}')
    return out.getvalue()


def _cell(cell: Any) -> str:
    if cell is None:
        return "<c/>"
    if isinstance(cell, bool):
        return f'<c t="b"><v>{int(cell)}</v></c>'
    if isinstance(cell, date):
        return f'<c s="1"><v>{(cell - date(1899, 12, 30)).days}</v></c>'
    if isinstance(cell, (int, float)):
        return f"<c><v>{cell!r}</v></c>"
    return f'<c t="inlineStr"><is><t>{escape(cell)}</t></is></c>'
