"""Keep values and figures that rest on few records out of a job.

All members read the job. So each value, share or scale in it must meet the owner's threshold for
small cells. The classes to predict are the exception, because every owner needs them. In a study
with statistics, so are bands that only continue the listed ones (`with_rare_bands`).
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace

import numpy

from gossipd.inputs.columns import MANY_BUCKETS, folded, yes_or_no
from gossipd.messages import Message, Remedy
from gossipd.quantities import counted
from gossipd.system import shell
from gossipd_study.answer.bands import continues_scale, is_further_band
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, left_out
from gossipd_study.drafts.kinds import MAX_INPUT_NUMBERS
from gossipd_study.drafts.measurements import FEW_VALUES, read_numbers
from learner.data.held_out.digests import Digests
from learner.data.messages import chained
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.data.tables.forms import as_codes
from learner.data.tables.groups import are_enough
from learner.job.columns import Column

MAX_LISTED_VALUES = 500  # of a category; the others are hashed into buckets
FEW_BUCKETS = 16  # for a small category with rare values, or with a single one
SEXES = (("female", "male"), ("Female", "Male"), ("FEMALE", "MALE"))


@dataclass(frozen=True, slots=True)
class Threshold:
    """On how many rows a figure must rest; or on how many patients, if the table has their ids."""

    minimum: int
    groups: tuple[Digests, Mask] | None  # each row's id, and whether it has one

    def is_met_by(self, rows: Mask) -> bool:
        """Return whether a figure of these rows may be in the job."""
        return are_enough(rows, self.groups, self.minimum)

    @property
    def too_few(self) -> str:
        """A text such as 'fewer than 10 rows'."""
        return f"fewer than {self.minimum} {'groups' if self.groups else 'rows'}"


def without_rare_values(drafted: Draft, cells: Cells, threshold: Threshold) -> Draft:
    """Remove from a column what too few records have. A category gets its frequent values here."""
    column = drafted.column
    if column.kind in ("number", "date") and column.spread:
        return _protect_numbers(drafted, read_numbers(cells, column), threshold)
    if column.predict:
        return drafted
    if column.kind == "yes/no":
        return _protect_yes_no(drafted, cells, threshold)
    if column.kind == "category":
        return _list_frequent_values(drafted, cells, threshold)
    return drafted


def _protect_numbers(drafted: Draft, values: Numbers, threshold: Threshold) -> Draft:
    """Remove the scale of a nearly empty column, and the list of its numbers if one is rare."""
    column = drafted.column
    if not threshold.is_met_by(numpy.isfinite(values)):
        unscaled = Column(
            column.kind, column.unit, predict=column.predict, missing_words=column.missing_words
        )
        if not column.predict:
            # With spread 0, the model sees only the flag: whether the cell is empty.
            unscaled = replace(unscaled, spread=0.0, flag=True)
        finding = f"{threshold.too_few} have a value"
        why = Message(
            f"{finding}: write typical and spread from general knowledge",
            page=f"{finding}, so the model cannot use it",
        )
        return Draft(unscaled, why)

    frequent = tuple(level for level in column.levels if threshold.is_met_by(values == level))
    if len(frequent) == len(column.levels):
        return drafted
    if len(column.levels) == 2 and len(frequent) == 1:
        # The spread is the distance of the two numbers, and would tell the rare one.
        column = replace(column, typical=frequent[0], spread=1.0, levels=frequent)
    else:
        column = replace(column, levels=())
    return replace(drafted, column=column)


def _protect_yes_no(drafted: Draft, cells: Cells, threshold: Threshold) -> Draft:
    """Round the share of yes to 0 or 1 if one answer is rare; with few answers in all, use 0.5."""
    answers = cells.converted(yes_or_no)  # 1 for yes, -1 for no, otherwise NaN
    if threshold.is_met_by(answers == 1) and threshold.is_met_by(answers == -1):
        return drafted
    share = 0.5
    if threshold.is_met_by(~numpy.isnan(answers)):
        share = float(round(drafted.column.shares["yes"]))
    return Draft(replace(drafted.column, shares={"yes": share}))


def _list_frequent_values(drafted: Draft, cells: Cells, threshold: Threshold) -> Draft:
    """List the frequent values of a category, each in its most frequent spelling."""
    if drafted.column.exact:
        cells = as_codes(cells)  # as written, so that 01 and 1 stay apart
    spellings = meanings.group_spellings(
        meanings.without_missing(cells.counts), exact=drafted.column.exact
    )
    counts = {
        value: sum(cells.counts[text] for text in texts) for value, texts in spellings.items()
    }
    # A limit on memory: each listed value and each bucket takes one number in every row.
    affordable = MAX_INPUT_NUMBERS // len(cells) - MANY_BUCKETS
    limit = max(FEW_VALUES, min(MAX_LISTED_VALUES, affordable))
    frequent = []
    for value, count in Counter(counts).most_common(limit):
        if count < threshold.minimum:
            break
        if threshold.groups is None or threshold.is_met_by(cells.rows_with(spellings[value])):
            frequent.append(value)
    if not frequent:
        return left_out(
            drafted.why or f"each of its texts is in {threshold.too_few}",
            fallback_kind=drafted.fallback_kind,
        )

    listed = sorted(value for value in frequent if value.isprintable())
    shares = {value: round(counts[value] / len(cells), 1) for value in listed}
    unlisted_count = len(counts) - len(listed)
    column = replace(
        drafted.column,
        values=_with_other_sex(listed),
        shares={value: share for value, share in shares.items() if share > 0},
        buckets=_bucket_count(len(counts), unlisted_count),
    )
    unlisted_count = len(counts.keys() - set(column.values))
    if not unlisted_count:
        return replace(drafted, column=column)
    rare = "rare" if len(listed) == len(frequent) else "rare or unprintable"
    text = f"{unlisted_count} {rare} values are not listed"
    note = Message(text, page=f"1 {rare} value is not listed" if unlisted_count == 1 else text)
    return replace(drafted, column=column, why=chained([drafted.why, note]))


def with_rare_bands(drafted: Draft, cells: Cells) -> Draft:
    """List the rare bands, such as 80-89, that continue the listed ones, and ask about other bands.

    Statistics would otherwise call them (other), and could not merge them with a neighbour."""
    column = drafted.column
    if column.kind != "category" or column.predict or not 0 < column.buckets < MANY_BUCKETS:
        return drafted
    counts = meanings.without_missing((as_codes(cells) if column.exact else cells).counts)
    known = {folded(value, exact=column.exact) for value in column.values}
    rare = [
        value
        for value in sorted(meanings.group_spellings(counts, exact=column.exact))
        if folded(value, exact=column.exact) not in known
    ]
    listed = list(column.values)
    while fitting := [v for v in rare if v.isprintable() and continues_scale(listed, v)]:
        listed.append(fitting[0])
        rare.remove(fitting[0])
    added_count = len(listed) - len(column.values)
    lacks_band = any(is_further_band(listed, value) for value in rare)
    if not added_count and not lacks_band:
        return drafted

    remarks = []
    if added_count:
        added = counted(added_count, "rare band")
        remarks.append(Message(f"the list has {added} too, by name only, to complete the scale"))
    if lacks_band:
        flag = shell.quote(f"{drafted.heading}=A,B,C")
        remedy = Remedy(f"If so, list all with --values {flag}", page="If so, list all its values")
        remarks.append(
            Message("are its rare bands to have their own names in the results?", remedy)
        )
    elif rare:
        remarks.append(Message(f"it lacks {counted(len(rare), 'other rare value')}"))
    return replace(
        drafted,
        column=replace(column, values=tuple(sorted(listed))),
        why=chained(remarks),
        is_retyped=False,
        is_warning=drafted.is_warning or lacks_band,
        doubts_cells=drafted.doubts_cells or lacks_band,
    )


def _with_other_sex(listed: list[str]) -> tuple[str, ...]:
    """Add female to a lone male, and the reverse, so that a small founder loses neither.

    This does not depend on whether a record has the other value, and so reveals nothing."""
    for pair in SEXES:
        if len(listed) == 1 and listed[0] in pair:
            return pair
    return tuple(listed)


def _bucket_count(value_count: int, unlisted_count: int) -> int:
    """Choose into how many inputs the values that the job does not list are hashed."""
    if value_count > FEW_VALUES:
        return MANY_BUCKETS
    if unlisted_count or value_count == 1:
        return FEW_BUCKETS
    return 0
