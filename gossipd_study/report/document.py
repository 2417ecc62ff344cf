"""The structure of a report, independent of its output format.

A `Document` has sections, and a section has blocks: paragraphs, tables, charts and so on. All texts
are plain. `page` renders a document as HTML and `markdown` as Markdown, and both do the escaping.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

INDENT = "  "  # begins a row that belongs to the row above


@dataclass(frozen=True, slots=True)
class Paragraph:
    """A sentence or more. `is_warning`: the reader must not miss it."""

    text: str
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """The highlighted box with the main result. Each figure is (title, value, note)."""

    text: str
    figures: Sequence[tuple[str, str, str]]


@dataclass(frozen=True, slots=True)
class Items:
    """A bulleted list."""

    texts: Sequence[str]


@dataclass(frozen=True, slots=True)
class Forest:
    """A forest plot beside the rows of a table."""

    spans: Sequence[tuple[float, float, float] | None]  # (estimate, low, high), or None
    is_ratio: bool  # ratios get a logarithmic axis around 1, other values a linear one around 0


@dataclass(frozen=True, slots=True)
class Table:
    """A table of texts. A cell is None if its value is not known."""

    head: Sequence[str]
    rows: Sequence[Sequence[str | None]]
    note: str = ""  # shown below the table
    forest: Forest | None = None  # drawn only in HTML
    # What the indented rows below a row are about, by that row's index: "age" for "age, mean (SD)".
    subjects: Mapping[int, str] = field(default_factory=dict)
    csv_head: Sequence[str] = ()  # in place of `head`, where programs know an earlier wording


@dataclass(frozen=True, slots=True)
class Code:
    """Text for a program, such as a job file."""

    text: str


@dataclass(frozen=True, slots=True)
class Chart:
    """A line chart over the rounds of training."""

    title: str
    lines: Mapping[str, Sequence[tuple[float, float]]]  # the points (round, value), by name
    unit: str = ""  # follows each value, such as ' %'
    is_logarithmic: bool = False  # of the values' axis


@dataclass(frozen=True, slots=True)
class Plot:
    """A square plot with two equal axes, such as an ROC curve."""

    title: str
    axes: tuple[str, str]  # the titles of x and y
    lines: Mapping[str, Sequence[tuple[float, float]]]  # the points (x, y), by name
    diagonal: str  # what the diagonal stands for, such as "chance"
    has_marks: bool = False  # whether each point is marked on its line
    span: tuple[float, float] = (0.0, 1.0)  # what both axes must include


@dataclass(frozen=True, slots=True)
class Survival:
    """Survival curves with their intervals, above a table of the numbers at risk."""

    title: str
    time: str  # the title of the time axis
    times: Sequence[float]  # its ticks
    lines: Mapping[str, Sequence[tuple[float, float, float, float]]]  # (time, survival, low, high)
    at_risk: Mapping[str, Sequence[str]]  # for each curve, a number at each tick
    note: str
    has_marks: bool = True  # a dot at each point; a step curve has none


@dataclass(frozen=True, slots=True)
class Details:
    """A subsection that few readers need. It ends its section, and HTML shows it folded."""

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
