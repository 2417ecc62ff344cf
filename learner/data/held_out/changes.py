"""Keeps training records out of the evaluation when an owner's data change during a run.

The owner may add, delete or correct records. This module finds the history's records in the new
data, and splits the others. A correction changes a record's key, but usually leaves a *partial
hash* the same: one half of the key, or the hash of a file's name.

Rules kept here:
- a record keeps its side, and a new record gets the side of its group. A unit with any training
  record goes to training;
- a new record counts as the corrected form of a deleted one if both have the same partial hash, and
  no other record had that hash;
- a deleted training record without a corrected form is *lost*. Any new record may then be that
  record in another form. So new records go to training, as long as enough others are held out.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy

from learner.data.held_out import digests, drawing
from learner.data.held_out.digests import Digests, Mask, Numbers, among
from learner.data.held_out.history import HELD_OUT, TRAINING, History
from learner.data.held_out.records import Records, Units

LEAK_WARNING = (
    "{lost:,} records that were trained on are gone, and {new:,} new ones are held out; if they are"
    " the same records in another form, the held-out figures are too good: then submit the job with"
    ' training.start = "fresh"'
)


@dataclass(frozen=True, slots=True)
class Recognised:
    """What the history says about the current records. New records are in neither mask."""

    trained: Mask  # the run has trained on this record, or on its group
    held: Mask  # the run has held out this record, or its group
    lost: int  # the number of training records that were lost since the data were last read


def recognised(records: Records, history: History) -> Recognised:
    """Find the history's records in the current ones: by key, by partial hash, and by group."""
    # These masks and `is_deleted` are over the history's records, all others over the current ones.
    was_trained = history.sides == TRAINING
    was_held = history.sides == HELD_OUT
    # `numbered` makes the keys of equal records different. If the owner has corrected one of two
    # copies, one must count as deleted.
    is_deleted = ~among(digests.numbered(history.keys), digests.numbered(records.keys))

    trained = among(records.keys, trained_keys(history))
    held = among(records.keys, history.keys[was_held])
    is_new = ~(trained | held)

    # A new record that is the corrected form of a deleted one takes its side.
    if is_deleted.any() and is_new.any():
        for old_hashes, new_hashes in _partial_hashes(records, history):
            is_traceable = is_deleted & _identifies_one_record(old_hashes, history.keys)
            trained |= is_new & among(new_hashes, old_hashes[is_traceable & was_trained])
            held |= is_new & among(new_hashes, old_hashes[is_traceable & was_held])
            was_corrected = is_traceable & among(old_hashes, new_hashes[is_new])
            is_deleted &= ~was_corrected

    # A deleted record is not lost if its group is still there, because its corrected form would
    # stay on that group's side.
    if records.groups is not None and len(history.groups):
        trained |= among(records.groups, trained_groups(history))
        held |= among(records.groups, history.groups[was_held])
        is_deleted &= ~among(history.groups, records.groups)
    return Recognised(trained, held, lost=int((is_deleted & was_trained).sum()))


def trained_keys(history: History) -> Digests:
    """Return the keys of all records that the run has ever trained on. The *former* ones are no
    longer in training.
    """
    return numpy.concatenate([history.former_keys, history.keys[history.sides == TRAINING]])


def trained_groups(history: History) -> Digests:
    """Like `trained_keys`, for the digests of the groups' ids."""
    groups = history.groups[history.sides == TRAINING] if len(history.groups) else history.groups
    return numpy.concatenate([history.former_groups, groups])


def held_out_now(
    units: Units,
    classes: Numbers,
    known: Recognised,
    *,
    fraction: float,
    fraction_before: float,
    is_private: bool = False,
) -> tuple[Mask, str]:
    """Split the changed data. Return the mask of the held-out units, and a warning or "".

    `classes` has the class of each unit. The job now asks to hold out `fraction`, and the history
    has `fraction_before`. The warning says that lost records may be held out now.
    """
    trained = units.having(known.trained)
    held = units.having(known.held) & ~trained
    is_new = ~(trained | held)
    if fraction < fraction_before:  # the job asks for more training records
        # A unit's *draw* is a random number from its key. As in a new split, the units with the
        # lowest draws are held out.
        indices = numpy.flatnonzero(held)
        indices = indices[numpy.argsort(drawing.draws(units.keys[indices]))]
        kept_count = max(1, round(len(indices) * fraction / fraction_before))
        held[indices[kept_count:]] = False

    has_enough_held_out = held.sum() >= fraction * len(units) / 2  # half of what the job asks for
    if known.lost and has_enough_held_out:
        return held, ""  # all new records go to training

    # Split only the new units at random; the others keep their sides.
    held_now = drawing.by_digest(
        units.keys, classes, fraction, held=held, is_free=is_new, is_private=is_private
    )
    new_count = int(units.for_records(held_now & is_new).sum())
    if known.lost and new_count:
        return held_now, LEAK_WARNING.format(lost=known.lost, new=new_count)
    return held_now, ""


def _partial_hashes(records: Records, history: History) -> list[tuple[Digests, Digests]]:
    """Return a pair for each kind of partial hash: the history's hashes, and the current ones."""
    if records.names is not None and len(history.names):
        return [(history.names, records.names)]
    if not records.has_halves:
        return []
    return list(zip(digests.halves(history.keys), digests.halves(records.keys), strict=True))


def _identifies_one_record(hashes: Digests, keys: Digests) -> Mask:
    """Return the mask of the partial hashes that no two records with different keys share."""
    order = numpy.argsort(hashes)
    sorted_hashes = hashes[order]
    sorted_keys = keys[order]
    has_same_hash = sorted_hashes[1:] == sorted_hashes[:-1]
    has_other_key = sorted_keys[1:] != sorted_keys[:-1]
    ambiguous = sorted_hashes[1:][has_same_hash & has_other_key]
    return ~among(hashes, ambiguous)
