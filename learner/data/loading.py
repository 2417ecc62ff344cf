"""Reads a data source, checks its samples, and splits them into a `Dataset`.

`held_out` explains the split and its terms, such as side, unit, and shared or own data.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import numpy
import torch
from torch import Tensor

from gossipd import tasks
from gossipd.inputs.preparation import AS_SEEN, BY_RECORD, UNNAMED
from gossipd.messages import Message
from learner.data import sources
from learner.data.augmentation import Augmented
from learner.data.dataset import Dataset, samples
from learner.data.disk import arrays
from learner.data.disk.encoding import Encoding
from learner.data.disk.readers import Inputs, select
from learner.data.held_out import digests, of_sources
from learner.data.held_out.choosing import choosing
from learner.data.held_out.history import HELD_OUT, TRAINING, History, Past, Sides
from learner.data.held_out.records import Records
from learner.data.held_out.split import Split, Wanted, split
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.checks import gives_classes
from learner.job.columns import OwnTable, group_column
from learner.job.data_sources import BUILT_IN, OWN

# At most this many samples on disk are held out, because each evaluation reads them again while
# other commands wait. With this many, the standard error of an accuracy is at most half a percent.
HELD_OUT_ON_DISK = 10_000

# x and y. A source gives its main samples, and perhaps a second set of test samples.
SampleSet = tuple[Inputs, Tensor]


def read_and_split(
    data: job.Data,
    source: str,
    data_dir: str,
    seed: int,
    *,
    own: OwnTable | None,
    past: Past | None,
    encoding: Encoding | None,
    is_private: bool,
) -> tuple[Dataset, History | None]:
    """Do `dataset.load_for_run` for a source that has records. Raises LearnerError (data)."""
    # Some sources, such as a folder of pictures, can only give classes. Refuse them for other
    # tasks. `sources.read` has a better error in two cases: the owner has named no data, so that
    # the source is still the placeholder OWN, or the job needs a table.
    checks_classes = source != OWN and not data.columns
    if checks_classes and not data.task.has_classes and gives_classes(source):
        raise LearnerError(
            "data",
            Message(
                f"{source} has classes",
                f'for data.target = "{data.target}" take npz:PATH, csv:PATH or'
                " package.module:factory",
            ),
        )
    # `by_record` says that the split goes by the records' hashes or groups, and not by their
    # positions. Built-in data never change, so they need no stored split.
    preparation = data.preparation or UNNAMED
    has_groups = bool(data.groups or group_column(data.columns))
    by_record = (preparation >= BY_RECORD or has_groups) and source not in BUILT_IN
    past = None if source in BUILT_IN else past
    # Hashing the records takes time, so do it only if the split needs the hashes.
    identify = by_record or past is not None
    raw = sources.read(source, data, data_dir, seed, own, identify=identify, encoding=encoding)
    # From AS_SEEN on, images that seem to `have_pixels` up to 255 are scaled to [0, 1]. In a
    # private job, no single image may decide that for all others.
    if is_private and preparation >= AS_SEEN:
        arrays.refuse_deciding_image(raw.x, source)
    # The main samples decide this for the test samples too, which may all be dark.
    have_pixels = arrays.have_pixels(raw.x, source)
    prepare = partial(samples, target=data.target, have_pixels=have_pixels, preparation=preparation)
    sample_sets = [prepare(raw.x, raw.y, source)]
    if raw.x_test is not None and raw.y_test is not None:
        sample_sets.append(prepare(raw.x_test, raw.y_test, f"{source} (test samples)"))
    records, notes = _records(raw, sample_sets, source, preparation, identify=identify)
    wanted = _wanted(raw, sample_sets, data, seed, by_record=by_record)
    is_own = past is not None and not past.is_shared
    result = split(records, replace(wanted, is_private=is_private and is_own), past)
    dataset = _dataset(
        sample_sets, result.history.sides, source, data, data.classes or raw.names, seed
    )
    # Peers of earlier releases know no groups, and all peers must divide a shared data set in the
    # same way. So groups count only in a split by record, or in a peer's own data.
    keeps_groups = by_record or is_own
    depends_on_preparation = (
        raw.depends_on_preparation or have_pixels or arrays.has_channels_last(raw.x)
    )
    dataset = replace(
        _with_split(dataset, result, raw, data.task),
        grouped_by=records.grouped_by if keeps_groups else "",
        records=records,
        inputs=raw.inputs,
        messages=tuple(map(Message.of, (*raw.notes, *notes, *result.notes))),
        misread=raw.misread,
        look=raw.look,
        normal=raw.normal,
        have_pixels=have_pixels and preparation >= AS_SEEN,
        preparation=preparation,
        depends_on_preparation=depends_on_preparation,
        has_converted_colours=raw.has_converted_colours,
    )
    return dataset, None if past is None else result.history


def _records(
    raw: sources.Raw,
    sample_sets: Sequence[SampleSet],
    source: str,
    preparation: int,
    *,
    identify: bool,
) -> tuple[Records, list[str]]:
    """Return the hashes that identify all samples, with the test samples last, and notes about
    their groups. Without `identify`, samples on disk are not read, and group ids are ignored.
    """
    by_set = []
    notes = []
    sources_and_sets = zip((raw.x, raw.x_test), sample_sets, raw.groups, strict=False)
    for set_index, (x, (_, y), ids) in enumerate(sources_and_sets):
        records = (
            raw.records[set_index] if raw.records else of_sources.of_inputs(x, may_read=identify)
        )
        if records.targets is None:
            records = replace(records, targets=digests.of_rows(y.numpy()))
        name = "groups of the test samples" if set_index else "groups"
        if ids is not None and not identify:
            notes.append(f"{name} count only with data.preparation = {BY_RECORD}")
        elif ids is not None:
            try:
                records = of_sources.grouped(records, ids)
            except ValueError as error:
                if preparation >= BY_RECORD:  # older jobs must go on in spite of invalid group ids
                    raise LearnerError("data", f"{source}: {name} {error}") from None
                notes.append(f"{name} are not used: they {error}")
        by_set.append(records)
    return by_set[0] if len(by_set) == 1 else by_set[0] + by_set[1], notes


def _wanted(
    raw: sources.Raw,
    sample_sets: Sequence[SampleSet],
    data: job.Data,
    seed: int,
    *,
    by_record: bool,
) -> Wanted:
    strata = torch.cat([data.task.strata(y) for _, y in sample_sets]).numpy()
    x, y = sample_sets[0]
    # A source with its own fraction, such as the digits, holds out the same samples in every job.
    holdout, seed = (data.holdout, seed) if raw.holdout is None else (raw.holdout, 0)
    is_test = numpy.arange(len(strata)) >= len(y) if len(sample_sets) > 1 else None
    is_in_memory = isinstance(x, Tensor)
    most = math.inf if is_in_memory else HELD_OUT_ON_DISK
    return Wanted(strata, is_test, holdout, most, seed, by_record)


def _samples_by_side(
    sample_sets: Sequence[SampleSet], sides: Sides
) -> tuple[Inputs, Tensor, Inputs, Tensor]:
    """Select the training inputs and targets, and the held-out inputs and targets."""

    def only(sample_set: SampleSet, chosen: digests.Mask) -> SampleSet:
        places = torch.from_numpy(numpy.flatnonzero(chosen))
        return (
            sample_set if chosen.all() else (select(sample_set[0], places), sample_set[1][places])
        )

    # `sides` covers the main samples and then the test samples. Without a test set, both slices are
    # the whole array.
    training = sides[: len(sample_sets[0][1])]
    tests = sides[-len(sample_sets[-1][1]) :]
    return *only(sample_sets[0], training == TRAINING), *only(sample_sets[-1], tests == HELD_OUT)


def _with_split(dataset: Dataset, result: Split, raw: sources.Raw, task: tasks.Task) -> Dataset:
    """Add to the data set what follows from the split: groups, fingerprint, missing values."""
    sides = result.history.sides
    units = result.units
    is_training = sides == TRAINING
    is_held_out = sides == HELD_OUT
    train_groups, test_groups = [
        None if units.of_record is None else torch.from_numpy(units.of_record[chosen])
        for chosen in (is_training, is_held_out)
    ]
    held_out_unit_keys = units.for_records(units.keys)[is_held_out].view(numpy.int64)
    return replace(
        dataset,
        train_groups=train_groups,
        test_groups=test_groups,
        choosing=choosing(dataset.y_test, torch.from_numpy(held_out_unit_keys), task),
        held_out_by=result.history.held_out_by,
        fingerprint=result.history.shown_fingerprint,
        changed=result.changed,
        missing={
            name: (int(is_training[rows].sum()), int(is_held_out[rows].sum()))
            for name, rows in raw.empty.items()
        },
        rows_without_target=raw.rows_without_target,
    )


def _dataset(
    sample_sets: Sequence[SampleSet],
    sides: Sides,
    source: str,
    data: job.Data,
    names: tuple[str, ...],
    seed: int,
) -> Dataset:
    """Build the data set; `names` are the classes. Raises LearnerError (data)."""
    x, y, x_test, y_test = _samples_by_side(sample_sets, sides)
    if x.shape[1:] != x_test.shape[1:]:
        raise LearnerError(
            "data",
            Message(
                f"{source}: training samples are {tuple(x.shape[1:])}, test samples"
                f" {tuple(x_test.shape[1:])}",
                "give both the same shape",
            ),
        )
    try:
        classes = data.task.width(sample_sets[0][1], sample_sets[-1][1], names)
    except ValueError as error:
        raise LearnerError("data", f"{source}: {error}") from None
    if data.augment:
        if len(x.shape) != 4:
            raise LearnerError("data", f"{source}: data.augment is for images, not {x.shape[1:]}")
        x = Augmented(x, data.augment, seed)
    return Dataset(x, y, x_test, y_test, classes, names)
