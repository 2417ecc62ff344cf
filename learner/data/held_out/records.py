"""Identifies records by their digests, and joins them into units.

Rules kept here:
- a record is identified by its inputs. Its target, its row number, and columns that the model does
  not see may change;
- a unit has all records with equal inputs, all records of one group, and all groups that share a
  record;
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
# A key times this odd factor, modulo 2**64, is a pseudo-random number that depends on both halves.
ODD = numpy.uint64(0x9E3779B97F4A7C15)
# Equal records link their groups only if at most this many groups have them. More suggests an empty
# form, not one patient under several ids.
MAX_SHARING = 5


@dataclass(frozen=True)
class Records:
    """The hashes of n records, [n] each."""

    keys: Digests
    targets: Digests | None = None  # of the values to predict
    groups: Digests | None = None  # of the persons' ids
    grouped_by: str = ""  # the column or setting that gives these ids
    names: Digests | None = None  # of the files' names, which stay when a picture is saved anew
    # Whether the keys have halves. Keys from ids, positions or pictures have none.
    has_halves: bool = True

    def __len__(self) -> int:
        return len(self.keys)

    def __add__(self, other: Records) -> Records:
        """Concatenate the records. A record without a group is a group by itself."""
        both = (self, other)
        groups = [records.keys if records.groups is None else records.groups for records in both]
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
        """A digest of each record's inputs, target and group."""
        combined = self.keys
        for more in (self.targets, self.groups):
            combined = combined if more is None else digests.mixed(combined) + more
        return combined

    def are_equal_by_chance(self) -> bool:
        """Estimate whether different people often have the same inputs by chance.

        Counting equal keys cannot tell, because these may be true copies. So take only distinct
        keys, and measure for each half the chance that two keys share it. If the halves are
        independent, two people have the same key with the product of these chances.
        """
        if not self.has_halves or len(self) < 2:
            return False
        sampled_keys = self.keys
        sampled_fraction = 1.0
        if len(self) > SAMPLED:
            # Sample by the key, so that the order of the records does not change the sample.
            is_sampled = self.keys * ODD < numpy.uint64(2**64 * SAMPLED // len(self))
            sampled_keys = self.keys[is_sampled]
            sampled_fraction = SAMPLED / len(self)
        if len(distinct := numpy.unique(sampled_keys)) < 2:  # the inputs hardly vary
            return True
        first_chance, second_chance = map(_chance_of_equal, digests.halves(distinct))
        # If one half is the same in all keys, as with a single input column, distinct keys never
        # share the other half. No estimate is possible then, so assume that inputs often coincide.
        has_constant_half = max(first_chance, second_chance) == 1.0
        expected_equals = len(distinct) / sampled_fraction * first_chance * second_chance
        return has_constant_half or expected_equals >= EQUAL_BY_CHANCE

    def counted(self, is_test: Mask | None) -> Records:
        """Number equal records, and so give them different keys. `is_test` marks the source's own
        test set, whose records are numbered separately.
        """
        identities = self.contents if is_test is None else self.contents + is_test
        return replace(self, keys=digests.numbered(identities), has_halves=False)


@dataclass(frozen=True, slots=True)
class Units:
    """The units of n records."""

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
        # Rank the classes, with 0 for the rarest. Each unit takes the lowest rank of its records.
        by_rarity = numpy.argsort(numpy.bincount(labels), kind="stable")
        rank_of_class = numpy.argsort(by_rarity)
        ranks = numpy.full(len(self), len(by_rarity) - 1)
        numpy.minimum.at(ranks, self.of_record, rank_of_class[labels])
        rarest: Numbers = by_rarity[ranks]
        return rarest


def units_of(records: Records) -> Units:
    """Join equal records and the records of each group into units."""
    has_equals = not digests.are_different(records.keys)
    if records.groups is None:
        if not has_equals:
            return Units(records.keys)
        return Units(*numpy.unique(records.keys, return_inverse=True))
    group_keys, group_of_record = numpy.unique(records.groups, return_inverse=True)
    if not has_equals:
        return Units(group_keys, group_of_record)
    # Groups that share a record become one unit, which takes the key of its first group.
    linked = _first_linked(records.keys, group_of_record, len(group_keys))
    first_groups, unit_of_group = numpy.unique(linked, return_inverse=True)
    return Units(group_keys[first_groups], unit_of_group[group_of_record])


def with_groups(records: Records, groups: Digests, has_id: Mask, name: str) -> Records:
    """Return the records with these groups. A record without an id is a group by itself."""
    return replace(records, groups=numpy.where(has_id, groups, records.keys), grouped_by=name)


def _first_linked(keys: Digests, group_of_record: Numbers, count: int) -> Numbers:
    """Find connected groups, where equal records are the edges. Return for each of `count`
    groups the lowest group number in its component."""
    # List each distinct pair (key, group) once. To do so, number the keys, and encode a pair as one
    # integer.
    key = numpy.unique(keys, return_inverse=True)[1]
    key, group = numpy.divmod(digests.different(key * count + group_of_record), count)
    # Keep the pairs whose key links several groups, and number their keys from 0 again.
    groups_with_key = numpy.bincount(key)[key]
    is_link = (groups_with_key > 1) & (groups_with_key <= MAX_SHARING)
    key = numpy.unique(key[is_link], return_inverse=True)[1]
    group = group[is_link]
    # Label propagation. A group's *label* is the lowest group known to be connected to it.
    labels = numpy.arange(count)
    while True:
        # Each key takes the lowest label of its groups, and passes it to the groups that their
        # labels name. If a key links groups with the labels 1 and 3, group 3 gets the label 1.
        label_of_key = numpy.full(len(key), count)
        next_labels = labels.copy()
        numpy.minimum.at(label_of_key, key, labels[group])
        numpy.minimum.at(next_labels, labels[group], label_of_key[key])
        # Follow chains of labels to their end: if 5 has the label 3, and 3 has 1, then 5 gets 1.
        while not numpy.array_equal(next_labels[next_labels], next_labels):
            next_labels = next_labels[next_labels]
        if numpy.array_equal(next_labels, labels):
            return labels
        labels = next_labels


def _chance_of_equal(values: Digests) -> float:
    """Return the probability that two of these values, drawn at random, are equal."""
    counts = numpy.unique(values, return_counts=True)[1]
    return float((counts * (counts - 1)).sum()) / (len(values) * (len(values) - 1))


def _concatenate_optional(first: Digests | None, second: Digests | None) -> Digests | None:
    return None if first is None or second is None else numpy.concatenate([first, second])
