"""Keep identifiers and free text out of a draft, unless the founder names them with --column.

Rules kept here:
- an identifier is what a dictionary marks, or what looks like one (`identifiers`). It is not used
  even if the table has no other input;
- the job lists none of its values, also if the founder names it. As a number it then has a rounded
  scale, without which the model could not read it;
- an id that groups a patient's rows stays a group: neither the model nor the job has its values.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from gossipd.inputs.columns import MANY_BUCKETS
from gossipd.messages import NO_MESSAGE, Message
from gossipd_study.drafts.column_draft import Draft, kind_remedy, left_out
from gossipd_study.drafts.identifiers import looks_like_identifier, seems_to_name_people
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table
from learner.data.tables.losses import column_flag

MARKED = "the dictionary marks it as an identifier"
LOOKS_LIKE = "it looks like an identifier, such as a phone, case or insurance number"
FREE_TEXT = Message(
    "free text may name people, and the model can reveal its words",
    kind_remedy("to use it", "give --column NAME=text", "text"),
)


def leave_out_identifiers(
    drafts: dict[str, Draft], table: Table, codebook: Codebook, *, wanted: Collection[str] = ()
) -> None:
    """Leave the identifiers out of `drafts`. Those with `wanted` headings stay, with a warning."""
    for name, drafted in drafts.items():
        heading = drafted.heading
        kind = drafted.column.kind if drafted.is_input else drafted.fallback_kind
        if kind in ("", "picture"):  # the model reads a picture, and not its file's name
            continue
        finding = _why_identifier(heading, table.columns[heading], codebook.get(heading, Entry()))
        if not finding:
            continue
        if heading in wanted:
            drafts[name] = _without_values(drafted, finding)
        elif drafted.is_warning and not drafted.is_input:  # the founder must still read that
            drafts[name] = replace(drafted, fallback_kind="")
        else:
            kind = "category" if kind == "yes/no" else kind
            remedy = kind_remedy("to use it", f"give {column_flag(heading, kind)}", kind)
            drafts[name] = left_out(Message(finding, remedy), heading)


def _why_identifier(heading: str, cells: Cells, entry: Entry) -> str:
    if entry.is_identifier:
        return MARKED
    if entry.is_choice:
        return ""
    return LOOKS_LIKE if looks_like_identifier(heading, cells) else ""


def _without_values(drafted: Draft, finding: str) -> Draft:
    """Return an identifier that the founder has asked for, without a list of its values."""
    column = replace(drafted.column, levels=())
    warning = f"{finding}: the model and the statistics can reveal its values"
    if column.kind == "category":
        column = replace(column, values=(), shares={}, buckets=MANY_BUCKETS)
        warning += ". They are hashed, and none is listed"
    return replace(drafted, column=column, why=Message(warning), is_warning=True)


def without_free_text(
    drafts: Mapping[str, Draft], table: Table, *, wanted: Collection[str], is_study: bool
) -> dict[str, Draft]:
    """Leave out the free text whose heading is not `wanted`, if another input can be used.

    Outside a study, this holds only for text that seems to name people."""
    remaining = dict(drafts)
    for name, drafted in drafts.items():
        if drafted.column.kind != "text" or drafted.heading in wanted:
            continue
        if is_study or seems_to_name_people(table.columns[drafted.heading]):
            remaining[name] = left_out(FREE_TEXT, drafted.heading)
    # Without a spread, the model sees no value.
    has_input = any(drafted.is_input and drafted.column.spread for drafted in remaining.values())
    return remaining if has_input else dict(drafts)


def warning_about_words(names: list[str]) -> Message:
    """Warn that the model can reveal the words of these inputs; empty if there are none."""
    if not names:
        return NO_MESSAGE
    return Message(
        f"the model reads the free text of {named(names)}, and can reveal its words to anybody who"
        " has the model",
        "every site should remove names and other identifiers from it",
    )
