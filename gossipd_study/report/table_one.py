"""Lays out "Table 1" of a study, which describes the patients, for the terminal and the report.

The input is the JSON form of `gossipd_study.answer.descriptions.TableOne`. The table has a column
for each *group*: all records, and then each outcome or each arm. Every column of the data becomes a
heading row with indented rows below it:

    characteristic    all          ill: no     ill: yes    p      test
    ward, n (%)                                            0.20   chi-squared test
      east            100 (40.0)   60 (43.5)   40 (35.7)

A count is None if the study withholds it, because it is small or a small one would follow from it.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd_study.answer.descriptions import (
    FULL_DIGITS,
    MAX_EXACT_DIGITS,
    ROUNDED_DIGITS,
    SUMMARY_DIGITS,
)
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

if TYPE_CHECKING:
    from gossipd.api.descriptions import DescribedColumn, NumberSummary
    from gossipd.api.study import StudyResults


@dataclass(frozen=True, slots=True)
class _Line:
    """One value of a categorical column. Both lists have an entry for each group."""

    label: str
    counts: list[int | None]
    totals: list[int]  # the denominators of the percentages; 0 for no percentage


def table_one(answer: StudyResults) -> list[Block]:
    """Build Table 1 from a result of job.results, if that has one."""
    table = answer.get("table_one")
    if not table:
        return []
    columns = [_without_long_quartiles(column) for column in table["columns"]]
    head = ["characteristic", "all"]
    head += [f"{table['outcome']}: {value}" for value in table["groups"][1:]]
    if any(column["test"] for column in columns):
        head += ["p", "test"]

    rows = [["records", *map(format_count, table["records"])]]
    subjects = {}  # the column's name by the index of its heading row, for the CSV export
    for column in columns:
        name = f"{column['column']} ({column['unit']})" if column["unit"] else column["column"]
        if column["summaries"]:
            heading, *details = _numeric_rows(name, column)
        else:
            heading, *details = _categorical_rows(name, column, table["records"])
        if column["test"]:
            digits_of_old_answer = 1 if _has_rounded_means(column) else FULL_DIGITS
            p_digits = column.get("p_digits", digits_of_old_answer)
            heading += [format_p(column["p"], p_digits), column["test"]]
        subjects[len(rows)] = name
        rows += [heading, *details]
    for row in rows:  # pad the rows without a test
        row.extend([""] * (len(head) - len(row)))

    note = "Percentages and tests are of the records that have a value."
    if any(column["counts"] and None in column["missing"] for column in columns):
        note += " Where the number of missing values is withheld, percentages are of all records."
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
    return [Table(head, rows, note, subjects=subjects)]


def _without_long_quartiles(column: DescribedColumn) -> DescribedColumn:
    """Round the long quartiles of an answer that was computed by or beside gossipd 0.3.0."""
    column = deepcopy(column)
    for summary in filter(None, column["summaries"]):
        for key in ("lower_quartile", "median", "upper_quartile"):
            if abs(summary[key]) >= 10**MAX_EXACT_DIGITS:
                summary[key] = float(f"{summary[key]:.{ROUNDED_DIGITS}g}")
                column["has_rounded_quartiles"] = True
    return column


def _has_rounded_means(column: DescribedColumn) -> bool:
    return any(column["summaries"]) and None in column["missing"]


def _format_mean(summary: NumberSummary, *, is_rounded: bool) -> str:
    """Format 'mean (SD)', without rounding a second time."""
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
    mark = ABOUT if is_rounded else ""
    return f"{mark}{texts[0]} ({texts[1]})"


def _numeric_rows(name: str, column: DescribedColumn) -> list[list[str]]:
    """Return the rows of a numeric column: means, medians, and any missing values."""
    means = [f"{name}, mean (SD)"]
    medians = [f"{INDENT}median (quartiles)"]
    for summary in column["summaries"]:
        if summary is None:
            means.append(WITHHELD)
            medians.append(WITHHELD)
            continue
        means.append(_format_mean(summary, is_rounded=_has_rounded_means(column)))
        quartiles = (summary["median"], summary["lower_quartile"], summary["upper_quartile"])
        if column.get("has_rounded_quartiles"):
            median, lower, upper = (float(f"{value:.{ROUNDED_DIGITS}g}") for value in quartiles)
            medians.append(f"{ABOUT}{median:.12g} ({lower:.12g} to {upper:.12g})")
        else:
            medians.append(format_interval(*quartiles))
    rows = [means, medians]
    if column["missing"][0] != 0:  # in the group of all records; also if it is withheld (None)
        rows.append([f"{INDENT}missing", *map(format_count, column["missing"])])
    return rows


def _categorical_rows(
    name: str, column: DescribedColumn, group_sizes: list[int]
) -> list[list[str]]:
    """Return the rows of a categorical column: a heading, and the counts of each value."""
    missing = column["missing"]
    with_value = [size - (count or 0) for size, count in zip(group_sizes, missing, strict=True)]
    lines = [_Line(entry["value"], entry["rows"], with_value) for entry in column["counts"]]
    if missing[0] != 0:
        lines.append(_Line("missing", missing, totals=[0] * len(group_sizes)))
    lines = _combine_withheld(lines, group_sizes, group_sizes if None in missing else with_value)

    rows = [[f"{name}, n (%)"] + [""] * len(group_sizes)]
    for line in lines:
        rows.append([INDENT + line.label, *map(format_count, line.counts, line.totals)])
    return rows


def _combine_withheld(lines: list[_Line], group_sizes: list[int], totals: list[int]) -> list[_Line]:
    """Add one line such as "north or south", with the sum of the lines that have withheld counts.

    That reveals nothing new: it is each group's size minus the lines that are shown. A line is then
    dropped if its count in the group "all" is withheld. `totals` is for the new line."""
    withheld = [line for line in lines if None in line.counts]
    shown = [line for line in lines if None not in line.counts]
    if len(withheld) < 2 or not any(any(line.counts) for line in shown):
        return lines
    remainders: list[int | None] = []
    for group, size in enumerate(group_sizes):
        remainders.append(size - sum(line.counts[group] or 0 for line in shown))
    combined = _Line(" or ".join(line.label for line in withheld), remainders, totals)
    kept = [line for line in lines if line.counts[0] is not None]
    return [*kept, combined]
