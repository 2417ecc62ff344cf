"""Reads and detects *group columns*, which have the id of a patient, a customer or a device.

Ages, postcodes and scores repeat too, so repeated values are not enough. A column counts as a group
column if its name says so ("patient", "customer_id", "MRN"). If its name only suggests some id
("pnr_key"), or if its values look like codes, rows with the same value must also resemble each
other. `unnamed_ids` finds group columns without any such hint.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import numpy

from gossipd.inputs.columns import NONE, is_missing, plain
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests
from learner.data.tables.files.cells import EXACT, Cells, Mask, Numbers
from learner.data.tables.files.reading import Table

_WHO = (
    "pat|patient|patienten|paciente|paziente|subject|subj|participant|proband|person|individual|"
    "respondent|customer|cust|client|kunde|kunden|user|member|account|student|employee|household|"
    "donor|animal|speaker|device|machine|vehicle|case|fall|mrn|eid|pid|usubjid|pseudonym"
)
_ID = "id|ids|identifier|nr|nbr|no|num|number|nummer|code|key|uuid|guid|ref|hash|name"
# WHO and PLACE are matched with a `plain` name: in lower case, and without separators.
# Names that clearly mean a group column.
WHO = re.compile(f"({_ID})?({_WHO})({_ID})?|id|uuid|recordid|medicalrecord({_ID})")
# Places, diagnoses and items have codes that repeat too, but are no groups.
PLACE = re.compile("zip|post|plz|city|town|county|region|district|icd|diag|concept|itemid")
# Names that suggest some id: "pnr_key", "Visit No.", "stayID".
RECORD = re.compile(r"(^|[\W_])(id|ids|nr|no|uuid|key|number|nummer)\.?$|[a-z]I[Dd]$")
# The fewest distinct ids in a column whose name matches WHO. Fewer ids cannot be split, and a
# column "patient" with so few values probably names a kind of person.
MIN_NAMED = 5
MIN_OTHERS = 21  # the fewest distinct ids in any other column
# Two rows with the same id resemble each other in a column if they differ by less than this
# fraction of what two random rows do.
CLOSER = 0.5
# A range of ids is small if it has at most this many numbers for each row. One byte for each
# number then needs no more memory than the rows' hashes.
DENSE = 8
# To bound the time, `_are_alike` compares only so many columns and pairs of rows.
COMPARED_COLUMNS = 30
COMPARED_PAIRS = 5000


@dataclass(frozen=True, slots=True)
class Repeating:
    """A column whose values repeat."""

    name: str
    ids: int  # the number of distinct values
    rows: int  # the number of rows that have a value

    def __str__(self) -> str:
        return f"{self.ids:,} ids in {self.rows:,} rows"


def ids_in(cells: Cells) -> tuple[Digests, Mask]:
    """Return a hash of each row's id, and the mask of the rows that have an id."""
    if (numbers := cells.numbers) is None:
        ids, has_id = digests.of_ids(cells.texts)
        return ids[cells.places], has_id[cells.places]
    ids = digests.of_numbers(numbers)
    has_id = numpy.isfinite(numbers)
    # As floats, 9100000000000003 and …04 would be one id, and so would 7.1 and 7.10. So hash the
    # texts of very long ids, and of longer forms such as 7.10. 007 and 7 stay one id on purpose.
    is_long = has_id & (abs(numbers) >= EXACT)
    is_fraction = numbers > numpy.floor(numbers)
    if is_long.any() or is_fraction.any():
        written = cells.written
        rows = is_long | (is_fraction & _has_longer_form(numbers, written))
        assert written.places is not None
        used, places = numpy.unique(written.places[rows], return_inverse=True)
        ids[rows] = digests.of_texts(written.texts[place] for place in used.tolist())[places]
    return ids, has_id


def _has_longer_form(numbers: Numbers, written: Cells) -> Mask:
    """Return the mask of the rows whose number is written with fewer digits in another row."""
    lengths = written.converted(len)
    different, places = numpy.unique(numbers, return_inverse=True)
    shortest = numpy.full(len(different), numpy.inf)
    numpy.minimum.at(shortest, places, lengths)
    is_longer: Mask = lengths > shortest[places]
    return is_longer


def are_enough(rows: Mask, group: tuple[Digests, Mask] | None, least: int) -> bool:
    """Whether these rows belong to at least `least` groups. `group` is the result of `ids_in`. A
    row without an id is a group of its own."""
    if group is None:
        return int(rows.sum()) >= least
    ids, has_id = group
    ids_needed = least - int((rows & ~has_id).sum())
    known = ids[rows & has_id]
    # To save time, count the ids of the first rows before all. They are usually enough.
    return any(len(numpy.unique(some)) >= ids_needed for some in (known[: 100 * least], known))


