"""Questions about a column that only its owner can answer: whether a number stands for a missing
value, and whether two texts mean the same. Left open, both would spoil a study's statistics."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from gossipd.inputs.columns import folded, number
from learner.data.tables.files.cells import Cells, number_text
from learner.data.tables.suspicions import known_sample, missing_codes
from learner.drafts.kinds import unit_of_cells
from learner.drafts.proposals.candidates import shares_in
from learner.drafts.proposals.words import meaning
from learner.job.columns import Column


@dataclass(frozen=True, slots=True)
class Doubt:
    """Whether a `cell` means this `value`, '' for a missing one. It matters in columns of these
    `kinds`."""

    question: str
    cell: str
    value: str
    kinds: tuple[str, ...]


def doubts_about(
    heading: str, cells: Cells, column: Column | None, words: Mapping[str, str | float]
) -> list[Doubt]:
    """`column` is the job's, None before there is one; `words` are the owner's for its values."""
    meant = {folded(value): value for value in (column.values if column else words)}
    meant |= {folded(str(word)): value for value, word in words.items()}
    found = [*_codes(heading, cells, column), *_spellings(cells, meant, has_job=bool(column))]
    # A column that the job leaves out is matched only as a part of its time.
    kind = column and column.kind.replace("left out", "number")
    return [one for one in found if folded(one.cell) not in meant and kind in (None, *one.kinds)]


def _codes(heading: str, cells: Cells, column: Column | None) -> Iterator[Doubt]:
    if (values := cells.numbers) is None:
        unit = unit_of_cells(heading, cells.counts)
        values = cells.converted(lambda text: number(text, unit))
    scale = column if column and column.kind == "number" else Column(spread=0.0)
    for code in missing_codes(known_sample(values), scale):
        text, rows = number_text(code), int((values == code).sum())
        question = f"Does {text} ({rows:,} row{'s' * (rows > 1)}) stand for a missing value?"
        yield Doubt(question, text, "", ("number", "category"))


def _spellings(cells: Cells, meant: Mapping[str, str], *, has_job: bool) -> Iterator[Doubt]:
    """The job's spelling stays, or else the longer one."""
    texts = {folded(text): text for text in shares_in(cells) if number(text) is None}
    kept: list[str] = []
    for key in sorted(texts, key=lambda key: (key not in meant, -len(key), key)):
        text = texts[key]
        if same := next((other for other in kept if _are_alike(text, other)), ""):
            question = f"Does “{text}” mean the same as “{same}”?"
            yield Doubt(question, text, meant.get(folded(same), same), ("category",))
        elif key in meant or not has_job:
            kept.append(text)


def _are_alike(one: str, other: str) -> bool:
    """A word and its translation or initial; not the blood groups A and AB, or stages I and III."""
    short, long = sorted((one, other), key=len)
    is_word = len(long) > 3 and long.isalpha() and long[1:].islower()
    is_initial = is_word and short.casefold() == long[0].casefold()
    return is_initial or (len(long) > 1 and meaning(short) == meaning(long))
