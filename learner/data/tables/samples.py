"""Turns a matched table into the model's inputs and targets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.limits import beyond_memory
from gossipd.messages import Message, Remedy
from learner.data.disk.encoding import CellEncoding
from learner.data.held_out import digests
from learner.data.held_out.records import Records, with_groups
from learner.data.tables import events
from learner.data.tables.encoding import as_rule, write_encoded, write_inputs
from learner.data.tables.files.cells import Mask, Places
from learner.data.tables.files.notation import named
from learner.data.tables.table_fit import MatchedTable
from learner.errors import LearnerError


@dataclass(frozen=True, slots=True)
class Samples:
    """The samples that a table gives."""

    x: Any  # float32 [n, inputs]
    y: Any  # class numbers, int64 [n]; or numbers or labels, float32 [n, k]
    records: Records  # the digests that identify the rows, for the held-out split
    empty: Mapping[str, Places]  # for each input column, the indices of the rows without a value
    rows_without_target: int  # how many rows were left out


def samples(fitted: MatchedTable, encoding: CellEncoding | None = None) -> Samples:
    """Build the samples of the rows that have a target. To save memory, this removes the values
    from `fitted`. For `encoding`, see `inputs`. Raises ValueError if no row is left.
    """
    targets = [name for name, column in fitted.columns.items() if column.predict]
    usable: Mask = numpy.ones(len(fitted.values[targets[0]]), numpy.bool_)
    for name in targets:
        usable &= ~numpy.isnan(fitted.values[name])
    if not usable.any():
        raise ValueError(f"no row has a value for {named(targets)}")
    if dropped_count := int((~usable).sum()):
        some = f"{dropped_count} rows" if dropped_count > 1 else "1 row"
        are = "are" if dropped_count > 1 else "is"
        fitted.note("", f"{some} without {named(targets)} {are} left out")
    rows = slice(None) if not dropped_count else usable
    # `records` and `empty` must come before `_targets` and `inputs`, which remove the values.
    input_values = {name: values for name, values in fitted.values.items() if name not in targets}
    records = records_of(fitted).only(rows)
    empty = {
        name: numpy.flatnonzero(numpy.isnan(values[rows])) for name, values in input_values.items()
    }
    del input_values  # it would keep the columns in memory
    y = _targets(fitted, targets, usable)
    return Samples(inputs(fitted, usable, encoding), y, records, empty, dropped_count)


def records_of(fitted: MatchedTable) -> Records:
    """Return the digests of each row's inputs, targets and group."""
    targets = [name for name, column in fitted.columns.items() if column.predict]
    input_values = {name: values for name, values in fitted.values.items() if name not in targets}
    records = Records(
        digests.of_columns(input_values),
        digests.of_columns({name: fitted.values[name] for name in targets}),
    )
    # In a table with pictures, `keys` has digests of the pixels, which replace those of the inputs.
    # They have no halves for even and odd columns, by which a corrected row could be recognised.
    if fitted.keys is not None:
        records = replace(records, keys=fitted.keys, has_halves=False)
    if fitted.group is not None:
        name, ids, has_id = fitted.group
        records = with_groups(records, ids, has_id, name)
    return records


def inputs(fitted: MatchedTable, usable: Mask, encoding: CellEncoding | None = None) -> Any:
    """Build the model's inputs for the `usable` rows, float32 [n, inputs], and remove their values
    from `fitted`. Raises LearnerError (data).

    `encoding` is the job's base, or None. It reads the columns of pictures, or else those of texts,
    and gives each of them `encoding.width` features as inputs.
    """
    column_rules: rules.Columns = {name: as_rule(column) for name, column in fitted.columns.items()}
    if encoding is not None:
        column_rules = rules.with_features(column_rules, encoding.width)
    width = rules.width(column_rules)
    if lack := beyond_memory(4 * width * int(usable.sum())):
        raise LearnerError(
            "data",
            Message(
                f"{int(usable.sum()):,} rows of {width:,} inputs need {lack}",
                Remedy(
                    "each value of a category and each bucket is an input: give the job fewer, set"
                    ' kind = "left out" for columns with many values, or use fewer rows',
                    page="use fewer rows, or plan a study without the columns that have many"
                    " values",
                ),
            ),
        )
    # Store x in column-major order, because it is filled column by column. Strided writes into a
    # large table take much longer.
    x = numpy.zeros((width, int(usable.sum())), numpy.float32).T
    begin = 0
    are_all_usable = bool(usable.all())
    encoded = []  # the base reads these columns together, so that it encodes each text only once
    by_base = [] if encoding is None else rules.base_columns(column_rules)
    for name in rules.read_columns(column_rules):  # the input columns, in the model's order
        column = fitted.columns[name]
        values = fitted.values.pop(name)
        values = values if are_all_usable else values[usable]
        end = begin + rules.inputs_of(column_rules[name])
        # WRITTEN are the kinds text and picture, whose inputs are computed from the cells' texts.
        texts = fitted.texts.pop(name).only(usable) if column.kind in rules.WRITTEN else None
        write_inputs(x[:, begin:end], column, values, None if name in by_base else texts)
        if texts is not None and name in by_base:
            encoded.append((x[:, begin:end], values, texts))
        begin = end
    if encoding is not None:
        write_encoded(encoded, encoding)
    return x


def _targets(fitted: MatchedTable, names: list[str], usable: Mask) -> Any:
    """Build y: class numbers, standardized numbers, labels of 0 or 1, or (time, event)."""
    if pair := events.time_and_event(fitted.columns):
        time, status = (fitted.values.pop(name)[usable] for name in pair)
        happened = events.happened(fitted.columns[pair[1]], status)
        if not happened.any():
            fitted.note(pair[1], "no row has the event, so this table teaches nothing")
        with numpy.errstate(over="ignore"):  # the task refuses infinite values later
            return numpy.stack([time, happened], 1).astype(numpy.float32)
    columns = [fitted.columns[name] for name in names]
    y = numpy.stack([fitted.values.pop(name)[usable] for name in names], 1)
    for place, column in enumerate(columns):
        if column.kind == "yes/no":
            y[:, place] = y[:, place] > 0
        elif column.never_negative:
            # Scale without centring, so that the target stays non-negative.
            y[:, place] /= column.spread
        elif column.kind == "number":
            y[:, place] = (y[:, place] - column.typical) / column.spread
    is_class = len(names) == 1 and columns[0].kind != "number"
    return y[:, 0].astype(numpy.int64) if is_class else y.astype(numpy.float32)
