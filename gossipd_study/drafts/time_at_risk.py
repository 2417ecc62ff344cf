"""Recognise counts, and tables whose rows are not all at risk for the same time, or from time 0.

An *exposure* is a row's person-time, population or expected count. An *entry* is the time from
which a row is at risk. A regression that ignores either is wrong, and looks right. So what is
recognised here is never applied: the founder is asked.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

import numpy

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.giveaways import FOLLOW_UP, UNITS
from gossipd_study.drafts.meanings import words_of
from gossipd_study.drafts.measurements import read_numbers
from learner.data.tables.files.cells import Numbers
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table
from learner.data.tables.groups import ids_in
from learner.data.tables.losses import has_fractions

# These patterns are for headings as lower-case words with spaces between them.
COUNT = re.compile(
    r"^(n|no|nr|num) |\b(counts?|number|anzahl|freq|frequency|observed|falls)\b"
    r"|(death|case|event|infection|visit|admission|episode|attack|seizure|relapse|exacerbation"
    r"|recurrence|hospitali[sz]ation|fracture|accident|incident|claim|birth|lesion|failure)s\b"
)
SCORE = re.compile(r"score|scale|index|rating|grade|points|percent|\b(vas|nrs|pct|rate|per)\b")
EXPOSURE = re.compile(
    rf"\b(p|pt|person|patient|catheter|device|ventilator|bed|line|risk|obs\w*) ?{UNITS}\b"
    r"|at ?risk|expos|expected|offset|denominator|popul|inhabitants|holders|insured|einwohner"
    rf"|personenjahre|beobachtung|\b(pys?|pyar|pop)\b|{UNITS} (observed|followed|(on|in) study)"
)
# These name an exposure only beside an outcome that is called a count.
SIZE = re.compile(
    r"\b(time|days|weeks|months|years|hours|duration|service|patients)\b|^(n|t|e|exp|fu|size|total)$"
)
AGE = re.compile(r"\bage|age\b")
ENTRY = re.compile(r"start|entry|enter|begin|trunc|eintritt|debut|^(t|time) ?(0|1|in)$|\bfrom$")
MIN_CHAINED_ROWS = 3  # one or two rows may begin at another's end by chance


def may_be_count(heading: str, values: Numbers) -> bool:
    """Return whether an outcome has whole numbers from 0 up, and is not called a score."""
    return are_counts(values) and not SCORE.search(words_of(heading))


def are_counts(values: Numbers) -> bool:
    """Return whether all known values are whole and not negative."""
    known = values[~numpy.isnan(values)]
    return not has_fractions(known) and not (known < 0).any()


def is_named_count(heading: str) -> bool:
    """Return whether a heading says that its column counts events."""
    return COUNT.search(words_of(heading)) is not None


def exposure_question(
    table: Table, drafts: Mapping[str, Draft], *, is_called_count: bool
) -> Message:
    """Ask about the column that is most like the exposure of a count; empty if none is."""
    likely = []
    possible = []
    for heading, values in _varying_amounts(table, drafts):
        words = words_of(heading)
        if numpy.isin(values[~numpy.isnan(values)], (0, 1)).all():  # exposed or not
            continue
        if EXPOSURE.search(words) or FOLLOW_UP.search(words):
            likely.append(heading)
        elif is_called_count and SIZE.search(words) and not AGE.search(words):
            possible.append(heading)
    if not (headings := likely + possible):
        return NO_MESSAGE
    return Message(
        f"is {headings[0]} each row's time at risk, population or expected count? Then the counts"
        " can be compared only as rates.",
        Remedy(
            f"If so, add --exposure {shell.quote(headings[0])}; if no column is, --exposure none",
            page="Choose that column, or say that there is none",
            field="exposure",
        ),
    )


def entry_question(table: Table, drafts: Mapping[str, Draft], time: str, ends: Numbers) -> Message:
    """Ask about a column that seems to be the start of the `time`; empty if none does."""
    orders = [numpy.arange(len(table))]
    for drafted in drafts.values():
        if drafted.column.kind == "group":
            ids, _ = ids_in(table.columns[drafted.heading])
            orders.append(numpy.lexsort((ends, ids)))
    for heading, starts in _varying_amounts(table, drafts):
        is_late = (starts > 0) & ~numpy.isnan(ends)
        if not is_late.any() or (starts <= ends)[is_late].mean() < MOSTLY:
            continue
        words = words_of(heading)
        # An age at entry is a start only if the time is an age too.
        is_named = AGE.search(words_of(time)) if AGE.search(words) else ENTRY.search(words)
        if is_named or any(_are_chained(starts[order], ends[order]) for order in orders):
            return Message(
                f"is a row at risk only from {heading} to {time}? Counting it from time 0 would"
                " give wrong hazard ratios.",
                Remedy(
                    f"If so, add --entry {shell.quote(heading)} (with --statistics); if all rows"
                    " are at risk from time 0, --entry none",
                    page="In the plan's statistics, choose the start, or say that there is none",
                    field="entry",
                ),
            )
    return NO_MESSAGE


def _are_chained(starts: Numbers, ends: Numbers) -> bool:
    """Return whether most rows that start late do so when the row before them ends."""
    continues = (starts[1:] == ends[:-1]) & (starts[1:] > 0) & (starts[1:] < ends[1:])
    return bool(continues.sum() >= max(MIN_CHAINED_ROWS, (starts > 0).sum() / 2))


def _varying_amounts(table: Table, drafts: Mapping[str, Draft]) -> Iterator[tuple[str, Numbers]]:
    """Yield headings with their numbers. Leaving a column out does not end the need for it."""
    for drafted in drafts.values():
        if drafted.column.predict or drafted.column.kind not in ("number", "left out"):
            continue
        values = read_numbers(table.columns[drafted.heading], drafted.column)
        amounts = values[values >= 0]
        if len(amounts) > len(values) / 2 and numpy.ptp(amounts) > 0:
            yield drafted.heading, values
