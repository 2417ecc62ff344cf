"""Lays out the counts of one categorical column in Table 1.

    grade, n (%)
      1 or 2       116 (40.0)   60 (43.5)   56 (36.8)
        1           23 (7.9)    *           *
        2           93 (32.1)   *           *
      3            174 (60.0)   78 (56.5)   96 (63.2)

Lines with withheld counts are merged into a pool: their sum is printed, and below it what may be
shown of each. Bands of a scale, such as age ranges, are merged only if they are next to each other.
All percentages of a column have the same kind of denominator.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd_study.answer.bands import band_order, line_order
from gossipd_study.report.document import INDENT
from gossipd_study.report.number_formats import format_count

if TYPE_CHECKING:
    from gossipd.api.descriptions import DescribedColumn

NO_FIGURE = "–"  # it does not exist, as the mean of no numbers
OF_ALL = "n (% of all records)"


@dataclass(frozen=True, slots=True)
class _Line:
    """The rows that have any of some values, in each group. None stands for a withheld count."""

    members: tuple[int, ...]  # the values, by their places in the table
    counts: list[int | None]


def categorical_rows(name: str, column: DescribedColumn, sizes: list[int]) -> list[list[str]]:
    """Return a heading, and the counts of each value. `sizes` are those of the groups."""
    entries = column["counts"]
    listed = None if "merged" in column else ()  # older releases have no order of the founder's
    entries = [entries[at] for at in line_order([entry["value"] for entry in entries], listed)]
    values = [entry["value"] for entry in entries]
    labels = [*values, "missing"]
    singles = [_Line((at,), entry["rows"]) for at, entry in enumerate(entries)]
    missing = column["missing"]
    if missing[0] == 0:
        missing = [0] * len(sizes)
    else:
        singles.append(_Line((len(values),), missing))
    is_of_all = None in missing
    totals = sizes
    if not is_of_all:
        totals = [size - (count or 0) for size, count in zip(sizes, missing, strict=True)]

    def row(line: _Line, depth: int) -> list[str]:
        has_share = is_of_all or line.members != (len(values),)
        cells = [
            format_count(count, total if has_share else 0)
            for count, total in zip(line.counts, totals, strict=True)
        ]
        return [depth * INDENT + " or ".join(labels[at] for at in line.members), *cells]

    merged = [
        line
        for line in _merged_lines(column, values, singles, sizes)
        if _is_worth_a_line(line, singles, len(band_order(values, listed)))
    ]
    rows = [[f"{name}, {OF_ALL if is_of_all else 'n (%)'}"] + [""] * len(sizes)]
    for line in _outermost([*merged, *singles]):
        rows.append(row(line, 1))
        inside = [part for part in (*merged, *singles) if set(part.members) < set(line.members)]
        parts = [part for part in _outermost(inside) if part.counts[0] is not None]
        rows += [row(part, 2) for part in parts]
    return rows


def _merged_lines(
    column: DescribedColumn, values: list[str], singles: list[_Line], sizes: list[int]
) -> list[_Line]:
    """Return the sums of the lines that have withheld counts."""
    if "merged" in column:
        lines = []
        for merged in column["merged"]:
            members = [at for at, value in enumerate(values) if value in merged["values"]]
            if merged["has_missing"]:
                members.append(len(values))
            lines.append(_Line(tuple(members), merged["rows"]))
        return lines
    # An answer of 0.4.0 or earlier has one pool. Its sum is each group's size less the other lines.
    pool = tuple(line.members[0] for line in singles if None in line.counts)
    shown = [line.counts for line in singles if None not in line.counts]
    rests = [size - sum(line[at] or 0 for line in shown) for at, size in enumerate(sizes)]
    return [_Line(pool, [*rests])]


def _is_worth_a_line(merged: _Line, singles: list[_Line], band_count: int) -> bool:
    """Whether a sum is of several lines but not of all, and leaves out no band between its own."""
    others = [
        line.members[0]
        for line in singles
        if line.members[0] not in merged.members and line.counts[0] != 0
    ]
    bands = [at for at in merged.members if at < band_count]
    has_gap = bool(bands) and any(bands[0] < at < bands[-1] for at in others)
    return len(merged.members) > 1 and bool(others) and not has_gap


def _outermost(lines: list[_Line]) -> list[_Line]:
    """Return the lines that are part of no other, in the order of their first values."""
    outermost = [
        line for line in lines if not any(set(line.members) < set(other.members) for other in lines)
    ]
    return sorted(outermost, key=lambda line: line.members)