def repeating(table: Table, names: Iterable[str], *, by_name: bool = False) -> list[Repeating]:
    """Return the group columns among `names`, the likeliest first. If `by_name` is true, consider
    only names that match WHO, which is fast.
    """
    ranked = []
    for name in names:
        cells = table.columns[name]
        is_named = WHO.fullmatch(plain(name)) is not None
        if not is_named and (by_name or not _may_be_id(name, cells)):
            continue
        if cells.numbers is not None and (cells.numbers > numpy.floor(cells.numbers)).any():
            continue  # numbers with fractions are measurements
        candidate = Repeating(name, *_count_ids(cells))
        min_ids = MIN_NAMED if is_named else MIN_OTHERS
        has_repeats = candidate.ids < candidate.rows
        if candidate.ids < min_ids or not has_repeats:
            continue
        if is_named or _are_alike(table, name, *ids_in(cells)):
            # Names that match WHO come first. Among equals, the column with the fewest ids wins,
            # because its groups contain the others: a patient has several stays.
            ranked.append((not is_named, candidate.ids, name, candidate))
    return [candidate for *_, candidate in sorted(ranked)]


def _count_ids(cells: Cells) -> tuple[int, int]:
    """How many ids a column of texts or whole numbers has, and how many rows have one."""
    if (numbers := cells.numbers) is not None:
        low = numpy.fmin.reduce(numbers)
        high = numpy.fmax.reduce(numbers)
        # In a small range, flagging each number that occurs is faster than sorting the hashes.
        # Below EXACT, floats hold all whole numbers.
        if -EXACT < low <= high < min(EXACT, low + DENSE * len(numbers)):
            is_known = ~numpy.isnan(numbers)
            known = numbers if is_known.all() else numbers[is_known]
            is_used = numpy.zeros(int(high - low) + 1, numpy.bool_)
            for begin in range(0, len(known), digests.BLOCK):
                is_used[(known[begin : begin + digests.BLOCK] - low).astype(numpy.int64)] = True
            return int(is_used.sum()), len(known)
    ids, has_id = ids_in(cells)
    return len(digests.different(ids[has_id])), int(has_id.sum())


def _may_be_id(name: str, cells: Cells) -> bool:
    """Whether a column's name suggests some id, or its first texts are codes such as P0042."""
    if PLACE.search(plain(name)):
        return False
    if RECORD.search(name.strip()) or RECORD.search(name.lower()):
        return True
    texts = [text for text in cells.texts[:100] if not is_missing(text) and text.lower() != NONE]
    return bool(texts) and all(re.fullmatch(r"[A-Za-z][\w-]*\d[\w-]*", text) for text in texts)


def _are_alike(table: Table, name: str, ids: Digests, has_id: Mask) -> bool:
    """Whether rows of one id resemble each other in half of the other columns, and at least two."""
    # Sort the rows by id. `pairs` has the positions at which the next row has the same id.
    rows = numpy.flatnonzero(has_id)
    rows = rows[numpy.argsort(ids[rows], kind="stable")]
    pairs = numpy.flatnonzero(ids[rows[1:]] == ids[rows[:-1]])
    pairs = pairs[:: len(pairs) // COMPARED_PAIRS + 1]
    if len(pairs) < MIN_OTHERS:
        return False
    first = rows[pairs]
    second = rows[pairs + 1]
    shuffled = numpy.random.default_rng(0).permutation(second)
    others = [cells for other, cells in table.columns.items() if other != name]
    alike = list(_are_closer(others[:COMPARED_COLUMNS], first, second, shuffled))
    return sum(alike) >= max(2, len(alike) / 2)


def _are_closer(
    columns: Iterable[Cells],
    first: digests.Numbers,
    second: digests.Numbers,
    shuffled: digests.Numbers,
) -> Iterator[bool]:
    """Yield for each column whether the rows `first` are much closer to `second`, which have the
    same ids, than to the random rows `shuffled`. Constant columns are skipped.
    """
    for cells in columns:
        if cells.numbers is not None:
            values = numpy.nan_to_num(cells.numbers[numpy.stack([first, second, shuffled])])
            # The values are halved so that the difference of huge numbers does not overflow.
            near, far = (abs(values[0] / 2 - other / 2).mean() for other in values[1:])
        else:
            assert cells.places is not None
            near, far = (
                (cells.places[first] != cells.places[b]).mean() for b in (second, shuffled)
            )
        if far:
            yield bool(near < CLOSER * far)
