"""List the totals that a job can ask of a site, by the records behind them.

The list is made before anything is sent. What is then withheld depends on the other sites too, so
the list has every subset that the run may use. A new total in `statistics.analysis` needs its entry
here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from gossipd.inputs.columns import folded
from gossipd_study.statistics.rows import OTHER, Mask, Rows, Variable
from learner.data.held_out import digests
from learner.job.analysis import Analysis

Codes = NDArray[np.uint16]
Flags = NDArray[np.uint8]

ALL = "all records"
COMPLETE = "the complete records"
# Why a row may be left out of some totals. Release 0.4.0 has stored only the first.
IS_INCOMPLETE = 1
LACKS_FOLLOW_UP = 2
LACKS_ARM = 4
IS_IN_SMALL_ARM = 8
MAX_LEVELS = 64  # of a column; the rarer ones count as one, as they do in Table 1
MAX_QUOTED = 60  # characters of a name in a label


@dataclass(frozen=True, slots=True)
class CodedColumn:
    """A column's cells as short hashes, with 0 where a row adds nothing to its totals."""

    name: str  # in the job
    heading: str  # the same in all jobs
    is_counted: bool
    is_term: bool  # whether a regression uses it, also as its outcome
    codes: Codes
    # The names of a counted column's codes. They are not stored.
    values: Mapping[int, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Subset:
    """Rows over which the columns with these `names` are summed. The owner reads its `label`."""

    label: str
    rows: Mask
    names: frozenset[str] = frozenset()


def quoted(name: str) -> str:
    """Quote a name from a job or a table, so that it cannot pass for gossipd's words."""
    return f"“{' '.join(name.split())[:MAX_QUOTED]}”"


def coded_columns(
    variables: Mapping[str, Variable], headings: Mapping[str, str], analysis: Analysis
) -> list[CodedColumn]:
    """Code each column as it is summed. One with two usual numbers is also counted."""
    terms = set()
    if analysis.settings.regression != "none":
        terms = {*analysis.terms, analysis.outcome, analysis.time, analysis.follow_up}
    columns = []
    for name, variable in variables.items():
        heading = headings.get(name, name).casefold()
        if not variable.levels:
            codes = _shortened(digests.of_numbers(variable.values))
            codes[np.isnan(variable.values) | (variable.values == 0)] = 0
            columns.append(CodedColumn(name, heading, False, name in terms, codes))
        if _is_counted(variable):
            codes = np.zeros(len(variable.values), np.uint16)
            values = {}
            for value, has_value in _rows_by_value(variable):
                spelling = folded(value, exact=variable.column.exact)
                code = int(_shortened(digests.of_texts([spelling]))[0])
                codes[has_value] = code
                values[code] = value
            columns.append(CodedColumn(name, heading, True, name in terms, codes, values))
    return columns


def reasons_to_leave_out(rows: Rows, analysis: Analysis, min_records: int) -> Flags:
    """Return each row's sum of the flags above."""
    flags = np.zeros(len(rows), np.uint8)
    if analysis.settings.regression != "none":
        flags[~rows.have_values(analysis.terms)] |= IS_INCOMPLETE
        if analysis.follow_up:
            flags[~_is_at_risk(rows, analysis)] |= LACKS_FOLLOW_UP
    if name := analysis.settings.compare:
        flags[~rows.have_values([name])] |= LACKS_ARM
        for _, is_in_arm in _rows_by_value(rows.variables[name]):
            if rows.patients_among(is_in_arm) < min_records:
                flags[is_in_arm] |= IS_IN_SMALL_ARM
    return flags


def subsets_of(rows: Rows, analysis: Analysis, left_out: Flags) -> list[Subset]:
    """List the subsets of a job's statistics. `left_out` is from `reasons_to_leave_out`."""
    settings = analysis.settings
    outcomes = frozenset({analysis.outcome, analysis.time, analysis.follow_up} - {""})
    selections = _selections(left_out, settings.compare)
    subsets: dict[tuple[str, bytes], Subset] = {}

    def add(label: str, chosen: Mask, names: frozenset[str], *, by: str) -> None:
        for part, (part_label, part_rows) in enumerate(_divided(label, chosen, rows, by)):
            key = f"{by} {part}" if part else "", part_rows.tobytes()
            subset = subsets.get(key, Subset(part_label, part_rows))
            subsets[key] = Subset(subset.label, part_rows, subset.names | names)

    for label, chosen in selections.items():
        add(label, chosen, frozenset(), by=analysis.outcome)
        if settings.table_one:
            by = settings.compare or analysis.outcome
            add(label, chosen, frozenset(rows.variables), by=by)
        if settings.curves and label != COMPLETE:
            add(label, chosen, outcomes, by=analysis.curves_by)
        if settings.regression != "none" and _is_regressed(chosen, left_out):
            add(label, chosen, outcomes | set(analysis.terms), by=analysis.outcome)
            add(label, chosen, outcomes, by=settings.compare)
    return list(subsets.values())


def _selections(left_out: Flags, compared: str) -> dict[str, Mask]:
    """Return the rows on which a whole table or regression may rest, by their label."""
    reasons = {
        ALL: 0,
        f"the records that have a value of {quoted(compared)}": LACKS_ARM,
        f"the records in large groups of {quoted(compared)}": LACKS_ARM | IS_IN_SMALL_ARM,
        COMPLETE: IS_INCOMPLETE,
        "the complete records that were at risk": IS_INCOMPLETE | LACKS_FOLLOW_UP,
    }
    selections: dict[str, Mask] = {}
    for label, flags in reasons.items():
        chosen = left_out & flags == 0
        if not any(np.array_equal(chosen, other) for other in selections.values()):
            selections[label] = chosen
    return selections


def _is_regressed(chosen: Mask, left_out: Flags) -> bool:
    return not (left_out[chosen] & (IS_INCOMPLETE | LACKS_FOLLOW_UP)).any()


def _divided(label: str, chosen: Mask, rows: Rows, by: str) -> Iterator[tuple[str, Mask]]:
    """Yield the chosen rows, and then those with each value of the column `by`, if it has any."""
    yield label, chosen
    if not by:
        return
    variable = rows.variables[by]
    if variable.column.predict and not _is_counted(variable):
        return
    for value, has_value in _rows_by_value(variable):
        condition = f"with {quoted(by)} = {quoted(value)}"
        if variable.column.events:
            condition = f"{'with' if value == 'event' else 'without'} an event in {quoted(by)}"
        yield f"{label} {condition}", chosen & has_value


def _is_counted(variable: Variable) -> bool:
    return bool(variable.levels) or len(variable.column.levels) in (1, 2)


def _rows_by_value(variable: Variable) -> Iterable[tuple[str, Mask]]:
    variable = variable.as_category()
    indices = variable.level_indices()
    sizes = np.bincount(indices, minlength=len(variable.levels))[: len(variable.levels)]
    is_other = indices < len(variable.levels)
    for index in np.sort(np.argsort(-sizes, kind="stable")[:MAX_LEVELS]):
        if variable.levels[index] != OTHER:
            has_value = indices == index
            is_other &= ~has_value
            yield variable.levels[index], has_value
    if is_other.any():
        yield OTHER, is_other


def _is_at_risk(rows: Rows, analysis: Analysis) -> Mask:
    """Mark the rows with a usable exposure or entry, as `statistics.follow_up` does."""
    values = rows.variables[analysis.follow_up].values
    if analysis.settings.exposure:
        return values > 0
    return values < rows.variables[analysis.time].values


def _shortened(hashes: digests.Digests) -> Codes:
    return (hashes % np.uint64(0xFFFF) + np.uint64(1)).astype(np.uint16)
