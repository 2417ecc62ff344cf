"""Writes the CSV file of `gossipctl predict --output`, of any length.

Nothing is written to it before all records are answered. Until then the answers are in files
without a name, of which nothing is left even if gossipctl is killed.
"""

from __future__ import annotations

import codecs
import csv
import io
import re
import shutil
import tempfile
from collections.abc import Iterable, Sequence
from itertools import repeat
from pathlib import Path
from typing import IO, Any

from cli.printable import printable
from cli.whole_files import written
from gossipd.inputs.columns import NUMBER
from gossipd.system.files import check_writable
from gossipd.tasks import task_named
from learner.protocol.answers import Answered

FORMULAS = ("=", "+", "-", "@", "\t", "\r")
# What a terminal obeys, apart from tabs and line ends; what reverses the direction of text; and the
# bytes of file names that are no UTF-8.
CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202d\u202e\ud800-\udfff]|\r(?!\n)")
DIGITS = 6  # of a class's probability


def unnamed_file(path: Path) -> IO[bytes]:
    """Open a temporary file on the disk of `path`, unless that is a pipe or device.

    /tmp may be memory, and is not where the owner keeps patients' data. Raises OSError."""
    if path.exists() and not path.is_file():
        return tempfile.TemporaryFile()
    folder = path.resolve().parent
    try:
        check_writable(folder)
        return tempfile.TemporaryFile(dir=folder)
    except OSError as error:  # it names a file that the owner does not know
        raise OSError(f"{folder}: {error.strerror}; choose another folder") from None


def write_csv(reply: dict[str, Any], path: Path, lines: Iterable[bytes] = ()) -> None:
    """Write one line for each record, with all probabilities or numbers.

    If `reply` has only the first rows, `lines` have all (`Answered.line`). Raises OSError,
    ValueError."""
    rows = reply["rows"]
    portions = map(Answered.of_line, lines) if "count" in reply else [Answered.of_rows(rows)]
    is_class = task_named(reply["target"]).has_classes
    truth = next((row["right"] for row in rows if row["right"]), reply.get("first_right"))
    is_ascii = True
    count = 0
    with unnamed_file(path) as whole:
        for portion in portions:
            head, columns = zip(*_columns(portion, truth, is_class=is_class), strict=True)
            writer = csv.writer(text := io.StringIO(newline=""), lineterminator="\n")
            if not count:
                writer.writerow(map(as_text, head))
            writer.writerows(zip(*columns, strict=True))
            whole.write(encoded := text.getvalue().encode())
            is_ascii = is_ascii and encoded.isascii()
            count = count + len(portion.record)
        if count != reply.get("count", count):
            raise ValueError(f"{count} of {reply['count']} have arrived; try again")
        whole.seek(0)
        with written(path) as file:
            # Without a byte order mark, Excel takes the letters of UTF-8 for others.
            file.write(b"" if is_ascii else codecs.BOM_UTF8)
            shutil.copyfileobj(whole, file)


def _columns(some: Answered, truth: Any, *, is_class: bool) -> list[tuple[str, Iterable[Any]]]:
    """Return each column's name and cells. `truth` is any record's right answer, or None."""
    texts: list[tuple[str, Any]] = [("record", some.record), *some.kept.items()]
    if is_class:
        texts.append(("answer", some.answer))
    columns = [(name, _as_texts(cells)) for name, cells in texts]
    for name, values in some.values.items():
        rounded = map(round, values, repeat(DIGITS))
        columns.append((f"probability of {name}", rounded) if is_class else (name, values))
    if isinstance(some.answer[0], list):
        columns.append(("labels", _as_texts([", ".join(labels or ()) for labels in some.answer])))
    if isinstance(truth, dict):
        known = [answer if isinstance(answer, dict) else {} for answer in some.right]
        columns += [(f"right {name}", [answer.get(name) for answer in known]) for name in truth]
    elif truth:
        columns.append(("right answer", _as_texts([str(answer or "") for answer in some.right])))
    return columns


def _as_texts(cells: Sequence[str]) -> Iterable[Any]:
    """Apply `as_text` to each cell. Most columns need no change, which one quick check finds."""
    joined = " " + " ".join(cells)
    is_plain = joined.isprintable() and not any(f" {sign}" in joined for sign in FORMULAS)
    return cells if is_plain else map(as_text, cells)


def as_text(cell: str) -> str:
    """Escape a cell that a spreadsheet would compute, or a terminal would obey."""
    plain = CONTROLS.sub(lambda match: printable(match[0]), cell)
    return f"'{plain}" if cell.startswith(FORMULAS) and not NUMBER.fullmatch(cell) else plain
