"""Decides each record's side, so that a run never holds out a record that it has trained on.

An owner may add, correct or reorder records while a run goes on, so the run stores a `History`. If
the guarantee is lost, the history keeps a warning, its `doubt`.

Two hashes of the whole data set answer two questions:
- can the stored sides be used as they are? Yes, while `reading` is the same: the hash of the
  records in the order in which they were read, and of the settings of the split;
- must the owner be told of a change? Yes, if `fingerprint` differs: the hash of the records with
  their sides, in any order.

A split is *fixed* if the source's own test set or, for shared data, the job alone decides it.
`units.for_records(units.having(mask))` extends a mask of records to their whole units.

Rules kept here:
- the guarantee also holds for a run that continues another;
- a peer's own data are split by the records' hashes (`drawing`), and then keep their sides
  (`changes`);
- peers that share a data set must train on the same records, so only the job decides their split:
  by hashes from `data.preparation` 3 on, and by row number before. Simulations do the same;
- if a fixed split holds out a record that was trained on, the record is unused;
- a run keeps its split while its data stay the same, even a split made by an earlier release.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy

from gossipd.messages import Message, Remedy
from learner.data.held_out import changes, digests, drawing
from learner.data.held_out.digests import Digests, Mask, Numbers, among
from learner.data.held_out.history import (
    HELD_OUT,
    TRAINING,
    UNUSED,
    ByPosition,
    History,
    Past,
    Sides,
)
from learner.data.held_out.records import Records, Units, units_of
from learner.errors import LearnerError
from learner.metadata.fingerprints import one_way

# Texts for the owner. Those that end in _ON_PAGE are the browser's wording.
ANEW = 'for an honest split of all records, submit the job with training.start = "fresh"'
ANEW_ON_PAGE = "for an honest split of all records, the model has to be trained anew"
DOUBT_ON_PAGE = (
    "some held-out records may have been trained on, so their figures may be too good;"
    f" {ANEW_ON_PAGE}"
)
NOT_COMPARED = "figures from before are not compared with later ones"
LOST = (
    "the run's list of the records that it has trained on is damaged or gone, so the held-out"
    f" figures may be too good; {ANEW}"
)
APPENDED = (
    "an earlier release has not noted which records it trained on; unless the new ones stand below"
    f" the others, the held-out figures are too good; {ANEW}"
)
ALL_EQUAL = "all test records are training records too, so their figures are too good"


@dataclass(frozen=True, slots=True)
class Wanted:
    """The split that the job and the data source ask for."""

    strata: Numbers  # the class of each record, or 0 for a task without classes
    is_test: Mask | None  # the mask of the source's own test set; None if it has none
    holdout: float  # without a test set: the fraction to hold out
    most: float  # the maximum number of records to hold out
    seed: int
    by_record: bool  # whether to draw by the records' hashes, not by row number and `seed`
    is_private: bool = False  # whether these are a peer's own data in a private job

    @property
    def fraction(self) -> float:
        """The fraction of the records that is held out: `holdout`, or less if that would exceed
        `most` records.
        """
        count = len(self.strata)
        if self.is_private:
            # For privacy, one more record should not change the other records' sides. So round the
            # count up to the next higher power of two, which seldom changes.
            count = 1 << count.bit_length()
        return min(self.holdout, self.most / count)


@dataclass(frozen=True, slots=True)
class Split:
    """The result of `split`."""

    history: History  # has the sides; the run stores it
    units: Units
    changed: str  # tells the owner how the data have changed; '' if they have not
    notes: tuple[Message, ...]  # warnings for the owner


def split(records: Records, wanted: Wanted, past: Past | None) -> Split:
    """Split the records. `past` is what the run has stored, or None outside a run. Raises
    LearnerError (data) if nothing can be held out."""
    # Equal records normally form one unit. But if different people often have equal inputs,
    # `counted` gives them different keys. A run keeps its first choice.
    stored = (past.history or past.summary) if past is not None else None
    is_counted = stored.is_counted if stored is not None else records.are_equal_by_chance()
    if is_counted:
        records = records.counted(wanted.is_test)
    units = units_of(records)
    is_own_data = past is not None and not past.is_shared
    fixed_held_out = wanted.is_test
    if fixed_held_out is None and not is_own_data:
        fixed_held_out = _draw_held_out(units, wanted)
    reading = _hash_of_reading(records, fixed_held_out, wanted.fraction)

    # `before` says what the run has trained on.
    before = (
        None if past is None else _history_before(past, records, wanted, fixed_held_out, reading)
    )
    if before is not None:
        doubt = before.doubt
    else:
        doubt = LOST if past is not None and past.is_lost else ""

    is_from_earlier_run = past is not None and past.is_inherited
    if before is not None and before.reading == reading and not is_from_earlier_run:
        # Nothing has changed since this very run stored its history.
        sides = before.sides
    elif fixed_held_out is not None:
        # The split is fixed. It is not strict in an old job that splits shared data by row number:
        # there a unit may stay on both sides, and `_notes` only warns of it.
        sides = _without_trained(
            records, units, fixed_held_out, before, is_strict=wanted.by_record or is_own_data
        )
    elif before is None:
        # The peer's own data are read for the first time. The mask becomes the sides, because
        # TRAINING is 0 and HELD_OUT is 1.
        sides = _draw_held_out(units, replace(wanted, by_record=True)).astype(numpy.uint8)
    else:
        # The peer's own data have changed, or the history comes from an earlier run. The records
        # that the history knows keep their sides, and the new ones are drawn.
        recognised = changes.recognised(records, before)
        classes = units.classes(wanted.strata)
        held_units, new_doubt = changes.held_out_now(
            units,
            classes,
            recognised,
            fraction=wanted.fraction,
            fraction_before=before.share,
            is_private=wanted.is_private,
        )
        sides = units.for_records(held_units).astype(numpy.uint8)
        doubt = new_doubt or doubt

    now = replace(
        _next_history(records, sides, before),
        share=wanted.fraction,
        is_counted=is_counted,
        is_shared=not is_own_data,
        held_out_by=_decided_by(wanted, before if is_own_data else None, is_own=is_own_data),
        reading=reading,
        doubt=doubt,
    )
    now = replace(now, shown_fingerprint=_shown_fingerprint(now, before))
    changed = (
        _describe_change(before, now) if before and before.fingerprint != now.fingerprint else ""
    )
    # Outside a run, a split by row number ignores groups and equal records, and gives no warnings.
    notes = _notes(now, units, wanted) if wanted.by_record or past is not None else []
    return Split(now, units, changed, tuple(notes))


def _history_before(
    past: Past, records: Records, wanted: Wanted, fixed_held_out: Mask | None, reading: str
) -> History | None:
    """Return the run's stored history, or reconstruct it. Return None if the run is new, or if its
    history is lost for good.
    """
    if past.summary is not None:  # only the summary is left, as after a restore from a backup
        return _from_summary(records, fixed_held_out, past.summary)
    if past.by_position is not None:
        return _of_earlier_release(records, wanted, past, reading)
    return past.history


def _decided_by(wanted: Wanted, before: History | None, *, is_own: bool) -> str:
    """Name what has chosen the held-out records: the "source" with its own test set, the records'
    "position" (row number), or their "digest" (hash). A split by position keeps that name.
    """
    if wanted.is_test is not None:
        return "source"
    if before is not None and before.held_out_by == "position":
        return "position"
    return "digest" if wanted.by_record or is_own else "position"


def _draw_held_out(units: Units, wanted: Wanted) -> Mask:
    """Draw the mask of the held-out records, without regard to what a run has trained on."""
    if not wanted.by_record:
        return drawing.by_position(wanted.strata, wanted.fraction, wanted.seed)
    classes = units.classes(wanted.strata)
    held = drawing.by_digest(units.keys, classes, wanted.fraction, is_private=wanted.is_private)
    if not held.any():
        what = "samples" if units.of_record is None else "groups (or different samples)"
        if wanted.is_private:
            finding = (
                f"holds each record out by chance, and none of these {len(units)} {what} was drawn"
            )
            remedy = Remedy(
                "add records, or ask the author to raise data.holdout", page="add records"
            )
            raise LearnerError(
                "data",
                Message(f"a private job {finding}", remedy, page=f"a private study {finding}"),
            )
        raise drawing.too_few(len(units), what)
    is_held: Mask = units.for_records(held)
    return is_held


def _without_trained(
    records: Records, units: Units, held: Mask, before: History | None, *, is_strict: bool
) -> Sides:
    """Return the sides for a fixed `held` mask. Held-out records that were trained on become
    unused. If `is_strict` is true, so do held-out records whose unit has a current training record.
    """
    trained = numpy.zeros(len(records), numpy.bool_)
    if is_strict:
        trained = units.for_records(units.having(~held))
        # If the test set only repeats the training set, that is the owner's choice. Keep it;
        # `_notes` warns of it.
        if trained.all():
            return held.astype(numpy.uint8)
    if before is not None:
        trained |= units.for_records(units.having(changes.recognised(records, before).trained))
    return numpy.where(held & trained, UNUSED, held).astype(numpy.uint8)


def _of_earlier_release(records: Records, wanted: Wanted, past: Past, reading: str) -> History:
    """Reconstruct the history of a run from an earlier release, which stored none. Only the number
    of its training records shows whether the data are still the same.

    If they have changed, the result describes the data as they probably were, and has an empty
    fingerprint, which equals no real one.
    """
    assert past.by_position is not None
    old_run = past.by_position
    count = len(records)

    def held_of(rows: int) -> Mask:
        """Return the records that the earlier release held out if the data had so many rows."""
        fraction = min(old_run.holdout, wanted.most / rows)
        return drawing.by_position(wanted.strata[:rows], fraction, old_run.seed)

    held = held_of(count) if wanted.is_test is None else wanted.is_test
    history = _next_history(records, held.astype(numpy.uint8), before=None)
    history = replace(
        history, share=min(old_run.holdout, wanted.most / count), held_out_by="position"
    )
    # If the run's number of training records fits, or is unknown (0), assume the same data.
    if old_run.samples in (0, count - int(held.sum())):
        return replace(history, reading=reading)
    if wanted.is_test is not None:
        return replace(history, fingerprint="")
    # Assume that rows were appended, and find out how many rows the data had before.
    matching_sizes = _earlier_sizes(old_run, wanted.most, count)
    # If no size fits, any record may have been trained on. The same holds for pictures (`names`),
    # because new files can be anywhere in a folder's order.
    if not matching_sizes or records.names is not None:
        sides = numpy.full(count, TRAINING, numpy.uint8)
        return replace(history, sides=sides, fingerprint="")
    # A record counts as trained on if it was a training record with any of these sizes.
    sides = numpy.full(matching_sizes[-1], HELD_OUT, numpy.uint8)
    for size in matching_sizes:
        sides[:size][~held_of(size)] = TRAINING
    keys = history.keys[: len(sides)]
    groups = history.groups[: len(sides)]
    return replace(history, sides=sides, keys=keys, groups=groups, fingerprint="", doubt=APPENDED)


def _earlier_sizes(old_run: ByPosition, max_held_out: float, count: int) -> list[int]:
    """List the numbers of rows below `count` that would have given the old run its number of
    training records. Because of rounding, there may be several.
    """
    training = old_run.samples
    # Solve size − min(holdout · size, max_held_out) = training, and test the sizes near the
    # solution. Up to 1 / (1 − holdout) sizes round to the same number of training records, so
    # twelve candidates are enough for a holdout of 90 %.
    estimate = int(min(training / (1 - old_run.holdout), training + max_held_out))
    candidates = range(max(estimate - 1, training + 1), min(count, estimate + 12))
    return [
        size
        for size in candidates
        if size - math.ceil(min(old_run.holdout * size, max_held_out) - 1e-9) == training
    ]


def _from_summary(
    records: Records, fixed_held_out: Mask | None, summary: History
) -> History | None:
    """Rebuild a run's history from its summary. Return None if the records have changed since."""
    reading = _hash_of_reading(records, fixed_held_out, summary.share)
    if one_way(reading) != summary.reading:
        return None
    rebuilt = _next_history(records, summary.sides, before=None)
    return replace(
        summary,
        keys=rebuilt.keys,
        groups=rebuilt.groups,
        names=rebuilt.names,
        reading=reading,
        fingerprint=rebuilt.fingerprint,
    )


