"""A data set: checked, and split into training and held-out samples.

Rules kept here:
- all sources give the same `Dataset`; `sources` reads them;
- inputs are in memory, or a reader if they are too large for it; targets are always in memory;
- unusable data is refused with the reason, before a model is built (data on disk when it is read);
- the held-out split depends only on the seed, so that peers with the same data set never train on
  each other's test samples.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd import tasks
from gossipd.inputs.preparation import AS_SEEN, UNNAMED
from learner import seeds
from learner.data import sources
from learner.data.augmentation import Augmented
from learner.data.disk import arrays
from learner.data.disk.folders import Look
from learner.data.disk.readers import Inputs, select
from learner.data.held_out import digests
from learner.data.held_out.choosing import choosing
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.checks import gives_classes
from learner.job.tables.columns import Own

# Each evaluation reads them again, and other commands wait meanwhile. With so many samples the
# standard error of an accuracy is at most half a percent.
HELD_OUT_ON_DISK = 10_000


@dataclass(frozen=True, slots=True)
class Dataset:
    """x float32 [n, features] or [n, channels, height, width]; y int64 [n] below `classes`, or for
    a task without classes float32 [n, m]. `classes` is the size of a model's output."""

    x_train: Inputs
    y_train: Tensor
    x_test: Inputs
    y_test: Tensor
    classes: int
    class_names: tuple[str, ...] = ()
    inputs: tuple[str, ...] = ()
    """The names of the inputs, if the job does not have them."""
    look: Look | None = None
    """How images were prepared."""
    normal: tuple[float, float] | None = None
    """The mean and the deviation with which their pixels, from 0 to 1, were normalised."""
    have_pixels: bool = False
    """Whether numbers of images, up to 255, were scaled to 1."""
    notes: tuple[str, ...] = ()
    """What the owner should know about the data."""
    preparation: int = UNNAMED
    """The version of the preparation."""
    depends_on_preparation: bool = False
    """Whether another version would give other inputs."""
    train_groups: Tensor | None = None
    """The group of each training record, int64 [n]; None if each is its own. Equal records are
    one group."""
    test_groups: Tensor | None = None
    grouped_by: str = ""
    """What names the groups, such as a column; '' if only equal records form them."""
    choosing: Tensor = field(default_factory=lambda: torch.zeros(0, dtype=torch.bool))
    """The held-out records on which models may be chosen, bool [n]; see `held_out.choosing`."""
    fingerprint: str = ""
    """A digest of the records and their sides, whatever their order. It stays on this machine."""
    changed: str = ""
    """How the data differ from those that the run has read last, for the owner; '' if they do
    not."""
    missing: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """For each input column of a table: its empty cells in training rows, and in held-out rows."""
    rows_without_target: int = 0

    def __post_init__(self) -> None:
        if len(self.choosing) != len(self.y_test):
            object.__setattr__(self, "choosing", choosing(self.y_test, self.test_groups))

    @property
    def held_out_groups(self) -> int:
        """The number of held-out groups, or records."""
        return len(self.y_test if self.test_groups is None else self.test_groups.unique())

    @property
    def input_shape(self) -> tuple[int, ...]:
        """The shape of one sample."""
        return tuple(self.x_train.shape[1:])

    @property
    def has_classes(self) -> bool:
        """Whether the targets are class numbers."""
        return not self.y_train.is_floating_point()

    @property
    def strata(self) -> Tensor:
        """The classes int64 [n] by which training samples are split; all 0 if there are none."""
        y = self.y_train
        return y if self.has_classes else torch.zeros(len(y), dtype=torch.long)

    def only(self, chosen: Tensor) -> Dataset:
        """The data set with only these training samples (indices int64) and all test samples."""
        x, y = select(self.x_train, chosen), self.y_train[chosen]
        groups = None if self.train_groups is None else self.train_groups[chosen]
        return replace(self, x_train=x, y_train=y, train_groups=groups)


