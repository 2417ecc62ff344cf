"""Detects how a table writes numbers and dates, and rewrites them as 1234.5 and 2024-03-21.

A table may have decimal commas, for example, or the day first. `mark` is the decimal point or
comma. If a text can be read in two ways, this module asks the owner (`Unclear`), and does not
guess.
"""

from __future__ import annotations

import datetime
import functools
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence

from gossipd.inputs.columns import LIMITS, is_missing
from gossipd.messages import Message
from learner.data.messages import OwnSetting
from learner.data.tables.files.cells import Cells

DAY_FIRST = "day first"
MONTH_FIRST = "month first"
# Date formats. Those in which day and month can be confused map to their order, the others to ''.
DATES = {
    "%Y-%m-%d": "", "%Y/%m/%d": "", "%Y.%m.%d": "", "%d %b %Y": "", "%d-%b-%Y": "",
    "%b %d, %Y": "", "%B %d, %Y": "", "%d %B %Y": "", "%d.%m.%Y": DAY_FIRST, "%d/%m/%Y": DAY_FIRST,
    "%d-%m-%Y": DAY_FIRST, "%m/%d/%Y": MONTH_FIRST, "%m-%d-%Y": MONTH_FIRST,
}  # fmt: skip
TIME = re.compile(r"[ T]\d?\d:\d\d.*")
# A number with something short beside it: "€ 1.234,50", "<0,1", "12,5 %", "70 kg". The groups are
# the text before the number, the number itself (its *core*), and the text after it.
FORMATTED = re.compile(r"([^\d.,]{0,4})(\d(?:[\d.,’' ]*\d)?)([^\d]{0,10})")
# A number with decimals, such as 1.5, 1,234.5 or 0,125. Its last mark is group 1 (a point) or group
# 2 (a comma). That is surely the decimal mark, unless THOUSAND matches too.
SURE = re.compile(r"(?:[\d,]*\d(\.)|[\d.]*\d(,))\d+")
# 1.234 may be a thousand, or a fraction with three digits.
THOUSAND = re.compile(r"[1-9]\d{0,2}[.,]\d{3}")
# Thousands that are separated by an ordinary, a figure or a thin space. (`tidy` has replaced
# non-breaking spaces.) A mark before the last digits is then certainly a decimal mark. The groups
# are the text before, the whole part, the mark with the decimals, and the text after.
SPACED_NUMBER = re.compile(
    r"([^\d.,]{0,4})([1-9]\d{0,2}(?:[ \u2007\u2009]\d{3})+)([.,]\d+)?([^\d]{0,10})"
)
OPEN_END = re.compile(rf"[{LIMITS}]|[+–-]$")  # a range with one bound: "< 5 000", "100 000 +"
# For each decimal mark: a number whose thousands are separated by the other mark.
GROUPED = {
    mark: re.compile(rf"[1-9]\d{{0,2}}([{other} ’']\d{{3}})+({re.escape(mark)}\d+)?")
    for mark, other in ((".", ","), (",", "."))
}
# Translates non-breaking spaces, and the full-width forms of ASCII in East Asian texts.
PLAIN: dict[int, str | int] = {0xA0: " ", 0x202F: " ", **{0xFF01 + n: 0x21 + n for n in range(94)}}
MOSTLY = 0.9
FEW = 50  # the number of texts that are tried before a column counts as having no dates
SHOWN_LINES = 5  # the most line numbers in a message


class Unclear(ValueError):
    """The data cannot be read without the owner's help. The argument is a `Message` or a text."""


class LeftOutNote(str):
    """A note that lines of a file, or its `column`, are left out of the table."""

    column: str

    def __new__(cls, text: str, column: str = "") -> LeftOutNote:
        note = super().__new__(cls, text)
        note.column = column
        return note


def tidy(text: str) -> str:
    """Strip a cell, and give one form to characters that look alike, such as accents and spaces."""
    if text.isascii():
        return text.strip()
    return unicodedata.normalize("NFC", text).translate(PLAIN).strip()


def has_spaced_number(text: str) -> bool:
    """Return whether a cell has a number such as 1 234 or 1 234,5."""
    return SPACED_NUMBER.fullmatch(text) is not None


def are_bands(texts: Iterable[str]) -> bool:
    """Return whether a column's distinct texts are ranges such as '< 5 000' and '5 000 - 9 999'.

    They are if at most half are exact numbers. A measurement may have '< 5 000' too, as a limit of
    detection, but most of its texts are exact."""
    with_digits = [text for text in texts if any(map(str.isdecimal, text))]
    exact = [
        text
        for text in with_digits
        if (SPACED_NUMBER.fullmatch(text) or FORMATTED.fullmatch(text))
        and not OPEN_END.search(text)
    ]
    return len(exact) <= len(with_digits) / 2


def as_plain_number(text: str) -> str:
    """Write 1 234,5 as 1234.5. Other texts stay as they are."""
    if (parts := SPACED_NUMBER.fullmatch(text)) is None:
        return text
    before, whole, fraction, after = parts.groups()
    decimals = f".{fraction[1:]}" if fraction else ""
    return f"{before}{''.join(whole.split())}{decimals}{after}"


