"""Ask the founder what some cells mean: a number that may be a code, or a second spelling.

The questions are those that the page asks (`proposals.doubts`), with the flags that answer them.
Until then the cells count as they are written, and the results say so.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy

from gossipd.inputs.columns import number
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.measurements import read_numbers
from gossipd_study.drafts.second_spellings import second_spellings
from gossipd_study.drafts.table_codes import Codes, shared_questions, single_and_shared, table_codes
from learner.data.messages import AS_MISSING, chained, with_flags
from learner.data.tables import suspicions
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.reading import Table
from learner.data.tables.own_codes import by_column
from learner.data.tables.qualifier_doubts import qualifier_doubts
from learner.data.tables.unread_amounts import amount_question, unread_amounts
from learner.job.columns import Column, OwnTable


def with_cell_doubts(
    drafts: Mapping[str, Draft], table: Table, own: OwnTable, *, least: int
) -> dict[str, Draft]:
    """Add the questions to the columns in use. The job quotes no cell of under `least` rows."""
    own_words = by_column(own.values, table.columns, own)
    time_parts = {drafted.column.censored_at for drafted in drafts.values()}
    dated_parts = set()
    for name, drafted in drafts.items():
        if drafted.column.since:
            dated_parts |= {name, drafted.column.since, drafted.column.censored_at}

    single, _ = single_and_shared(_drafted_codes(drafts, table, own))
    asked = dict(drafts)
    for name, drafted in drafts.items():
        cells = table.columns.get(drafted.heading)
        if cells is None:  # a label of a list, or a status that the table does not have
            continue
        column = drafted.column
        codes = single.get(drafted.heading, {})
        if name in dated_parts or column.kind == "date":
            real_days = own_words.get(drafted.heading, {})
            codes = suspicions.date_codes(cells, is_time=name in dated_parts, explained=real_days)
            asked[name] = _with_codes(drafted, codes, are_numbers=False)
        elif name in time_parts or (column.kind == "number" and column.spread):
            values = read_numbers(cells, column)
            asked[name] = _with_codes(drafted, codes, are_numbers=True)
            if amounts := unread_amounts(cells, values):
                question = with_flags(amount_question(drafted.heading, amounts))
                doubted = _with_doubt(asked[name], question)
                stops = (question.prefixed(f"{name}: "),)
                asked[name] = replace(doubted, quotes_cell=True, stops=stops)
            # `levels` omits a rare second number, so check the cells too.
            if not codes and list(column.levels) == [0] and not numpy.nan_to_num(values).any():
                remedy = _as_missing(drafted.heading, "if that means not measured", "0")
                why = chained([Message("0 in every row", remedy), drafted.why])
                asked[name] = replace(drafted, why=why)
        elif column.kind == "category":
            asked[name] = _with_codes(drafted, codes, are_numbers=True)
            if not column.exact:
                settled = {value: value for value in own_words.get(drafted.heading, {})}
                asked[name] = _with_spellings(asked[name], cells, settled)
        # A usual code tells nothing of a patient, but another rare number may be a real one.
        if any(
            rows < least and number(code) not in suspicions.CODES for code, rows in codes.items()
        ):
            asked[name] = replace(asked[name], quotes_cell=True)
    return _with_second_units(asked, table, own)


def _with_second_units(drafts: dict[str, Draft], table: Table, own: OwnTable) -> dict[str, Draft]:
    """Add a stop to each measurement that has rows in another unit."""
    columns = {drafted.heading: drafted.column for drafted in drafts.values()}
    for doubt in qualifier_doubts(table.columns, columns, own):
        for name, drafted in drafts.items():
            if doubt.is_misread and drafted.heading in doubt.qualified:
                drafts[name] = replace(
                    drafted, stops=(*drafted.stops, with_flags(doubt.question()))
                )
    return drafts


def table_questions(drafts: Mapping[str, Draft], table: Table, own: OwnTable) -> list[Message]:
    """Return the questions that concern several columns: about shared codes, and qualifiers."""
    _, shared = single_and_shared(_drafted_codes(drafts, table, own))
    columns = {drafted.heading: drafted.column for drafted in drafts.values()}
    questions = shared_questions(shared)
    questions += [doubt.question() for doubt in qualifier_doubts(table.columns, columns, own)]
    return [with_flags(question) for question in questions]


def _drafted_codes(drafts: Mapping[str, Draft], table: Table, own: OwnTable) -> Codes:
    """Find the codes without the draft's scales and values, which the codes have shaped."""
    time_parts = {
        drafted.column.censored_at for drafted in drafts.values() if not drafted.column.since
    }
    columns = {}
    for name, drafted in drafts.items():
        column = drafted.column
        if column.spread and not column.since:
            kind = "number" if name in time_parts else column.kind
            columns[drafted.heading] = Column(kind, column.unit, spread=0.0)
    return table_codes(table.columns, columns, own)


def _with_codes(drafted: Draft, codes: Mapping[str, int], *, are_numbers: bool) -> Draft:
    if not codes:
        return drafted
    remedies = [_as_missing(drafted.heading, "if so", ",".join(codes))]
    if are_numbers:
        argument = shell.quote(f"{drafted.heading}:{list(codes)[-1]}=NUMBER")
        remedies.append(
            Remedy(f"if it is real or stands for another number, give --recode {argument}", page="")
        )
    else:
        flags = []
        for day in codes:
            flags += ["--recode", f"{drafted.heading}:{day}={day}"]
        remedies.append(Remedy(f"if it is real, give {shell.join(flags)}", page=""))
    return _with_doubt(drafted, Message(suspicions.about_codes(codes), *remedies))


def _as_missing(heading: str, condition: str, codes: str) -> Remedy:
    return Remedy(
        f"{condition}, give --missing {shell.quote(f'{heading}={codes}')}",
        page=f"{condition}, {AS_MISSING}",
        field="missing",
    )


def _with_spellings(drafted: Draft, cells: Cells, settled: Mapping[str, str]) -> Draft:
    spellings = second_spellings(cells, settled, has_job=False)
    if not spellings:
        return drafted
    pairs = " and ".join(f"“{text}” may mean “{main}”" for text, main in spellings.items())
    flags = []
    for text, main in spellings.items():
        flags += ["--recode", f"{drafted.heading}:{text}={main}"]
    remedy = Remedy(f"if so, give {shell.join(flags)}", page="")
    return replace(_with_doubt(drafted, Message(pairs, remedy)), quotes_cell=True)


def _with_doubt(drafted: Draft, doubt: Message) -> Draft:
    return replace(drafted, why=chained([doubt, drafted.why]), is_warning=True, doubts_cells=True)
