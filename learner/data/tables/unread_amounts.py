"""Finds cells that state an amount but give no usable number, and asks the owner about them.

Examples are '90+ years', '5-10', 'undetectable' and 1e300. They are often the most extreme
patients, so taking them for missing values would bias the results. Only their owner knows which
number they stand for.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import numpy

from gossipd.inputs.columns import LIMITS, days, is_missing
from gossipd.inputs.missing_words import is_missing_word
from gossipd.messages import Message
from gossipd.quantities import counted
from gossipd.system import shell
from learner.data.messages import AS_MISSING, FlagAnswer
from learner.data.tables.files.cells import Cells, Numbers
from learner.data.tables.files.notation import named
from learner.schema import toml_value

MAX_NUMBER = float(numpy.finfo(numpy.float32).max)  # models compute in float32
MAX_WORDS = 5  # a longer cell is a remark
MAX_ASKED = 5  # the most distinct cells of a column in one question
# For a cell with digits. It matches an open end (90+), a range (5-10), or a word of any language
# beside the number. Typing errors such as 1..5 or 7O do not match.
WITH_NUMBER = re.compile(rf"[{LIMITS}]|\d ?\+|\d ?[-–~] ?\d|~ ?\d|[^\W\d_]{{2}}|[^\x00-\u024f]")
# Matches a cell without digits that still states an amount.
WITHOUT_NUMBER = re.compile(
    rf"[{LIMITS}]|\b(below|above|under|over|less|more|older|younger|high|low|traces?|zero|ninety"
    r"|neg|negati[fv][aeo]?|négatif|undetect\w+|(not|non).detect\w+|[lu]?lo[dq]|b[dl][lq]|bql"
    r"|unter|über|hoch|niedrig|spur(en)?|nachweisbar|nachweisgrenze|ind[eé]tectable"
    r"|inf[eé]rie?u?o?re?|sup[eé]rie?u?o?re?|alto|bajo|basso)\b",
    re.IGNORECASE,
)


def unread_amounts(cells: Cells, values: Numbers) -> dict[str, int]:
    """Return the text of each such cell with its number of rows, the most frequent first. `values`
    are the numbers that were read from the cells, with NaN where that failed.
    """
    is_too_large = numpy.isfinite(values) & (abs(values) > MAX_NUMBER)
    amounts = dict(cells.only(is_too_large).counts) if is_too_large.any() else {}
    is_unread = numpy.isnan(values)
    if cells.numbers is None and is_unread.any():
        for text, rows in cells.only(is_unread).counts.items():
            if _may_be_amount(text):
                amounts[text] = rows
    return dict(sorted(amounts.items(), key=lambda pair: (-pair[1], pair[0])))


def _may_be_amount(text: str) -> bool:
    is_remark = len(text.split()) > MAX_WORDS or ":" in text
    if is_missing(text) or is_missing_word(text) or is_remark or days(text) is not None:
        return False
    has_digit = any(map(str.isdecimal, text))
    return (WITH_NUMBER if has_digit else WITHOUT_NUMBER).search(text) is not None


def amount_question(name: str, amounts: Mapping[str, int]) -> Message:
    """Ask an owner what the cells stand for. `amounts` is the result of `unread_amounts`."""
    shown = [f"{text} ({counted(rows, 'row')})" for text, rows in amounts.items()]
    finding = f"{named(shown, MAX_ASKED)} may mean an amount, but cannot be used as a number"
    asked = list(amounts)[:MAX_ASKED]
    column = toml_value(name)
    recoding = shell.join(["--recode", f"{name}:{asked[0]}=NUMBER"])
    as_number = FlagAnswer(
        f'write its number for … under [data.values]: {column} = {{"…" = {toml_value(asked[0])}}}',
        page="answer the question about it with its number, or correct these cells",
        flags=f"to say which, give {recoding}",
    )
    codes = shell.join(["--missing", f"{name}={','.join(asked)}"])
    as_missing = FlagAnswer(
        f"if it means unknown, write under [data.missing]: {column} = {toml_value(asked)}",
        page=f"if it means unknown, {AS_MISSING}",
        field="missing",
        flags=f"if it means unknown, give {codes}",
    )
    return Message(finding, as_number, as_missing)
