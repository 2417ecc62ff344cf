"""What a report consists of, whether it becomes a page or Markdown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

INDENT = "  "  # begins a row that belongs to the row above


@dataclass(frozen=True, slots=True)
class Paragraph:
    """A sentence or more. `is_warning`: the reader must not miss it."""

    text: str
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """What a reader sees first. Each of the `figures` is a title, a value and a note."""

    text: str
    figures: Sequence[tuple[str, str, str]]


@dataclass(frozen=True, slots=True)
class Items:
    """A list of statements."""

    texts: Sequence[str]


@dataclass(frozen=True, slots=True)
class Forest:
    """For each row of a table, an estimate with the ends of its interval, or None."""

    spans: Sequence[tuple[float, float, float] | None]
    is_ratio: bool


@dataclass(frozen=True, slots=True)
class Table:
    """Rows of cells; None is not known. A page draws the `forest` plot beside them."""

    head: Sequence[str]
    rows: Sequence[Sequence[str | None]]
    note: str = ""
    forest: Forest | None = None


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


@dataclass(frozen=True, slots=True)
class Survival:
    """Curves over a `time`: by name the points (time, share, low, high), and the numbers `at_risk`
    at the `times` of the axis."""

    title: str
    time: str
    times: Sequence[float]
    lines: Mapping[str, Sequence[tuple[float, float, float, float]]]
    at_risk: Mapping[str, Sequence[str]]
    note: str


@dataclass(frozen=True, slots=True)
class Details:
    """What few readers need. A page folds it away. It stands at the end of its section."""

    title: str
    blocks: Sequence[Block]


Block = Paragraph | Answer | Items | Table | Code | Chart | Plot | Survival | Details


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
