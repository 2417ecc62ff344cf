"""What a report consists of, whether it becomes a page or Markdown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Paragraph:
    """A sentence or more. `is_warning`: the reader must not miss it."""

    text: str
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class Table:
    """Rows of cells; None is not known."""

    head: Sequence[str]
    rows: Sequence[Sequence[str | None]]


@dataclass(frozen=True, slots=True)
class Code:
    """Text for a program, such as a job file."""

    text: str


@dataclass(frozen=True, slots=True)
class Chart:
    """Lines over the rounds: by name the points (round, value). `unit` follows the values, as in
    ' %'; `is_logarithmic`: the axis of the values."""

    title: str
    lines: Mapping[str, Sequence[tuple[float, float]]]
    unit: str = ""
    is_logarithmic: bool = False


@dataclass(frozen=True, slots=True)
class Plot:
    """One share against another, both from 0 to 1, beside the diagonal: by name the points (x, y).
    `axes`: the titles of x and y. `diagonal`: what it stands for. `has_marks`: each point is
    drawn, not only the line."""

    title: str
    axes: tuple[str, str]
    lines: Mapping[str, Sequence[tuple[float, float]]]
    diagonal: str
    has_marks: bool = False


Block = Paragraph | Table | Code | Chart | Plot


@dataclass(frozen=True, slots=True)
class Section:
    """A heading with what stands below it."""

    title: str
    blocks: Sequence[Block]


@dataclass(frozen=True, slots=True)
class Document:
    """A report. `about` is the line below its title."""

    title: str
    about: str
    sections: Sequence[Section]
