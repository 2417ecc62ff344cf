"""Find a column's doubts: whether a number or date is a code, or two texts mean the same.

Only the owner can answer them. Left open, both would spoil a study's statistics. Values and texts
are compared after `folded`, which ignores case and takes 1.0 for 1.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from gossipd.inputs.columns import folded, number
from gossipd.quantities import counted
from gossipd_study.drafts.measurements import unit_of_cells
from gossipd_study.drafts.second_spellings import second_spellings
from learner.data.tables.files.cells import Cells, number_text
from learner.data.tables.suspicions import MEASURED, date_codes, known_sample, missing_codes
from learner.data.tables.unread_amounts import MAX_ASKED, unread_amounts
from learner.job.columns import Column
from learner.job.own_words import OwnWords, word_pairs


@dataclass(frozen=True, slots=True)
class Doubt:
    """A question to the owner, to be answered with yes or no."""

    question: str
    cell: str  # the text in doubt
    value: str  # what it may mean; '' for a missing value
    kinds: tuple[str, ...]  # the kinds of column for which the answer matters, such as "number"


def doubts_about(
    heading: str,
    cells: Cells,
    column: Column | None,
    own_words: OwnWords,
    codes: Iterable[str] = (),
) -> list[Doubt]:
    """Return the open questions about a column of the owner.

    `column` is the job's, or None before there is a job. `own_words` has the owner's word for each
    value that is matched already. `codes` are those that the whole table suggests."""
    # The texts that need no question, with their values: {"female": "female", "f": "female"}.
    values = column.values if column else own_words.keys()
    settled = {folded(value): value for value in values}
    for value, word in word_pairs(own_words):
        settled[folded(word)] = value

    doubts = list(_missing_code_doubts(heading, cells, column, codes))
    doubts += _date_doubts(cells, is_time=column is not None and column.kind != "date")
    doubts += _spelling_doubts(cells, settled, has_job=column is not None)
    doubts = [doubt for doubt in doubts if folded(doubt.cell) not in settled]
    if column is None:
        return doubts
    # A "left out" column gets here only if a time to an event is computed from it.
    is_time = column.kind == "left out" or column.since
    kinds = {"number", "date"} if is_time else {column.kind}
    return [doubt for doubt in doubts if kinds.intersection(doubt.kinds)]


def _missing_code_doubts(
    heading: str, cells: Cells, column: Column | None, codes: Iterable[str]
) -> Iterator[Doubt]:
    """Ask about numbers, such as 999, that lie apart from the others, and about '90+'."""
    values = cells.numbers
    if values is None:
        values = cells.converted(partial(number, unit=unit_of_cells(heading, cells.counts)))
    known = known_sample(values)
    is_number = column.kind == "number" if column else len(set(known.tolist())) >= MEASURED
    amounts = unread_amounts(cells, values) if is_number else {}
    if column is not None or sum(amounts.values()) < len(known):
        for text, count in list(amounts.items())[:MAX_ASKED]:
            rows = counted(count, "row")
            question = f"Is “{text}” ({rows}) a missing value? If not, enter its number."
            yield Doubt(question, cell=text, value="", kinds=("number",))
    if column is None or column.kind != "number":
        column = Column(spread=0.0)  # there is no scale to compare with
    for code in sorted({*missing_codes(known, column), *map(float, codes)}):
        text = number_text(code)
        count = int((values == code).sum())
        rows = counted(count, "row")
        yield Doubt(
            f"Does {text} ({rows}) stand for a missing value?",
            cell=text,
            value="",
            kinds=("number", "category"),
        )


def _date_doubts(cells: Cells, *, is_time: bool) -> Iterator[Doubt]:
    """Ask about days, such as 1970-01-01, that lie apart from the others."""
    if cells.numbers is None:
        for text, count in date_codes(cells, is_time=is_time).items():
            question = f"Does {text} ({counted(count, 'row')}) stand for a missing date?"
            yield Doubt(question, cell=text, value="", kinds=("date",))


def _spelling_doubts(cells: Cells, settled: Mapping[str, str], *, has_job: bool) -> Iterator[Doubt]:
    """Ask whether a text, such as F, is another spelling of a value, such as female."""
    for text, main in second_spellings(cells, settled, has_job=has_job).items():
        yield Doubt(
            f"Does “{text}” mean the same as “{main}”?",
            cell=text,
            value=settled.get(folded(main), main),
            kinds=("category",),
        )
