"""Draft flags that are ticked or empty. Only the founder knows whether empty means no."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from gossipd.inputs.columns import checkbox_answer, yes_or_no
from gossipd.messages import Message
from gossipd_study.choices import CHECKBOX
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, KindQuestion
from learner.data.tables.checkboxes import as_answers
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import Table

EMPTY_MEANS_NO = KindQuestion(
    "it is ticked or empty, and empty cells are read as unknown. Do they mean no, at all sites?",
    if_yes=CHECKBOX,
    if_no="category",
)


def looks_like_checkbox(cells: Cells) -> bool:
    """Return whether a column has only ticks, such as Y, 1 or x, and empty cells."""
    if cells.numbers is not None and (abs(cells.numbers - 1) > 0).any():
        return False
    ticks = meanings.without_missing(cells.counts)
    are_ticks = all(yes_or_no(checkbox_answer(text)) == 1 for text in ticks)
    return bool(ticks) and are_ticks and "" in cells.written.counts


def with_answers(table: Table, headings: Collection[str]) -> Table:
    """Return the table with yes and no in these checkboxes."""
    answers = {heading: as_answers(table.columns[heading]) for heading in headings}
    return replace(table, columns=table.columns | answers)


def mark_checkboxes(
    drafts: dict[str, Draft], table: Table, *, checkboxes: Collection[str], settled: Collection[str]
) -> None:
    """Mark the founder's `checkboxes`, and ask about others, unless their kind is `settled`.

    Raises Unclear if a checkbox has other cells."""
    for name, drafted in drafts.items():
        heading = drafted.heading
        if heading in checkboxes:
            if drafted.column.kind != "yes/no":
                finding = f"{heading} has other cells than ticks and empty ones"
                raise Unclear(Message(finding, "choose another kind", field="kinds"))
            column = replace(drafted.column, checkbox=True)
            drafts[name] = replace(drafted, column=column, why=Message("an empty cell means no"))
        elif heading in settled or drafted.column.predict:
            continue
        elif looks_like_checkbox(table.columns[heading]):
            drafts[name] = replace(drafted, question=EMPTY_MEANS_NO)