def _shown_fingerprint(now: History, before: History | None) -> str:
    """Return the fingerprint in a form that is safe to show (see `one_way`). While the data stay
    the same, keep the form that was shown before, which an earlier release may have chosen.
    """
    if before is not None and before.fingerprint == now.fingerprint and before.shown_fingerprint:
        return before.shown_fingerprint
    return one_way(now.fingerprint)


def _hash_of_reading(records: Records, fixed_held_out: Mask | None, fraction: float) -> str:
    """Hash all that decides a split, including the order of the records."""
    # `digests.total` ignores the order. So add 2 · (row number) to each record's hash, and 1 more
    # if a fixed split holds it out.
    terms = numpy.arange(0, 2 * len(records), 2, dtype=numpy.uint64)
    terms += numpy.uint64(0) if fixed_held_out is None else fixed_held_out
    terms += records.contents
    return f"{digests.total(terms)} {fraction}"


def _next_history(records: Records, sides: Sides, before: History | None) -> History:
    """Build the history for these records and sides. From the history `before`, it keeps the hashes
    of records and groups that were trained on, but are no training records now (`former_…`).
    """
    none = numpy.empty(0, numpy.uint64)
    history = History(
        sides,
        records.keys,
        none if records.groups is None else records.groups,
        none if records.names is None else records.names,
        fingerprint=digests.total(records.contents + sides),
    )
    if before is None:
        return history
    # The last change of the data, in words and as a round, is shown until there is a newer one.
    history = replace(history, changed=before.changed, since=before.since)
    if history.fingerprint == before.fingerprint:
        return replace(history, former_keys=before.former_keys, former_groups=before.former_groups)
    return replace(
        history,
        former_keys=_without(changes.trained_keys(before), changes.trained_keys(history)),
        former_groups=_without(changes.trained_groups(before), changes.trained_groups(history)),
    )


