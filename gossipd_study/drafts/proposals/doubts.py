"""Questions about a column that only its owner can answer: whether a number stands for a missing
value, and whether two texts mean the same. Left open, both would spoil a study's statistics.

A *value* is what the job calls a category's entry, such as "female". A *word* or *text* is what the
owner's cells have, such as "F". They are compared as `folded` text, which ignores case and takes
1.0 for 1.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from gossipd.inputs.columns import folded, number
from gossipd_study.drafts.measurements import unit_of_cells
from gossipd_study.drafts.proposals.candidates import shares_in
from gossipd_study.drafts.proposals.words import agreement
from learner.data.tables.files.cells import Cells, number_text
from learner.data.tables.suspicions import known_sample, missing_codes
from learner.job.columns import Column


@dataclass(frozen=True, slots=True)
class Doubt:
    """A question to the owner, to be answered with yes or no."""

    question: str
    cell: str  # the text in doubt
    value: str  # what it may mean; '' for a missing value
    kinds: tuple[str, ...]  # the kinds of column for which the answer matters, such as "number"


def doubts_about(
    heading: str, cells: Cells, column: Column | None, own_words: Mapping[str, str | float]
) -> list[Doubt]:
    """Return the open questions about a column of the owner.

    `column` is the job's, or None before there is a job. `own_words` has the owner's word for each
    value that is matched already."""
    # The texts that need no question, with their values: {"female": "female", "f": "female"}.
    values = column.values if column else own_words.keys()
    settled = {folded(value): value for value in values}
    for value, word in own_words.items():
        settled[folded(str(word))] = value

    doubts = list(_missing_code_doubts(heading, cells, column))
    doubts += _spelling_doubts(cells, settled, has_job=column is not None)
    doubts = [doubt for doubt in doubts if folded(doubt.cell) not in settled]
    if column is None:
        return doubts
    # A "left out" column gets here only if a time to an event is computed from it.
    kind = "number" if column.kind == "left out" else column.kind
    return [doubt for doubt in doubts if kind in doubt.kinds]


def _missing_code_doubts(heading: str, cells: Cells, column: Column | None) -> Iterator[Doubt]:
    """Ask about numbers, such as 999, that lie apart from the others."""
    values = cells.numbers
    if values is None:
        values = cells.converted(partial(number, unit=unit_of_cells(heading, cells.counts)))
    if column is None or column.kind != "number":
        column = Column(spread=0.0)  # there is no scale to compare with
    for code in missing_codes(known_sample(values), column):
        text = number_text(code)
        count = int((values == code).sum())
        rows = "1 row" if count == 1 else f"{count:,} rows"
        yield Doubt(
            f"Does {text} ({rows}) stand for a missing value?",
            cell=text,
            value="",
            kinds=("number", "category"),
        )


def _spelling_doubts(cells: Cells, settled: Mapping[str, str], *, has_job: bool) -> Iterator[Doubt]:
    """Ask whether a text, such as F, is another spelling of a value, such as female."""
    # `shares_in` has the different texts as its keys, or none if there are very many.
    texts = {folded(text): text for text in shares_in(cells) if number(text) is None}
    # The first spelling in this order stays: a settled one, or else the longest.
    preferred_first = sorted(texts, key=lambda key: (key not in settled, -len(key), key))
    main_spellings: list[str] = []
    for key in preferred_first:
        text = texts[key]
        alike = [other for other in main_spellings if _may_mean_the_same(text, other)]
        if alike:
            value = settled.get(folded(alike[0]), alike[0])
            yield Doubt(
                f"Does “{text}” mean the same as “{alike[0]}”?",
                cell=text,
                value=value,
                kinds=("category",),
            )
        elif key in settled or not has_job:  # with a job, only its values can be proposed
            main_spellings.append(text)


def _may_mean_the_same(first: str, second: str) -> bool:
    """Detect a word and its translation or initial; but not the blood groups A and AB."""
    short, long = sorted((first, second), key=len)
    is_word = len(long) > 3 and long.isalpha() and long[1:].islower()
    is_initial = is_word and short.casefold() == long[0].casefold()
    is_translation = len(long) > 1 and agreement(short, long, has_initials=True) > 0
    return is_initial or is_translation
