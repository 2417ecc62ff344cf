"""Detects columns of patient ids by their values alone, when the heading gives no hint.

The rows of one patient agree in the patient's own columns, such as age and sex. So a column may be
an id if its values form many small groups, and each group has a single value in some other column.
Other columns also repeat, and are told apart from ids as follows:
- an age, a dose or another coarse measurement joins the rows of different patients, which disagree;
- an age agrees with its age band, and a weight with the same weight in pounds. But such a column is
  a function of the value, so neighbouring values agree as well. Neighbouring ids are unrelated
  patients;
- a year agrees with that year's prices. It is recognised by its range;
- a centre or a diagnosis has few values, or large groups, or a few values that dominate;
- a patient's income repeats like the id beside it. But it is distributed like a measurement, or
  some patients who have nothing else in common share it.

A heading is no evidence for an id here, but a heading such as "age" or "weight (kg)" is evidence
against. Columns are compared by their *ranks*: the index of each value among the sorted distinct
values, or -1 for an empty cell.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

import numpy

from gossipd.inputs.columns import LIMITS, days, number, plain
from gossipd.inputs.units import unit_in
from learner.data.tables.files.cells import EXACT, Cells, Numbers, Places
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table, missing
from learner.data.tables.groups import MIN_OTHERS, PLACE, RECORD, Repeating

MIN_IDS = 10  # the fewest ids that must repeat; fewer may agree by chance
# The most rows that an id may have, measured by `_size_at_average_row`. Larger groups are centres
# or categories.
MAX_ROWS_OF_ID = 50
# A few values dominate, as in a category, if that measure is above this and twice the mean size.
LARGE_GROUP = 15
# To bound the time, only so many columns and pairs of rows are compared.
COMPARED_COLUMNS = 60
COMPARED_PAIRS = 5000
# This many rows are enough to reject most columns of a long table.
FIRST_ROWS = 5000
# A column counts as constant within an id if the id's rows differ in it less often than this
# fraction of what chance gives. That allows for a birthday between two visits, and for mistakes.
AGREEMENT = 0.1
# Rows with neighbouring ids count as unrelated ("strangers") in a column if they differ about as
# much as two random rows, within this fraction. In a function of the id they hardly differ, and in
# a cycle, such as odd and even, they always do.
STRANGERS = 0.75
# A column is judged only if chance predicts this many differences among the pairs. Then finding
# none has the probability e**-7 = 0.1 %.
MIN_DIFFERENCES = 7
# If a column changes fewer times along the sorted ids, it divides them into a few *blocks*, such as
# the arms of a clinical trial.
MIN_CHANGES = 4
YEARS = (1800, 2100)  # a column within this range has years
# Whole numbers from this size on look like ids. Few measurements are larger, unless they are
# rounded.
MIN_LONG = 10_000
KOLMOGOROV = 1.95  # the Kolmogorov–Smirnov critical value at 0.1 %, times √n
MEASUREMENT = re.compile(
    r"(?<![a-z])(age|weight|height|dose|score|count|time|day|month|year|income|cost|price)s?(?![a-z])"
)
# A word with a digit in it, such as P0042.
CODE = re.compile(r"\S*\d\S*")

Matrix = numpy.ndarray[tuple[int, int], numpy.dtype[numpy.float64]]


@dataclass(frozen=True, slots=True)
class UnnamedId:
    """A column that seems to hold ids."""

    column: Repeating
    agreeing: tuple[str, ...]  # the columns in which rows with the same id agree
    # Whether the evidence is strong: the values look like assigned ids, and many columns agree.
    is_plain: bool


def unnamed_ids(table: Table, names: Iterable[str], known: Iterable[str] = ()) -> list[UnnamedId]:
    """Return which of these columns seem to be ids, the likeliest first.

    `known` are the columns that are ids already."""
    candidates = {}
    for name in names:
        if not _names_something_else(name) and _forms_small_groups(table.columns[name]):
            candidates[name] = _ranks(table.columns[name])
    if not candidates:
        return []

    known = list(known)
    comparison = _Comparison(table, skipped=known)
    every_row = numpy.arange(len(table))
    suspects = [comparison.judge(name, ranks, every_row) for name, ranks in candidates.items()]
    likeliest_first = sorted(
        (suspect for suspect in suspects if suspect is not None),
        key=lambda suspect: (not suspect.is_plain, -suspect.column.ids),
    )

    # A column that is constant within a real id, such as a patient's income, agrees with the same
    # columns as that id. So judge such a column again, on one row of each id.
    accepted: list[UnnamedId] = []
    accepted_ranks = [_ranks(table.columns[name]) for name in known]
    for suspect in likeliest_first:
        name = suspect.column.name
        ranks = candidates[name]
        # Find the accepted ids within which the column is constant. Take the one with the fewest
        # values, which has the lowest maximum rank, and the first row of each of its values.
        enclosing = [other for other in accepted_ranks if _is_constant_within(ranks, other)]
        if enclosing:
            _, rows = numpy.unique(min(enclosing, key=numpy.max), return_index=True)
            rows = rows[ranks[rows] >= 0]
            if len(rows) == suspect.column.ids:  # another number for the same patients
                is_id = _look_assigned(table.columns[name])
            else:
                is_id = comparison.judge(name, ranks, rows) is not None
            if not is_id:
                continue
        accepted.append(suspect)
        accepted_ranks.append(ranks)
    return accepted


class _Comparison:
    """Compares pairs of rows in the first columns of a table."""

    def __init__(self, table: Table, skipped: list[str]) -> None:
        self._table = table
        self._names = [name for name in table.columns if name not in skipped][:COMPARED_COLUMNS]
        columns = [table.columns[name] for name in self._names]
        self._is_number = numpy.array([cells.numbers is not None for cells in columns])
        # The ranks of each compared column, with NaN for an empty cell.
        self._ranks = [_ranks(cells).astype(numpy.float32) for cells in columns]
        for ranks in self._ranks:
            ranks[ranks < 0] = numpy.nan

    def judge(self, name: str, ranks: Places, rows: Places) -> UnnamedId | None:
        """Test whether the column `name`, which has these `ranks`, is an id. Only the given `rows`
        are used. Return the evidence, or None.
        """
        if (pairs := _pairs_of_rows(ranks, rows)) is None:
            return None
        same_id_pairs, neighbour_pairs, random_pairs = pairs

        # The masks below have one entry for each compared column. A column *agrees* with the id if
        # it varies enough to be judged, is nearly constant within an id, and differs between
        # neighbouring ids about as much as between random rows.
        same_id_differences = self._differences(same_id_pairs)
        neighbour_differences = self._differences(neighbour_pairs)
        neighbour_mean = _mean(neighbour_differences)
        random_differences = self._differences(random_pairs)
        random_mean = _mean(random_differences)
        chance_of_differing = _mean(numpy.sign(random_differences))
        expected_differences = chance_of_differing * numpy.isfinite(same_id_differences).sum(axis=1)
        is_judged = (expected_differences >= MIN_DIFFERENCES) & (numpy.array(self._names) != name)
        is_constant = _mean(numpy.sign(same_id_differences)) < AGREEMENT * chance_of_differing
        is_in_blocks = (neighbour_differences > 0).sum(axis=1) < MIN_CHANGES
        are_strangers = ~is_in_blocks & (
            abs(neighbour_mean - random_mean) < STRANGERS * random_mean
        )
        group_sizes = numpy.bincount(ranks[ranks >= 0])
        # One exception: if patients are numbered arm by arm, a column is in blocks. It agrees if
        # nearly all ids have the same number of rows, which is not so for a measurement's values.
        ids_of_commonest_size = numpy.bincount(group_sizes)[2:].max()  # of two or more rows
        is_balanced = ids_of_commonest_size >= MOSTLY * len(group_sizes)
        agrees = is_judged & is_constant & (are_strangers | (is_in_blocks & is_balanced))
        if not agrees.any():
            return None

        # Require one more sign: many columns agree, or the values themselves are like ids.
        cells = self._table.columns[name]
        column = Repeating(name, int(ranks.max()) + 1, int((ranks >= 0).sum()))
        agreeing = tuple(self._names[place] for place in numpy.flatnonzero(agrees))
        agrees_widely = len(agreeing) >= max(2, is_judged.sum() / 2)
        looks_assigned = _look_assigned(cells)
        has_dominant_values = _size_at_average_row(group_sizes) > max(
            LARGE_GROUP, 2 * group_sizes.mean()
        )
        is_like_ids = looks_assigned and column.ids >= MIN_OTHERS and not has_dominant_values
        if not agrees_widely and not is_like_ids:
            return None
        return UnnamedId(column, agreeing, is_plain=agrees_widely and is_like_ids)

    def _differences(self, pairs: numpy.ndarray) -> Matrix:
        """Return how far each pair's ranks are apart, [columns, pairs]. Texts have no order, so
        they give 0 or 1. An empty cell gives NaN.
        """
        first, second = pairs
        distances = abs(numpy.array([ranks[first] - ranks[second] for ranks in self._ranks], float))
        return numpy.where(self._is_number[:, None], distances, numpy.sign(distances))


def _pairs_of_rows(
    ranks: Places, rows: Places
) -> tuple[numpy.ndarray, numpy.ndarray, numpy.ndarray] | None:
    """Make three sets of pairs from `rows`, each [2, pairs]: rows with the same id, rows with
    neighbouring ids, and random pairs. `ranks` are those of the suspected ids. Return None if too
    few ids repeat.
    """
    random = numpy.random.default_rng(0)
    # Sort the rows by id, in random order within an id. Without the shuffle, a sorted table would
    # put the rows of one patient next to each other, and two patients of one age would hardly ever
    # be compared.
    rows = random.permutation(rows[ranks[rows] >= 0])
    # Use only values that repeat. A measurement's rare values may belong to other kinds of
    # patients.
    repeats = numpy.bincount(ranks[rows]) > 1
    if repeats.sum() < MIN_IDS:
        return None
    rows = rows[repeats[ranks[rows]]]
    rows = rows[numpy.argsort(ranks[rows], kind="stable")]
    # Two successive rows now have either the same id or neighbouring ids.
    is_same = ranks[rows[1:]] == ranks[rows[:-1]]
    pairs = numpy.stack([rows[:-1], rows[1:]])
    same_id_pairs = _sample_pairs(pairs[:, is_same])
    neighbour_pairs = _sample_pairs(pairs[:, ~is_same])
    random_pairs = numpy.stack([neighbour_pairs[0], random.permutation(neighbour_pairs[1])])
    return same_id_pairs, neighbour_pairs, random_pairs


def _sample_pairs(pairs: numpy.ndarray) -> numpy.ndarray:
    return pairs[:, :: pairs.shape[1] // COMPARED_PAIRS + 1]


def _mean(differences: Matrix) -> Numbers:
    """Average each row without its NaNs; 0 if it has nothing else."""
    counts = numpy.isfinite(differences).sum(axis=1)
    means: Numbers = numpy.nansum(differences, axis=1) / numpy.maximum(1, counts)
    return means


def _ranks(cells: Cells) -> Places:
    if cells.numbers is not None and (abs(cells.numbers) >= EXACT).any():
        cells = cells.as_texts  # with all digits
    keys: numpy.ndarray
    if cells.numbers is not None:
        keys = cells.numbers
    else:
        # A double argsort gives each distinct text's rank.
        keys = numpy.argsort(numpy.argsort(numpy.array(cells.texts, object)))[cells.places]
    is_filled = ~missing(cells)
    ranks = numpy.full(len(cells), -1)
    ranks[is_filled] = numpy.unique(keys[is_filled], return_inverse=True)[1]
    return ranks


def _names_something_else(heading: str) -> bool:
    """Whether a heading names places or diagnoses (PLACE), or a measurement and no id (RECORD)."""
    if PLACE.search(plain(heading)):
        return True
    is_measurement = unit_in(heading) or MEASUREMENT.search(heading.lower())
    return bool(is_measurement and not RECORD.search(heading))


def _forms_small_groups(cells: Cells) -> bool:
    """Whether each value is in a few rows only, and the values are no dates, years or fractions."""
    if cells.numbers is None:
        # Dates are no ids. A text of digits alone may be an id, even if it could be read as a date.
        if any(days(text) is not None and not text.isdecimal() for text in cells.texts[:MIN_IDS]):
            return False
        amounts = [number(text.lstrip(LIMITS)) for text in cells.texts[:FIRST_ROWS] if text]
        if numpy.mean([amount is not None and amount % 1 > 0 for amount in amounts] or 0) > 1 / 2:
            return False  # measurements, some of them below a limit of detection
    else:
        numbers = cells.numbers[numpy.isfinite(cells.numbers)]
        if not len(numbers) or (numbers != numbers.round()).any():
            return False
        if YEARS[0] <= numbers.min() and numbers.max() <= YEARS[1]:
            return False
    # Test the first rows before all rows, because that is faster and rejects most columns.
    for some in (cells.only(slice(FIRST_ROWS)), cells):
        ranks = _ranks(some)
        sizes = numpy.bincount(ranks[ranks >= 0])
        if _size_at_average_row(sizes) > MAX_ROWS_OF_ID:
            return False
    return bool((sizes > 1).sum() >= MIN_IDS)


def _size_at_average_row(sizes: Places) -> float:
    """Return the mean size of a row's group, averaged over all rows. `sizes` has the rows of each
    group. Large groups count more: sizes [1, 1, 8] give 6.6.
    """
    return float((sizes**2).sum() / max(1, sizes.sum()))


def _is_constant_within(ranks: Places, ids: Places) -> bool:
    """Return whether the column `ranks` has nearly always one value within each of the `ids`."""
    has_both = (ranks >= 0) & (ids >= 0)
    # Encode each pair (id, rank) as one integer. A constant column has as many distinct pairs as
    # there are ids.
    combinations = numpy.unique(ids[has_both] * (ranks.max() + 1) + ranks[has_both])
    return bool(len(combinations) <= (1 + AGREEMENT) * len(numpy.unique(ids[has_both])))


def _look_assigned(cells: Cells) -> bool:
    """Return whether the values look like ids that were assigned: codes with digits, texts of equal
    length, or numbers that are counted up, long, or drawn at random.
    """
    if cells.numbers is None:
        texts = [text for text in cells.texts[:FIRST_ROWS] if text]
        are_codes = numpy.mean([CODE.fullmatch(text) is not None for text in texts]) > 1 / 2
        return bool(are_codes or len(set(map(len, texts))) == 1)
    values = numpy.unique(cells.numbers[numpy.isfinite(cells.numbers)])
    steps = numpy.diff(values)
    # Counted numbers mostly have the smallest step between them, even if each centre starts from
    # another number.
    are_counted = numpy.median(steps) == steps.min()
    are_long = numpy.median(values) >= MIN_LONG and (values % 10 == 0).mean() < 1 / 2
    # Random ids are spread evenly over their range. Test that by Kolmogorov–Smirnov.
    positions = (values - values[0]) / (values[-1] - values[0])
    distance = abs(positions - numpy.linspace(0, 1, len(values))).max()
    return bool(are_counted or are_long or distance * len(values) ** 0.5 < KOLMOGOROV)
