"""One column of a drafted job, with what its founder should know, and its line in job.toml."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gossipd.inputs.columns import UNSEEN
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.data.messages import chained, suffixed
from learner.data.tables.files.cells import number_text
from learner.data.tables.losses import column_flag
from learner.job.columns import Column
from learner.schema import toml_value


@dataclass(frozen=True, slots=True)
class KindQuestion:
    """An open question about a column, with the kind that each answer gives it."""

    text: str
    if_yes: str
    if_no: str

    def about(self, heading: str) -> Message:
        """Return the question with the ways to answer it."""
        remedy = Remedy(
            f"If so, give {column_flag(heading, self.if_yes)}; if not,"
            f" {column_flag(heading, self.if_no)}",
            page="Go back to the columns to answer",
        )
        return Message(f"{heading}: {self.text}", remedy)


@dataclass(frozen=True, slots=True)
class Draft:
    """A proposed column of a job."""

    column: Column
    why: Message = NO_MESSAGE
    """Why it is left out, or what else there is to say. It becomes a comment in the job."""
    heading: str = field(default="", compare=False)
    """Its name in the founder's table. That in the job may be shorter."""
    quotes_cell: bool = False
    """Whether `why` quotes a cell. Then it is for the founder alone, and not for the job."""
    is_retyped: bool = False
    """Whether its kind is not what its cells look like, such as postcodes read as a category."""
    is_warning: bool = False
    """Whether the founder must read its `remarks` before submitting the job."""
    giveaway: Message = NO_MESSAGE
    """Why this input seems to give the outcome away, if it does."""
    fallback_kind: str = ""
    """The kind that it gets if it is left out and the table has no other input; '' for none."""
    question: KindQuestion | None = None
    """What only the founder can tell. Until then, the column is read in the cautious way."""
    doubts_cells: bool = False
    """Whether its warning asks what some cells mean. A terminal lists that among the questions."""
    stops: tuple[Message, ...] = ()
    """The questions at which `init` stops: '90+' and a second unit have no cautious reading."""

    @property
    def is_input(self) -> bool:
        """Whether the model reads this column."""
        return not self.column.predict and self.column.kind not in UNSEEN

    @property
    def remarks(self) -> Message:
        """All that the founder reads about this column."""
        if self.giveaway and self.why:
            return chained([suffixed(self.giveaway, "."), self.why])
        return self.giveaway or self.why


def left_out(
    why: Message | str, heading: str = "", *, is_warning: bool = False, fallback_kind: str = ""
) -> Draft:
    """Return the draft of a column that the model does not read."""
    return Draft(
        Column("left out"),
        Message.of(why),
        heading,
        is_warning=is_warning,
        fallback_kind=fallback_kind,
    )


def job_columns(drafts: Mapping[str, Draft]) -> dict[str, Column]:
    """Return the drafts' columns, by their names in the job."""
    return {name: drafted.column for name, drafted in drafts.items()}


def kind_remedy(purpose: str, terminal: str, kind: str) -> Remedy:
    """Return the advice to choose another kind, as in 'to use it, give --column NAME=date'.

    'to use it' is the `purpose`, and the rest is the advice for the `terminal`. The page says
    'to use it, set its kind to “date”' instead, and points to the field "kinds" of its form."""
    return Remedy(
        f"{purpose}, {terminal}", page=f"{purpose}, set its kind to “{kind}”", field="kinds"
    )


def as_toml(drafts: Mapping[str, Draft]) -> str:
    """Write the section [data.columns], with a line for each column."""
    lines = ["[data.columns]"]
    for name, drafted in drafts.items():
        line = f"{toml_value(name)} = {_inline_table(drafted.column)}"
        if comment := _comment(drafted):
            line += f"  # {comment}"
        lines.append(line)
    return "\n".join(lines) + "\n"


def _comment(drafted: Draft) -> str:
    if drafted.quotes_cell:
        return "unclear: see gossipd data check"
    comment = " ".join(str(drafted.remarks).split())
    return f"WARNING: {comment}" if drafted.is_warning else comment


def _inline_table(column: Column) -> str:
    """Write a column's kind, its scale, and the keys that differ from their defaults.

    For example: {kind = "number", unit = "kg", typical = 70, spread = 10}."""
    always_written = ["kind"]
    if column.kind in ("number", "date"):
        always_written += ["typical", "spread"]
    default = Column()
    pairs = []
    for key in Column.__slots__:
        value = getattr(column, key)
        if key in always_written or value != getattr(default, key):
            pairs.append(f"{key} = {_short_value(value)}")
    return "{" + ", ".join(pairs) + "}"


def _short_value(value: object) -> str:
    """Write a TOML value, with 60 for 60.0."""
    if isinstance(value, tuple):
        return f"[{', '.join(map(_short_value, value))}]"
    if isinstance(value, float):
        return number_text(value)
    return toml_value(value)