def load(
    data: job.Data,
    source_override: str,
    data_dir: str,
    seed: int,
    own: Own | None = None,
    run: Path | None = None,
) -> Dataset:
    """The data set of `source_override`, or of the job if that is ''. `own`: what the owner says of
    a table.

    Raises LearnerError (data) for anything missing, unreadable or unusable.
    """
    source = source_override or data.source
    if source == "none":
        nothing, labels = torch.empty(0, 1), torch.empty(0, dtype=torch.long)
        return Dataset(nothing, labels, nothing, labels, 2)
    if not data.task.has_classes and gives_classes(source):
        raise LearnerError(
            "data", f'{source} has classes; for data.target = "{data.target}" take npz:PATH,'
            " csv:PATH or package.module:factory",
        )  # fmt: skip
    raw = sources.read(source, data, data_dir, seed, own)
    # Also for the test samples, which may all be dark.
    have_pixels = arrays.have_pixels(raw.x, source)
    preparation = data.preparation or UNNAMED
    prepared = partial(
        samples, target=data.target, have_pixels=have_pixels, preparation=preparation
    )
    x, y = prepared(raw.x, raw.y, source)
    if raw.x_test is None or raw.y_test is None:
        share, chosen_seed = (data.holdout, seed) if raw.holdout is None else (raw.holdout, 0)
        if not isinstance(x, Tensor):
            share = min(share, HELD_OUT_ON_DISK / len(y))
        held_out = stratified_holdout(data.task.strata(y), share, chosen_seed)
        kept = torch.ones(len(y), dtype=torch.bool)
        kept[held_out] = False
        chosen = kept.nonzero().flatten()
        x_test, y_test = select(x, held_out), y[held_out]
        x, y = select(x, chosen), y[chosen]
    else:
        x_test, y_test = prepared(raw.x_test, raw.y_test, f"{source} (test samples)")
    made = _dataset(x, y, x_test, y_test, source, data, data.classes or raw.names, seed)
    depends = raw.depends_on_preparation or have_pixels or arrays.has_channels_last(raw.x)
    return replace(
        made,
        fingerprint=digests.total(digests.of_rows(y.numpy())),
        inputs=raw.inputs,
        notes=raw.notes,
        look=raw.look,
        normal=raw.normal,
        have_pixels=have_pixels and preparation >= AS_SEEN,
        preparation=preparation,
        depends_on_preparation=depends,
    )


def samples(
    x: Any,
    y: Any,
    source: str,
    target: str = tasks.DEFAULT,
    *,
    have_pixels: bool = False,
    preparation: int = UNNAMED,
) -> tuple[Inputs, Tensor]:
    """Arrays, tensors or a reader as (x float32 [n, …], y), see `arrays`. Raises LearnerError
    (data)."""
    inputs: Inputs = x
    if not hasattr(x, "read"):
        inputs = arrays.inputs(x, source, have_pixels=have_pixels, preparation=preparation)
    targets = arrays.targets(y, tasks.task_named(target), source)
    if inputs.shape[0] != len(targets):
        raise LearnerError(
            "data", f"{source}: x has {inputs.shape[0]} samples, y has {len(targets)}"
        )
    return inputs, targets


def stratified_holdout(labels: Tensor, share: float, seed: int) -> Tensor:
    """Sorted indices int64 of the held-out samples: ⌈share · n⌉ of n, stratified by class.

    Each class keeps at least one training sample. Raises LearnerError (data) if nothing can be held
    out.
    """
    counts = torch.bincount(labels).double()
    exact = counts * share
    quota = torch.minimum(exact.floor(), (counts - 1).clamp_min(0)).long()
    wanted = math.ceil(len(labels) * share - 1e-9)
    # Rounding down leaves some samples over: one more for each of the largest remainders.
    by_remainder = torch.argsort(exact - exact.floor(), descending=True, stable=True)
    for label in by_remainder.tolist():
        if int(quota.sum()) < wanted and quota[label] < counts[label] - 1:
            quota[label] += 1
    if not int(quota.sum()):
        raise LearnerError(
            "data", f"{len(labels)} samples are too few to hold any out for evaluation; every class"
            " needs at least two",
        )  # fmt: skip
    generator = seeds.generator(seed, seeds.SHARED, "held-out samples")
    order = torch.randperm(len(labels), generator=generator)
    chosen = [order[labels[order] == label][:count] for label, count in enumerate(quota.tolist())]
    return torch.cat(chosen).sort().values


def _dataset(
    x: Inputs,
    y: Tensor,
    x_test: Inputs,
    y_test: Tensor,
    source: str,
    data: job.Data,
    names: tuple[str, ...],
    seed: int,
) -> Dataset:
    if x.shape[1:] != x_test.shape[1:]:
        raise LearnerError(
            "data", f"{source}: training samples are {tuple(x.shape[1:])}, test samples "
            f"{tuple(x_test.shape[1:])}; give both the same shape",
        )  # fmt: skip
    try:
        classes = data.task.width(y, y_test, names)
    except ValueError as error:
        raise LearnerError("data", f"{source}: {error}") from None
    if data.augment:
        if len(x.shape) != 4:
            raise LearnerError("data", f"{source}: data.augment is for images, not {x.shape[1:]}")
        x = Augmented(x, data.augment, seed)
    return Dataset(x, y, x_test, y_test, classes, names)
