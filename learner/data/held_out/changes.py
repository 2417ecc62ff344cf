"""Recognise a run's records in data that have changed.

Rules kept here:
- a record keeps its side, and so do new records of its group. Training wins where they differ;
- a new record that has half of the inputs, or the file name, of one that is gone is that record,
  corrected. The half must have belonged to no other record;
- if records that were trained on are gone without such a successor, any new one may be one of them
  in another form. New records are then trained on, as long as enough others are held out.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy

from learner.data.held_out import digests, drawing
from learner.data.held_out.digests import Digests, Mask, Numbers, among
from learner.data.held_out.history import HELD_OUT, TRAINING, History
from learner.data.held_out.records import Records, Units

DOUBT = (
    "{lost:,} records that were trained on are gone, and {new:,} new ones are held out; if they are"
    " the same records in another form, the held-out figures are too good: then submit the job with"
    ' training.start = "fresh"'
)


@dataclass(frozen=True, slots=True)
class Recognised:
    """Which records were `trained` on, and which were `held` out. Of those that the run has read
    last, `lost` were trained on and are gone without a trace."""

    trained: Mask
    held: Mask
    lost: int


def recognised(records: Records, history: History) -> Recognised:
    """See the module."""
    was_trained = history.sides == TRAINING
    was_held = history.sides == HELD_OUT
    trained = among(records.keys, trained_keys(history))
    held = among(records.keys, history.keys[was_held])
    # Numbered, because one of two copies may have been corrected.
    is_gone = ~among(digests.numbered(history.keys), digests.numbered(records.keys))
    is_new = ~(trained | held)
    for before, now in _traces(records, history) if is_gone.any() and is_new.any() else ():
        telling = is_gone & _is_of_one_record(before, history.keys)
        trained |= is_new & among(now, before[telling & was_trained])
        held |= is_new & among(now, before[telling & was_held])
        is_gone &= ~(telling & among(before, now[is_new]))
    if records.groups is not None and len(history.groups):
        trained |= among(records.groups, trained_groups(history))
        held |= among(records.groups, history.groups[was_held])
        is_gone &= ~among(history.groups, records.groups)
    return Recognised(trained, held, int((is_gone & was_trained).sum()))


def trained_keys(history: History) -> Digests:
    """The keys of all records that the run has ever trained on."""
    return numpy.concatenate([history.former_keys, history.keys[history.sides == TRAINING]])


def trained_groups(history: History) -> Digests:
    """The same for groups."""
    groups = history.groups[history.sides == TRAINING] if len(history.groups) else history.groups
    return numpy.concatenate([history.former_groups, groups])


def held_out_now(
    units: Units,
    classes: Numbers,
    known: Recognised,
    *,
    share: float,
    share_before: float,
    is_private: bool = False,
) -> tuple[Mask, str]:
    """Which units are held out, and a warning if some of them may have been trained on."""
    trained = units.having(known.trained)
    held = units.having(known.held) & ~trained
    is_new = ~(trained | held)
    if share < share_before:  # the job asks for more training records
        places = numpy.flatnonzero(held)
        places = places[numpy.argsort(drawing.draws(units.keys[places]))]
        held[places[max(1, round(len(places) * share / share_before)) :]] = False
    if known.lost and held.sum() >= share * len(units) / 2:
        return held, ""
    found = drawing.by_digest(
        units.keys, classes, share, held=held, is_free=is_new, is_private=is_private
    )
    new = int(units.for_records(found & is_new).sum())
    return found, DOUBT.format(lost=known.lost, new=new) if known.lost and new else ""


def _traces(records: Records, history: History) -> list[tuple[Digests, Digests]]:
    """What a corrected record may have kept: for the records before, and for those now."""
    if records.names is not None and len(history.names):
        return [(history.names, records.names)]
    if not records.has_halves:
        return []
    return list(zip(digests.halves(history.keys), digests.halves(records.keys), strict=True))


def _is_of_one_record(traces: Digests, keys: Digests) -> Mask:
    """Which traces only equal records have."""
    order = numpy.argsort(traces)
    ordered = traces[order]
    keys = keys[order]
    return ~among(traces, ordered[1:][(ordered[1:] == ordered[:-1]) & (keys[1:] != keys[:-1])])
