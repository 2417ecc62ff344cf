"""Draft the columns of ids that repeat, such as a patient's in the rows of several visits.

Rules kept here:
- one id names the groups of records. Further ids are left out;
- the founder's choice goes first, then an id whose heading says so, then one by its values;
- an id that only seems likely is a question, and no input until that is answered.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from gossipd.messages import Message
from gossipd_study.choices import GROUP
from gossipd_study.drafts.column_draft import Draft, KindQuestion, kind_remedy, left_out
from learner.data.held_out.digests import Digests
from learner.data.tables.files.cells import Mask
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.groups import ids_in, repeating
from learner.data.tables.losses import column_flag
from learner.data.tables.unnamed_ids import UnnamedId, unnamed_ids
from learner.job.columns import Column

TOGETHER = "the rows of an id are held out together"


def draft_id_columns(
    table: Table, chosen: Mapping[str, str], *, skipped: Collection[str]
) -> dict[str, Draft]:
    """Draft the ids, by heading. `chosen` has the founder's kinds. Raises Unclear."""
    chosen_groups = [heading for heading in table.columns if chosen.get(heading) == GROUP]
    if len(chosen_groups) > 1:
        finding = f"only one column can be the group, but {named(chosen_groups)} are chosen"
        advice = "keep the one that names patients, and leave the others out"
        raise Unclear(Message(finding, advice, field="kinds"))
    drafts = {heading: Draft(Column(GROUP), Message(TOGETHER)) for heading in chosen_groups}

    excluded = {*skipped, *chosen, *table.unclear}
    headings = [heading for heading in table.columns if heading not in excluded]
    for column in repeating(table, headings):  # the likeliest first
        drafts[column.name] = _draft_id(str(column), is_first=not drafts)

    # An id that the founder leaves out still explains why other columns repeat.
    known = [*drafts, *_left_out_ids(table, chosen)]
    inputs = [heading for heading in headings if heading not in drafts]
    unnamed = unnamed_ids(table, inputs, known) if len(inputs) > 1 else []  # the only input stays
    # Among plain ids, the one with the fewest values has the others in it: a patient's stays.
    plain = sorted((ids for ids in unnamed if ids.is_plain), key=lambda ids: ids.column.ids)
    for ids in (*plain, *(ids for ids in unnamed if not ids.is_plain)):
        # The group so far may be the stays of the patients that this column names.
        is_wider = not known and ids.column.ids < unnamed[0].column.ids
        drafts[ids.column.name] = _draft_unnamed_id(
            table, ids, is_first=not drafts, is_wider=is_wider
        )
    return drafts


def patient_ids(
    table: Table, id_columns: Collection[str], chosen: Mapping[str, str]
) -> tuple[Digests, Mask] | None:
    """Return each row's patient id and whether it has one; None if the table has no such column."""
    # An id that the founder leaves out still tells how many patients have a value.
    headings = list(id_columns) or _left_out_ids(table, chosen)
    return ids_in(table.columns[headings[0]]) if headings else None


def _left_out_ids(table: Table, chosen: Mapping[str, str]) -> list[str]:
    unused = [heading for heading in table.columns if chosen.get(heading) == "left out"]
    by_name = [ids.name for ids in repeating(table, unused, by_name=True)]
    return by_name or [ids.column.name for ids in unnamed_ids(table, unused)]


def _draft_id(finding: str, *, is_first: bool) -> Draft:
    if is_first:
        return Draft(Column(GROUP), Message(f"{finding}; {TOGETHER}"))
    return left_out(f"another id: {finding}")


def _draft_unnamed_id(table: Table, ids: UnnamedId, *, is_first: bool, is_wider: bool) -> Draft:
    heading = ids.column.name
    other_kind = "category" if table.columns[heading].numbers is None else "number"
    evidence = f"rows with the same value agree in {named(ids.agreeing, 3)}"
    drafted = _draft_id(f"{ids.column}, and {evidence}", is_first=is_first)
    if ids.is_plain:
        remedy = kind_remedy(
            "if it is none", f"give {column_flag(heading, other_kind)}", other_kind
        )
        return replace(drafted, why=drafted.why.with_remedies(remedy), is_warning=True)
    question = KindQuestion(
        f"{evidence}, so it is read as an id, and is no input. Does it name a patient, or another"
        " unit with several rows?",
        if_yes=GROUP if is_first or is_wider else "left out",
        if_no=other_kind,
    )
    return replace(drafted, question=question)
