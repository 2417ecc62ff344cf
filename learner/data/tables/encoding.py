"""Computes the model's inputs from one converted column, for many rows at once.

A number is standardized, a category is one-hot encoded, and the words of a text are hashed into
buckets. A column can also have a *flag*: one more input, which is 1 where the value is missing.

`gossipd.inputs.columns` states the rules and follows them for a single row; a test compares both
implementations.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.words import buckets_of
from learner.data.disk.encoding import CellEncoding
from learner.data.tables.files.cells import Cells, Mask, Numbers, Places
from learner.job.columns import Column

ROWS_AT_ONCE = 100_000


def write_inputs(x: Any, column: Column, values: Numbers, texts: Cells | None = None) -> None:
    """Write a column's inputs into x, float32 [n, the column's inputs], which must be all zeros.

    `values` is float64 [n], with NaN for a missing value. For a category it has the index of each
    value, or −1 for an unknown one. `texts` has the cells of a column of texts. It is None if a
    base reads the column: this then writes only the flag, and `write_encoded` writes the rest.
    """
    gaps = numpy.flatnonzero(numpy.isnan(values))
    if column.kind == "category":
        _write_category(x, column, values)
    elif texts is not None and column.kind == "text":
        _write_words(x, column, texts)
        x[gaps] = 0.0
    elif column.kind == "yes/no":
        # Yes and no become 1 and −1; or 1 and 0 minus the frequency of yes, if the job has it.
        x[:, 0] = numpy.where(values > 0, *rules.yes_and_no(as_rule(column)))
        x[gaps, 0] = 0.0
    elif column.kind not in rules.WRITTEN:  # a number or a date: neither a text nor a picture
        x[:, 0] = _scaled(column, values)
        x[gaps, 0] = 0.0
    if column.flag:
        x[gaps, -1] = 1.0


def _write_category(x: Any, column: Column, places: Numbers) -> None:
    """One-hot encode `places`, the index of each row's value. Centre each input by subtracting its
    value's frequency, if the job has that in `shares`.
    """
    rows = numpy.flatnonzero(places >= 0)
    x[rows, places[rows].astype(numpy.int64)] = 1.0
    for place, value in enumerate(column.values):
        if share := column.shares.get(value):
            x[:, place] -= share


def _write_words(x: Any, column: Column, cells: Cells) -> None:
    """Write 1 into the bucket of each word."""
    assert cells.places is not None
    buckets_by_text = [list(buckets_of(text, column.buckets)) for text in cells.texts]
    for begin in range(0, len(x), ROWS_AT_ONCE):
        buckets_by_row = [
            buckets_by_text[place] for place in cells.places[begin : begin + ROWS_AT_ONCE].tolist()
        ]
        rows = numpy.repeat(
            numpy.arange(begin, begin + len(buckets_by_row)), [*map(len, buckets_by_row)]
        )
        x[rows, numpy.fromiter(chain.from_iterable(buckets_by_row), numpy.int64)] = 1.0


def write_encoded(columns: Sequence[tuple[Any, Numbers, Cells]], encoding: CellEncoding) -> None:
    """Write the features that a base (`encoding`) computes for texts, or for pictures by their
    paths. Each entry of `columns` is (x, values, texts), as for `write_inputs`. Each distinct text
    is encoded once, in the order of length, so that batches need little padding.
    """
    # For each distinct text, where its inputs go: a column's x, and the rows with that text.
    destinations: dict[str, list[tuple[Any, Places]]] = {}
    for x, values, cells in columns:
        assert cells.places is not None
        # Sort the rows that have a value by their text, and cut them where the text changes.
        rows = numpy.flatnonzero(~numpy.isnan(values))
        rows = rows[numpy.argsort(cells.places[rows], kind="stable")]
        text_indices, begins = numpy.unique(cells.places[rows], return_index=True)
        rows_by_text = numpy.split(rows, begins)[1:]
        for index, text_rows in zip(text_indices.tolist(), rows_by_text, strict=True):
            destinations.setdefault(cells.texts[index].strip(), []).append((x, text_rows))
    texts = sorted(destinations, key=len)
    for text, inputs in zip(texts, encoding.texts(texts), strict=True):
        for x, text_rows in destinations[text]:
            x[text_rows, : len(inputs)] = inputs


def logarithms(values: Numbers, around: float) -> Numbers:
    """Return sign(v) · log(1 + |v| / (KNEE · around)) for a skewed amount. KNEE keeps this about
    linear near 0, so that 0 is no outlier. `around` is the median of the column's positive numbers.
    It is 0 for a column that is not skewed, whose values stay unchanged.
    """
    if not around:
        return values
    with numpy.errstate(over="ignore"):
        return numpy.copysign(numpy.log1p(abs(values) / (rules.KNEE * around)), values)


def _scaled(column: Column, values: Numbers) -> Numbers:
    """Standardize the values or their logarithms, and clip outliers. Without a scale, return 0s."""
    if not column.spread:
        return numpy.zeros(len(values))
    with numpy.errstate(over="ignore"):
        scaled = logarithms(values, column.log_around) - column.typical
        scaled /= column.spread
    return scaled.clip(-rules.LIMIT, rules.LIMIT, out=scaled)


def unusual(column: Column, values: Numbers) -> Mask:
    """Return the mask of the numbers or dates that are more than UNUSUAL spreads from typical."""
    if column.kind not in rules.SCALED:
        return numpy.zeros(len(values), numpy.bool_)
    return abs(_scaled(column, values)) > rules.UNUSUAL


def as_rule(column: Column) -> dict[str, Any]:
    """Convert a column to the dictionary that `gossipd.inputs.columns` takes, and that exported
    models carry.
    """
    fields = {key: getattr(column, key) for key in Column.__slots__}
    return {**fields, "values": list(column.values), "levels": list(column.levels)}
