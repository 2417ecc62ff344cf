"""Identifies records by hashes, and finds the *units*: the sets of records that must not be split
between training and evaluation.

Rules kept here:
- a record is identified by its inputs. Its target, its row number, and columns that the model does
  not see may change;
- a unit has all records with equal inputs, all records of one group (one person), and all groups
  that share a record;
- exception: if the inputs have so few values that different people often have the same ones (age,
  sex, smoker), equal rows are no copies, and get different keys. Otherwise the held-out records
  would only have combinations that the model has never seen, unlike real new records.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import numpy

from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask, Numbers

# Equal rows count as different records if, by chance alone, a record is expected to have this many
# equal records. Below this limit, too few rows are joined by mistake to change a metric.
EQUAL_BY_CHANCE = 0.05
SAMPLED = 20_000  # the number of records from which that is estimated
# Multiplying a key by this gives a random number that depends on both its halves.
ODD = numpy.uint64(0x9E3779B97F4A7C15)
# Equal records link their groups only if at most this many groups have them. More suggests an empty
# form, not one patient under several ids.
MAX_SHARING = 5


@dataclass(frozen=True)
class Records:
    """The hashes of n records, [n] each."""

    keys: Digests  # of the inputs
    targets: Digests | None = None  # of the values to predict
    groups: Digests | None = None  # of the persons' ids
    grouped_by: str = ""  # the column or setting that gives these ids
    names: Digests | None = None  # of the files' names, which stay when a picture is saved anew
    has_halves: bool = True  # whether the keys are from rows of numbers (`digests.of_rows`)

    def __len__(self) -> int:
        return len(self.keys)

    def __add__(self, other: Records) -> Records:
        """Concatenate the records. A record without a group is a group by itself."""
        both = (self, other)
        groups = [part.keys if part.groups is None else part.groups for part in both]
        return replace(
            self,
            keys=numpy.concatenate([self.keys, other.keys]),
            targets=_concatenate_optional(self.targets, other.targets),
            groups=None if self.groups is None else numpy.concatenate(groups),
            names=_concatenate_optional(self.names, other.names),
        )

    def only(self, rows: Any) -> Records:
        """Return the records that a mask, a slice or a list of places selects."""
        return replace(
            self,
            keys=self.keys[rows],
            targets=None if self.targets is None else self.targets[rows],
            groups=None if self.groups is None else self.groups[rows],
            names=None if self.names is None else self.names[rows],
        )

    @cached_property
    def contents(self) -> Digests:
        """A digest of all that is known of each record, except its file's name."""
        combined = self.keys
        for more in (self.targets, self.groups):
            combined = combined if more is None else digests.mixed(combined) + more
        return combined

    def are_equal_by_chance(self) -> bool:
        """Estimate whether different people often have the same inputs by chance.

        A key has two halves, from the even and the odd inputs. The estimate multiplies how often
        distinct keys share each half. True copies of a record do not affect it.
        """
        if not self.has_halves or len(self) < 2:
            return False
        sampled_keys = self.keys
        if len(self) > SAMPLED:
            sampled_keys = sampled_keys[
                sampled_keys * ODD < numpy.uint64(2**64 * SAMPLED // len(self))
            ]
        share = 1.0 if len(self) <= SAMPLED else SAMPLED / len(self)
        if len(different := numpy.unique(sampled_keys)) < 2:
            return True
        first, second = map(_chance_of_equal, digests.halves(different))
        is_one_input = max(first, second) == 1.0
        return is_one_input or len(different) / share * first * second >= EQUAL_BY_CHANCE

    def counted(self, is_test: Mask | None) -> Records:
        """Return the records with distinct keys for equal records, by numbering them. The records
        of a test set are numbered separately.
        """
        alike = self.contents if is_test is None else self.contents + is_test
        return replace(self, keys=digests.numbered(alike), has_halves=False)


@dataclass(frozen=True, slots=True)
class Units:
    """The sets of records that stay together."""

    keys: Digests  # a hash for each unit, which decides whether it is held out
    # The index of each record's unit; None if each record is a unit.
    of_record: Numbers | None = None

    def __len__(self) -> int:
        return len(self.keys)

    def having(self, chosen: Mask) -> Mask:
        """Return the mask of the units that contain a `chosen` record."""
        if self.of_record is None:
            return chosen
        has_chosen = numpy.zeros(len(self), numpy.bool_)
        has_chosen[self.of_record[chosen]] = True
        return has_chosen

    def for_records(self, values: Any) -> Any:
        """Expand one value for each unit to one value for each record."""
        return values if self.of_record is None else values[self.of_record]

    def classes(self, labels: Numbers) -> Numbers:
        """Return the rarest class among each unit's records. So a patient who had the event once
        counts as an event.
        """
        if self.of_record is None:
            return labels
        by_rarity = numpy.argsort(numpy.bincount(labels), kind="stable")
        ranks = numpy.full(len(self), len(by_rarity) - 1)
        numpy.minimum.at(ranks, self.of_record, numpy.argsort(by_rarity)[labels])
        rarest: Numbers = by_rarity[ranks]
        return rarest


def units_of(records: Records) -> Units:
    """Join equal records and the records of each group into units."""
    has_equals = not digests.are_different(records.keys)
    if records.groups is None:
        if not has_equals:
            return Units(records.keys)
        return Units(*numpy.unique(records.keys, return_inverse=True))
    keys, group = numpy.unique(records.groups, return_inverse=True)
    if not has_equals:
        return Units(keys, group)
    first, unit = numpy.unique(_first_linked(records.keys, group, len(keys)), return_inverse=True)
    return Units(keys[first], unit[group])


def with_groups(records: Records, groups: Digests, has_id: Mask, name: str) -> Records:
    """Return the records with these groups. A record without an id is a group by itself."""
    return replace(records, groups=numpy.where(has_id, groups, records.keys), grouped_by=name)


def _first_linked(keys: Digests, group: Numbers, count: int) -> Numbers:
    """Find connected groups, where equal records are the edges. Return for each of `count`
    groups the lowest group number in its component."""
    key = numpy.unique(keys, return_inverse=True)[1]
    key, group = numpy.divmod(digests.different(key * count + group), count)
    sharing = numpy.bincount(key)[key]
    is_link = (sharing > 1) & (sharing <= MAX_SHARING)
    key = numpy.unique(key[is_link], return_inverse=True)[1]
    group = group[is_link]
    first = numpy.arange(count)
    # Label propagation: give each group the lowest label among its linked groups, until nothing
    # changes.
    while True:
        of_key = numpy.full(len(key), count)
        lower = first.copy()
        numpy.minimum.at(of_key, key, first[group])
        numpy.minimum.at(lower, first[group], of_key[key])
        while not numpy.array_equal(lower[lower], lower):
            lower = lower[lower]
        if numpy.array_equal(lower, first):
            return first
        first = lower


def _chance_of_equal(values: Digests) -> float:
    """Return the probability that two of these values, drawn at random, are equal."""
    counts = numpy.unique(values, return_counts=True)[1]
    return float((counts * (counts - 1)).sum()) / (len(values) * (len(values) - 1))


def _concatenate_optional(first: Digests | None, second: Digests | None) -> Digests | None:
    return None if first is None or second is None else numpy.concatenate([first, second])
