"""Reads JSON Lines, which has an object in each line, and a JSON list of such objects.

Keys are the names of columns, and a key that a record lacks is an empty cell. Numbers stay numbers,
and strings stay texts.
"""

from __future__ import annotations

import codecs
import io
import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from gossipd.inputs.limits import amount, unpacked_limit
from gossipd.messages import Message
from learner.data.tables.files import sizes, text_form
from learner.data.tables.files.cells import Contents, Typed
from learner.data.tables.files.notation import LeftOutNote, Unclear, tidy
from learner.data.tables.files.packing import Packed

# Matches the beginning of a JSON object, or of a list of objects.
START = re.compile(r'\s*(\[\s*)?\{\s*(\}|"(?:[^"\\]|\\.)*"\s*:)')
CELL_BYTES = 32  # the memory that one cell takes while it is still a Python object
LONGEST_NUMBER = 300  # integers with more digits stay texts, because they would overflow a float
CHECKED_EVERY = 1000  # the table's size is checked after every this many records
ONE_RECORD_PER_LINE_HINT = "write one record in each line (pandas: orient='records', lines=True)"


def is_json(start: bytes) -> bool:
    return START.match(start.decode(_encoding(start), "replace")) is not None


def _encoding(start: bytes) -> str:
    return "utf-16" if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"


def read(packed: Packed) -> Contents:
    """Read all records as a table. Raises Unclear, OSError."""
    packed.check_beginning()  # refuses a compressed file that expands hugely
    columns: dict[str, list[Any]] = {}
    lines: list[int] = []  # the line number of each row so far
    for line, record in _records(packed):
        width = len(columns) + sum(key not in columns for key in record)
        # A new key adds a cell to every row, so check the size at once.
        if width > len(columns) or not len(lines) % CHECKED_EVERY:
            _check_size(len(lines) + 1, width, packed.size_bytes)
        for key, value in record.items():
            cells = columns.setdefault(key, [])
            if len(cells) < len(lines):  # earlier records lacked this key
                cells += [None] * (len(lines) - len(cells))
            cells.append(value)
        lines.append(line)
    # Convert one column at a time, and drop its Python objects, to need less memory.
    contents = Contents(
        names=[], columns=[], notes=[], lines=lambda rows: [lines[row] for row in rows]
    )
    for key in [*columns]:
        cells = columns.pop(key)
        name = tidy(_encodable(key))
        # A cell holds one value, so a key with nested values cannot be a column.
        if any(isinstance(cell, list | dict) for cell in cells):
            contents.notes.append(
                LeftOutNote(f"{name:.60}: lists and objects are no single values: left out", name)
            )
            continue
        contents.add(name, [*map(_cell, cells), *[""] * (len(lines) - len(cells))])
    if not contents.names:
        raise Unclear(Message("has no record with single values", ONE_RECORD_PER_LINE_HINT))
    return contents


def _check_size(rows: int, columns: int, size_bytes: int) -> None:
    """Raise Unclear if the table so far is too large for the memory, or for a file of this size."""
    sizes.check_columns(columns)
    # `check_cells` assumes a smaller size for a cell, so scale the count.
    sizes.check_cells(rows * columns * CELL_BYTES // sizes.CELL_BYTES)
    if rows * columns * CELL_BYTES > (allowed := unpacked_limit(size_bytes)):
        raise Unclear(
            Message(
                f"its {columns:,} different keys need more than {amount(allowed)} of memory, which"
                " is the limit for JSON of its size",
                "save the table as .csv",
            )
        )


def _records(packed: Packed) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield (line number, record) for each record. In a JSON list, the number is the record's
    position, from 1. Raises Unclear, OSError.
    """
    start = packed.start(1 << 12)
    max_length = text_form.MAX_LINE_BYTES
    decoder = json.JSONDecoder(object_pairs_hook=_object, parse_int=_whole_number)
    with packed.opened() as file, io.TextIOWrapper(file, _encoding(start)) as text:
        line = 1
        try:
            if start.decode(text.encoding, "replace").lstrip().startswith("["):
                if len(list_text := text.read(max_length + 1)) > max_length:
                    raise Unclear(
                        Message(
                            f"is a list of more than {amount(max_length)}, the limit",
                            ONE_RECORD_PER_LINE_HINT,
                        )
                    )
                for number, record in enumerate(decoder.decode(list_text), 1):
                    yield number, _checked(record, f"entry {number}")
                return
            for line, written in enumerate(iter(lambda: text.readline(max_length + 1), ""), 1):
                if len(written) > max_length:
                    raise Unclear(
                        f"line {line} has more than {amount(max_length)}, which is the limit"
                    )
                if written.strip():
                    yield line, _checked(decoder.decode(written.rstrip()), f"line {line}")
        except json.JSONDecodeError as error:
            where = f"line {line + error.lineno - 1}"
            raise Unclear(
                Message(f"{where} is no JSON ({error.msg})", ONE_RECORD_PER_LINE_HINT)
            ) from None
        except KeyError as error:  # from `_object`
            raise Unclear(
                Message(f"line {line} has the key {error!s:.60} twice", "rename one")
            ) from None
        except RecursionError:
            raise Unclear(
                Message(f"line {line} has too many levels of lists", ONE_RECORD_PER_LINE_HINT)
            ) from None
        except UnicodeError:
            raise Unclear(
                Message("is not UTF-8, as JSON must be", "save it with this encoding")
            ) from None


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build an object. Raises KeyError for a repeated key, which `json` would silently accept."""
    if len(record := dict(pairs)) < len(pairs):
        raise KeyError(Counter(key for key, _ in pairs).most_common(1)[0][0])
    return record


def _whole_number(digits: str) -> int | str:
    return int(digits) if len(digits) <= LONGEST_NUMBER else digits


def _checked(record: Any, place: str) -> dict[str, Any]:
    if not isinstance(record, dict):
        raise Unclear(
            Message(f"{place} is no object with the names of columns", ONE_RECORD_PER_LINE_HINT)
        )
    return record


def _cell(value: Any) -> float | str:
    """Convert a JSON value. A boolean becomes a `Typed` text, which is not interpreted later."""
    if isinstance(value, bool):
        return Typed(str(value).lower())
    if isinstance(value, str):
        return tidy(_encodable(value))
    return "" if value is None else value


def _encodable(text: str) -> str:
    """Replace lone surrogates, which JSON allows but which cannot be printed."""
    return text if text.isascii() else text.encode(errors="replace").decode()
