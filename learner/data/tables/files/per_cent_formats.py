"""Finds the cells that a workbook shows as per cent. It stores 55 % as 0.55.

calamine gives a cell's value without its format, so this reads the XML of .xlsx and .ods files. The
binary formats, .xls and .xlsb, are not read. This runs in the child process of `workbooks`.
"""

from __future__ import annotations

import posixpath
import re
import zipfile
from collections.abc import Iterator
from xml.etree import ElementTree

Place = tuple[int, int]  # a cell's row and column, both from 1

BUILT_IN_PER_CENT = {"9": "0%", "10": "0.00%"}  # by their ids (ECMA-376, part 1, 18.8.30)
# The parts of a format in which % is a plain character that scales nothing, as in 0"%" and 0\%.
LITERAL = re.compile(r'"[^"]*"|\[[^]]*]|[\\_*].')
CELL_NAME = re.compile(r"([A-Z]+)(\d+)")
TABLE = "{urn:oasis:names:tc:opendocument:xmlns:table:1.0}"
VALUE_TYPE = "{urn:oasis:names:tc:opendocument:xmlns:office:1.0}value-type"


def per_cent_cells(archive: zipfile.ZipFile, sheet: str) -> set[Place]:
    """Return the places of a sheet's cells that have a per-cent format. Raises KeyError, ValueError
    and ElementTree.ParseError for a damaged workbook.
    """
    parts = archive.namelist()
    if "content.xml" in parts:
        return set(_in_open_document(archive, sheet))
    if "xl/styles.xml" in parts and (styles := _per_cent_styles(archive)):
        return set(_in_excel(archive, _sheet_part(archive, sheet), styles))
    return set()


def _per_cent_styles(archive: zipfile.ZipFile) -> set[int]:
    root = ElementTree.fromstring(archive.read("xl/styles.xml"))
    formats = BUILT_IN_PER_CENT | {
        entry.attrib["numFmtId"]: entry.attrib["formatCode"]
        for entry in root.iterfind("{*}numFmts/{*}numFmt")
    }
    return {
        index
        for index, style in enumerate(root.iterfind("{*}cellXfs/{*}xf"))
        if "%" in LITERAL.sub("", formats.get(style.get("numFmtId", ""), ""))
    }


def _sheet_part(archive: zipfile.ZipFile, sheet: str) -> str:
    """Return the path of a sheet's XML within the archive."""
    book = ElementTree.fromstring(archive.read("xl/workbook.xml"))
    links = ElementTree.fromstring(archive.read("xl/_rels/workbook.xml.rels"))
    targets = {link.attrib["Id"]: link.attrib["Target"] for link in links}
    # The namespace of the attribute `id` differs between the two variants of the standard.
    link_ids = {
        entry.attrib["name"]: value
        for entry in book.iterfind("{*}sheets/{*}sheet")
        for key, value in entry.items()
        if key.endswith("}id")
    }
    return posixpath.join("xl", targets[link_ids[sheet]]).removeprefix("/")


def _in_excel(archive: zipfile.ZipFile, part: str, styles: set[int]) -> Iterator[Place]:
    """A row or a cell that does not name its place follows the one before."""
    row = 0
    with archive.open(part) as file:
        for _, element in ElementTree.iterparse(file):
            if element.tag.rpartition("}")[2] != "row":
                continue
            row = int(element.get("r", row + 1))
            column = 0
            for cell in element:
                if name := CELL_NAME.fullmatch(cell.get("r", "")):
                    row = int(name[2])
                    column = _column_number(name[1])
                else:
                    column += 1
                if int(cell.get("s", 0)) in styles and len(cell):
                    yield row, column
            element.clear()


def _column_number(letters: str) -> int:
    """1 for A, and 27 for AA."""
    number = 0
    for letter in letters:
        number = 26 * number + ord(letter) - ord("A") + 1
    return number


def _in_open_document(archive: zipfile.ZipFile, sheet: str) -> Iterator[Place]:
    """Equal rows, and equal cells in a row, are stored once with their count."""
    is_wanted = False
    row = 1
    with archive.open("content.xml") as file:
        for event, element in ElementTree.iterparse(file, ("start", "end")):
            if (event, element.tag) == ("start", f"{TABLE}table"):
                is_wanted = element.get(f"{TABLE}name") == sheet
            elif (event, element.tag) == ("end", f"{TABLE}table-row"):
                if is_wanted:
                    count = int(element.get(f"{TABLE}number-rows-repeated", 1))
                    for column in _per_cent_columns(element):
                        yield from ((number, column) for number in range(row, row + count))
                    row += count
                element.clear()


def _per_cent_columns(row: ElementTree.Element) -> Iterator[int]:
    column = 1
    for cell in row:
        count = int(cell.get(f"{TABLE}number-columns-repeated", 1))
        if cell.get(VALUE_TYPE) == "percentage":
            yield from range(column, column + count)
        column += count
