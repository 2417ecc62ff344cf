"""Ask about numbers that may be dates as Excel counts them, such as 45372 for 21 March 2024.

As a number, a calendar date would become an input and a term of the regression without notice.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace

import numpy

from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, KindQuestion, left_out
from gossipd_study.drafts.measurements import read_numbers
from learner.data.messages import chained
from learner.data.tables import suspicions
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table
from learner.data.tables.losses import has_fractions
from learner.job.columns import SPREADSHEET

# Under a heading that names a date, the years 1905 to 2050 count. Under any other, only 1980 to
# 2035: few amounts, such as incomes or costs, stay in so narrow a range.
NAMED_DAYS = (1827, 55153)
UNNAMED_DAYS = (29221, 49674)
MIN_MEDIAN = 10_000  # 1927; below it, numbers rather count the days since some event
DATE_NAME = re.compile(
    r"\b(dates?|dt|dob|dod|born|birth ?(day|date)|fecha|data|geboren|admitted|discharged)\b"
    r"|datum|(?<!candi)(?<!vali)date\b"
)
LOOKS_LIKE_DATES = "its numbers look like Excel's dates"
DATES_OR_AMOUNTS = KindQuestion(
    f"it is left out, because {LOOKS_LIKE_DATES}. Are they amounts?",
    if_yes="number",
    if_no="left out",
)


def ask_about_serial_dates(
    drafts: dict[str, Draft], table: Table, *, settled: Collection[str]
) -> None:
    """Leave such inputs out with a question, and warn of such an outcome or time.

    The founder has chosen the kinds of the `settled` headings."""
    for name, drafted in drafts.items():
        if drafted.heading in settled or not _has_serial_dates(drafted, table):
            continue
        flag = shell.join(["--date-numbers", f"{drafted.heading}={SPREADSHEET}"])
        remedy = Remedy(f"to use them as dates, give {flag}", page="if so, save them as dates")
        why = Message(LOOKS_LIKE_DATES, remedy)
        if drafted.column.predict:
            drafts[name] = replace(drafted, why=chained([why, drafted.why]), is_warning=True)
        else:
            unused = left_out(why, drafted.heading, fallback_kind="number")
            drafts[name] = replace(unused, question=DATES_OR_AMOUNTS)


def _has_serial_dates(drafted: Draft, table: Table) -> bool:
    column = drafted.column
    if column.kind != "number" or column.unit or column.since:
        return False
    if drafted.heading not in table.columns:
        return False
    values = suspicions.known_sample(read_numbers(table.columns[drafted.heading], column))
    if len(numpy.unique(values)) < suspicions.MEASURED or numpy.median(values) < MIN_MEDIAN:
        return False
    if DATE_NAME.search(meanings.words_of(drafted.heading)):
        first, last = NAMED_DAYS
        return bool(((first <= values) & (values <= last)).mean() >= MOSTLY)
    first, last = UNNAMED_DAYS
    return bool(first <= values.min() and values.max() <= last and not has_fractions(values))
