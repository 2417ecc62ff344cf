"""Reads the simplest kind of table: a line of names, and then numbers with commas between them.

Jobs with version 1 of the preparation know only this kind, and must keep reading it in the same
way. Nothing is interpreted: `#` begins a comment, and names may be equal, empty or numbers.
"""

from __future__ import annotations

import csv
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy

from learner.data.tables.files.packing import Packed
from learner.data.tables.files.text_form import MAX_BYTES, check_plain_size


@dataclass(frozen=True, slots=True)
class PlainNumbers:
    """A table's numbers, split into inputs and targets."""

    inputs: tuple[str, ...]  # the names of the input columns
    x: Any  # float64 [n, inputs]
    y: Any  # float64 [n, targets]


def read(source: str, targets: Sequence[str]) -> PlainNumbers | None:
    """Read the file `source`; `targets` names the columns to predict. Return None if the file is
    not such a table, is too large, or lacks one of the targets.
    """
    try:
        path = Path(source).expanduser()
        check_plain_size(Packed(path, path.stat().st_size))
        with path.open(encoding="utf-8-sig", newline="") as file:
            lines = iter(lambda: file.readline(MAX_BYTES), "")
            header = [name.strip() for name in next(csv.reader(lines), [])]
            if not targets or not set(targets) < set(header):
                return None
            with warnings.catch_warnings(action="ignore"):  # numpy warns about a file without rows
                table = numpy.loadtxt(lines, delimiter=",", ndmin=2, quotechar='"')
    except (OSError, ValueError, MemoryError, csv.Error):
        return None
    if not len(table) or table.shape[1] != len(header) or not numpy.isfinite(table).all():
        return None
    chosen = [header.index(name) for name in targets]
    inputs = tuple(name for place, name in enumerate(header) if place not in chosen)
    return PlainNumbers(inputs, numpy.delete(table, chosen, axis=1), table[:, chosen])