def decimal_mark_after_spaces(columns: Iterable[Sequence[str]]) -> str:
    """Return the decimal mark that numbers such as 1 234,5 have; '' if they have none, or both
    marks. Only columns of numbers count, so that a remark cannot decide how a file is read.
    """
    marks = set()
    for texts in columns:
        spaced = [parts for text in texts if (parts := SPACED_NUMBER.fullmatch(text))]
        numbers = sum(bool(has_spaced_number(text) or FORMATTED.fullmatch(text)) for text in texts)
        if len(spaced) > 1 and numbers >= MOSTLY * len(texts):
            marks |= {parts[3][0] for parts in spaced if parts[3]}
    return marks.pop() if len(marks) == 1 else ""


def decimal_mark(texts: Iterable[str], separator: str) -> str:
    """Return the decimal mark, '.' or ',', or '' if the texts have none. If the texts do not show
    which it is, use the mark that usually goes with the `separator` of the cells. Raises Unclear if
    that does not decide it.
    """
    marks = Counter[str]()  # for each mark, the texts in which it is certainly the decimal mark
    doubtful = ""  # the first number such as 1.234
    for text in texts:
        core = parts[2] if (parts := FORMATTED.fullmatch(text)) else ""
        if not ("." in core or "," in core) or (mark := SURE.fullmatch(core)) is None:
            continue
        if THOUSAND.fullmatch(core):
            doubtful = doubtful or core
        else:
            marks[mark[1] or mark[2]] += 1
    if marks:
        return marks.most_common(1)[0][0]
    if not doubtful:
        return ""
    # A file with commas between its cells has decimal points. Semicolons suggest decimal commas,
    # but that is trusted only if the doubtful number has a comma.
    usual = {",": ".", ";": ","}.get(separator, "")
    if usual == "." or (usual and usual in doubtful):
        return usual
    whole = re.sub(r"[.,]", "", doubtful)
    raise Unclear(
        Message(
            f"is {doubtful} a fraction or a thousand?",
            OwnSetting(
                'write under [data]: decimal = "." or ","',
                page="choose the decimal mark",
                field="decimal",
            ),
            page=f"your file has numbers such as {doubtful}, which may mean {whole} or have decimal"
            " places",
        )
    )


def has_points_only(texts: Iterable[str]) -> bool:
    """Whether some of the texts have a decimal point for certain, and none has a comma."""
    cores = [parts[2] for text in texts if (parts := FORMATTED.fullmatch(text))]
    if any("," in core for core in cores):
        return False
    return any(SURE.fullmatch(core) and not THOUSAND.fullmatch(core) for core in cores)


def plain_numbers(cells: Cells, mark: str) -> Cells:
    """Rewrite a column's numbers, whose decimal mark is `mark`, in the form 1234.5."""

    def change(text: str) -> str:
        parts = FORMATTED.fullmatch(text)
        if parts is None:
            return text
        before, core, after = parts.groups()
        if core.isdecimal():
            return text
        if GROUPED[mark].fullmatch(core):  # remove the separators of thousands
            core = re.sub(rf"[{'.' if mark == ',' else ','} ’']", "", core)
        if mark == "," and re.fullmatch(r"\d+,\d+", core):
            core = core.replace(",", ".")
        elif mark == "," and "." in core:
            return text  # a point in the wrong place: no number
        return f"{before}{core}{after}"

    return cells.with_texts(change)


def plain_dates(cells: Cells, order: str = "") -> Cells:
    """If a column has dates, rewrite them in the form 2024-03-21. `order` is DAY_FIRST,
    MONTH_FIRST, or '' to find it from the cells. Raises Unclear.
    """
    known = [text for text in cells.texts if not is_missing(text)]
    forms = [form for form, its_order in DATES.items() if not order or its_order in ("", order)]
    # Loop over the formats on the outside, because strptime caches only five compiled formats.
    if not any(_date(text, form) for form in forms for text in known[:FEW]):
        return cells
    days_by_form = {
        form: {text: day for text in known if (day := _date(text, form))} for form in forms
    }
    most = max(map(len, days_by_form.values()))
    if most < MOSTLY * len(known):
        return cells
    # Keep the formats that read the most texts. If they disagree about a text, ask the owner.
    fitting = [days for days in days_by_form.values() if len(days) == most]
    for text, day in fitting[0].items():
        others = {days[text] for days in fitting if text in days} - {day}
        if others:
            remedy = OwnSetting(
                f'write under [data]: dates = "{DAY_FIRST}" or "{MONTH_FIRST}"',
                page="choose whether the day or the month comes first",
                field="dates",
            )
            raise Unclear(Message(f"is {text} {day} or {others.pop()}?", remedy))
    return cells.with_texts(lambda text: fitting[0].get(text, text))


@functools.lru_cache(maxsize=256)
def possible_dates(text: str) -> frozenset[str]:
    """The days that a text may mean, as 2024-03-21."""
    return frozenset(day for form in DATES if (day := _date(text, form)))


def _date(text: str, form: str) -> str:
    """Parse a date in the given format, and return it as 2024-03-21; '' if it does not fit."""
    try:
        return datetime.datetime.strptime(TIME.sub("", text), form).date().isoformat()
    except ValueError:
        return ""


def in_lines(lines: Sequence[int], count: int) -> str:
    """Format line numbers, as in 'lines 2, 52, …'. `lines` are the first of `count` lines."""
    listed = ", ".join(map(str, lines))
    if count > len(lines):
        listed += ", …"
    return f"lines {listed}" if count > 1 else f"line {listed}"


def named(texts: Sequence[str], most: int = 5) -> str:
    """List the first of several texts, for a message."""
    more = f" and {len(texts) - most} more" if len(texts) > most else ""
    return ", ".join(" ".join(text[:60].splitlines()) for text in texts[:most]) + more
