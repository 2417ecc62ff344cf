"""Lays out a study's Table 1, from the JSON form of `answer.descriptions.TableOne`.

The table has a column for each of its groups. Every column of the data becomes a row with its name,
and indented rows below it:

    characteristic    all          ill: no     ill: yes    p      test
    ward, n (%)                                            0.20   chi-squared test
      east            100 (40.0)   60 (43.5)   40 (35.7)

`table_lines` lays out the counts of a categorical column.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from gossipd_study.answer.descriptions import (
    FULL_DIGITS,
    ROUNDED_DIGITS,
    SUMMARY_DIGITS,
)
from gossipd_study.answer.effects import event_name, listed
from gossipd_study.report.arms import arm_order
from gossipd_study.report.document import INDENT, Block, Table
from gossipd_study.report.number_formats import (
    ABOUT,
    WITHHELD,
    format_count,
    format_interval,
    format_number,
    format_p,
    withheld_note,
)
from gossipd_study.report.table_lines import NO_FIGURE, OF_ALL, categorical_rows

if TYPE_CHECKING:
    from gossipd.api.descriptions import DescribedColumn, NumberSummary
    from gossipd.api.study import StudyResults

BY_EVENT = ["censored", "event"]  # the groups of a time to an event
OF_MERGED = ", of merged lines"  # ends the stored name of a test
TESTS = {
    "chi-squared test": "the chi-squared test without continuity correction",
    "Fisher's exact test": "Fisher's exact test for sparse 2×2 tables",
}


def table_one(answer: StudyResults) -> list[Block]:
    """Build an answer's Table 1, if it has one."""
    table = answer.get("table_one")
    if not table:
        return []
    columns = table["columns"]
    time = _time_column(answer)
    is_by_event = bool(time) and table["groups"][1:] == BY_EVENT
    has_tests = any(column["test"] for column in columns)
    groups = table["groups"][1:]
    order = arm_order(answer, groups)
    head = ["characteristic", "all", *(f"{table['outcome']}: {groups[at]}" for at in order)]
    if has_tests:
        head += ["p", "test"]
    csv_head = list(head)
    if is_by_event and (event := _event_word(answer)):
        head[head.index(f"{table['outcome']}: event")] = f"{table['outcome']}: {event}"

    rows = [["records", *map(format_count, table["records"])]]
    subjects = {}  # the column's name by the index of its heading row, for the CSV export
    for column in columns:
        name = f"{column['column']} ({column['unit']})" if column["unit"] else column["column"]
        if column["summaries"]:
            heading, *details = _numeric_rows(name, column, table["records"])
        else:
            heading, *details = categorical_rows(name, column, table["records"])
        if has_tests and not (is_by_event and column["column"] == time):
            heading += _test_cells(column, [heading, *details])
        subjects[len(rows)] = name
        rows += [heading, *details]
    for row in rows:
        row[2 : 2 + len(order)] = [row[2 + at] for at in order]
        row.extend([""] * (len(head) - len(row)))  # no test applies to this row

    note = "Percentages and tests are of the records that have a value."
    if any(row[0].endswith(OF_ALL) for row in rows):
        note += (
            " Where a number of missing values is withheld, overall or by group, all percentages of"
            " that characteristic are of all records, and its heading says so."
        )
    if any(row[0].startswith(2 * INDENT) for row in rows):
        note += (
            " Values are merged where their counts by group could reveal a figure based on fewer"
            f" than {answer['least_records']} records. Below a merged line stand those of its"
            " values whose overall count may be shown."
        )
    if any(column["column"] == time for column in columns):
        note += (
            f" The figures of {time} mix censored times with those of events, so they estimate"
            " neither survival nor follow-up."
        )
    if is_by_event and has_tests:
        note += " The tests ignore how long each record was followed."
    coarse = [column["column"] for column in columns if _has_rounded_means(column)]
    if coarse:
        note += (
            f" Means and SDs of {', '.join(coarse)} are rounded ({ABOUT}) at the SD's second digit,"
            " because more digits would tell the number of missing values. A regression's count of"
            " complete records can still tell it."
        )
    rounded = [column["column"] for column in columns if column.get("has_rounded_quartiles")]
    if rounded:
        note += (
            f" Medians and quartiles of {', '.join(rounded)} are rounded ({ABOUT}) to at most"
            f" {ROUNDED_DIGITS} significant digits, because a long number can identify a patient."
        )
    if any(WITHHELD in row for row in rows):
        note += f" {withheld_note(answer['least_records'])}"
    return [Table(head, rows, note, subjects=subjects, csv_head=csv_head)]