def _without(some: Digests, others: Digests) -> Digests:
    remaining: Digests = digests.different(some[~among(some, others)])
    return remaining


def _describe_change(before: History, now: History) -> str:
    new = int((~among(now.keys, before.keys)).sum())
    gone = int((~among(before.keys, now.keys)).sum())
    # A corrected record shows as one hash that is gone and one that is new.
    corrected = min(new, gone)
    counts = {"more": len(now.keys) - len(before.keys), "fewer": len(before.keys) - len(now.keys)}
    words = [f"{count:,} {word}" for word, count in counts.items() if count > 0]
    if corrected:
        words.append(f"{corrected:,} corrected or replaced")
    what = f"records: {', '.join(words)}"
    if not words:
        # A history without a fingerprint is from an earlier release, which kept only a count.
        what = "the records' targets, groups or sides" if before.fingerprint else "their number"
    held = int((now.sides == HELD_OUT).sum())
    return f"the data have changed ({what}; {held:,} are held out now); {NOT_COMPARED}"


def _notes(now: History, units: Units, wanted: Wanted) -> list[Message]:
    held = now.sides == HELD_OUT
    notes = []
    if now.doubt:  # the run stores only the terminal's wording
        notes.append(Message(now.doubt, page=DOUBT_ON_PAGE))
    held_count = int(held.sum())
    unused = int((now.sides == UNUSED).sum())
    if unused:
        notes.append(
            Message(
                f"{unused:,} of {unused + held_count:,} held-out records are not used: they,"
                " equal ones or others of their group are or were trained on"
            )
        )
    # Warn if nothing is held out, or less than a third of the units that the job asks for.
    expected_count = wanted.fraction * len(units) if wanted.is_test is None else 0
    if not held_count or (units.having(held).sum() < expected_count / 3 and expected_count >= 3):
        how_many = f"only {held_count:,} records are" if held_count else "nothing is"
        notes.append(
            Message(
                f"{how_many} held out, because the others may have been trained on",
                Remedy(ANEW, page=ANEW_ON_PAGE),
            )
        )
    elif units.of_record is not None:  # a unit may have several records, and so be on both sides
        leaked = units.for_records(units.having(now.sides == TRAINING)) & held
        if leaked.sum() == held_count and wanted.is_test is not None:
            notes.append(Message(ALL_EQUAL))
        elif leaked.any():
            notes.append(
                Message(
                    f"{int(leaked.sum()):,} of {held_count:,} held-out records have equal ones,"
                    " or others of their group, in training, so their figures are too good",
                    Remedy(
                        'submit the job with data.preparation = 3 and training.start = "fresh"',
                        page=ANEW_ON_PAGE,
                    ),
                )
            )
    return notes