def table_one_methods(answer: StudyResults) -> Iterator[str]:
    """Yield the sentences on the quartiles and the tests that Table 1 has, if there is one."""
    table = answer.get("table_one")
    columns = table["columns"] if table else []
    if any(any(column["summaries"]) for column in columns):
        yield "Quartiles are interpolated linearly between ranks (type 7, the default of R)."
    names = {
        column["test"].removesuffix(OF_MERGED) for column in columns if column["p"] is not None
    }
    if tests := [TESTS.get(name, name) for name in sorted(names)]:
        yield f"Table 1 pools the sites, and compares its groups by {listed(tests)}."


def _test_cells(column: DescribedColumn, rows: list[list[str]]) -> list[str]:
    """Return a column's p and the name of its test. `rows` are its figures as they are printed."""
    if column["p"] is None:
        is_withheld = column["test"] or any(WITHHELD in row[2:] for row in rows)
        return [WITHHELD] if is_withheld else []
    digits_of_old_answer = 1 if _has_rounded_means(column) else FULL_DIGITS
    p = format_p(column["p"], column.get("p_digits", digits_of_old_answer))
    return [p, column["test"].replace(OF_MERGED, ", counting merged values as one")]


def _event_word(answer: StudyResults) -> str:
    """Return 'death', or the values that count as the event; '' if the answer does not say."""
    for part in (answer.get("regression_fit"), answer.get("curves")):
        if part and (event := part.get("event")):
            return event_name(event).split("=", 1)[-1]
    return ""


def _time_column(answer: StudyResults) -> str:
    """Return the column with the time to an event, or ''."""
    if curves := answer.get("curves"):
        return curves["time"]
    fit = answer.get("regression_fit")
    return fit.get("time", "") if fit else ""


def _has_rounded_means(column: DescribedColumn) -> bool:
    return any(_is_rounded(summary, column) for summary in filter(None, column["summaries"]))


def _is_rounded(summary: NumberSummary, column: DescribedColumn) -> bool:
    if "decimals" not in summary:  # an answer of 0.3.0
        return None in column["missing"]
    return summary["decimals"] is not None


def _format_mean(summary: NumberSummary, *, is_rounded: bool) -> str:
    """Format 'mean (SD)', without rounding a second time."""
    if summary.get("is_single"):
        return f"{summary['mean']:.10g} ({NO_FIGURE})"
    decimals = summary.get("decimals")  # answers of 0.3.0 do not say
    precision = summary["deviation"]
    if not is_rounded and 10 <= precision < 100:
        precision /= 10  # papers give ages and weights with one decimal
    texts = []
    for value in (summary["mean"], summary["deviation"]):
        if decimals is None:
            texts.append(format_number(value, precision, known_digits=SUMMARY_DIGITS))
        else:
            texts.append(f"{value:.{max(0, decimals)}f}")
    about_sign = ABOUT if is_rounded else ""
    return f"{about_sign}{texts[0]} ({texts[1]})"


def _format_quartiles(median: float, lower: float, upper: float) -> str:
    """Format 'median (lower to upper)'. Whole numbers get no decimals."""
    if all(value % 1 == 0 and abs(value) < 10**SUMMARY_DIGITS for value in (median, lower, upper)):
        return f"{median:.0f} ({lower:.0f} to {upper:.0f})"
    return format_interval(median, lower, upper)


def _numeric_rows(name: str, column: DescribedColumn, sizes: list[int]) -> list[list[str]]:
    """Return the rows of a numeric column: means, medians, and any missing values."""
    means = [f"{name}, mean (SD)"]
    medians = [f"{INDENT}median (quartiles)"]
    for summary, missing, size in zip(column["summaries"], column["missing"], sizes, strict=True):
        if summary is None:
            means.append(NO_FIGURE if missing == size else WITHHELD)
            medians.append(means[-1])
            continue
        means.append(_format_mean(summary, is_rounded=_is_rounded(summary, column)))
        quartiles = (summary["median"], summary["lower_quartile"], summary["upper_quartile"])
        if column.get("has_rounded_quartiles"):
            median, lower, upper = (float(f"{value:.{ROUNDED_DIGITS}g}") for value in quartiles)
            medians.append(f"{ABOUT}{median:.12g} ({lower:.12g} to {upper:.12g})")
        else:
            medians.append(_format_quartiles(*quartiles))
    rows = [means, medians]
    if column["missing"][0] != 0:  # in the group of all records; also if it is withheld (None)
        rows.append([f"{INDENT}missing", *map(format_count, column["missing"])])
    return rows
