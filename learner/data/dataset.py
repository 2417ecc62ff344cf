"""Defines `Dataset`, a peer's checked training and held-out samples, and loads it.

`load` reads the data alone, and `load_job` also applies the job's base. A learner calls their forms
`…_for_run`, which also return the history of the split for the run to store.

Rules kept here:
- the code that reads files is imported only when there is something to read, so that a script's
  job does not load it;
- inputs are in memory, or behind a reader if they are too large; targets are always in memory;
- unusable data are refused with the reason before a model is built. Data that stay on disk are
  checked when they are read;
- peers with the same data set never train on each other's test samples, and a run never holds out
  what it has trained on (`held_out.split`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor

from gossipd import tasks
from gossipd.bases.pin import Base
from gossipd.inputs.preparation import UNNAMED
from gossipd.messages import Message
from learner.data.disk import arrays
from learner.data.disk.encoding import Encoding
from learner.data.disk.readers import Inputs, select
from learner.data.features.setting import Setting
from learner.data.held_out.choosing import choosing
from learner.data.held_out.drawing import stratified_holdout as stratified_holdout
from learner.data.held_out.history import History, Past, past_of
from learner.data.held_out.records import Records
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.columns import OwnTable

if TYPE_CHECKING:
    from learner.data.disk.folders import Look


@dataclass(frozen=True, slots=True)
class Dataset:
    """A peer's training and held-out (test) samples.

    Inputs x are float32 [n, features] or [n, channels, height, width]. Targets y are class numbers,
    int64 [n], or float32 [n, m] for a task without classes.
    """

    x_train: Inputs
    y_train: Tensor
    x_test: Inputs
    y_test: Tensor
    classes: int  # the number of model outputs
    class_names: tuple[str, ...] = ()
    inputs: tuple[str, ...] = ()
    """The names of the inputs, if the job does not have them."""
    look: Look | None = None
    """How images were prepared."""
    normal: tuple[float, float] | None = None
    """The mean and the deviation with which pixels from 0 to 1 were normalised."""
    have_pixels: bool = False
    """Whether images that were not uint8 had values up to 255, which were scaled to [0, 1]."""
    messages: tuple[Message, ...] = ()
    """What the owner should know about the data."""
    misread: LearnerError | None = field(default=None, compare=False)
    """Why a table has misread rows, if the job's preparation is too old to refuse them."""
    preparation: int = UNNAMED
    depends_on_preparation: bool = False
    """Whether versions 1 and 2 of the preparation give different inputs."""
    has_converted_colours: bool = False
    """Whether versions 2 and 3 of the preparation give different inputs."""
    train_groups: Tensor | None = None
    """The group of each training record, int64 [n]; None if each record is a group by itself. Equal
    records are one group.
    """
    test_groups: Tensor | None = None
    grouped_by: str = ""
    """What names the groups, such as a column; '' if only equal records form them."""
    choosing: Tensor = field(default_factory=lambda: torch.zeros(0, dtype=torch.bool))
    """The mask of the held-out records in the choosing half, bool [n] (`held_out.choosing`)."""
    held_out_by: str = ""
    """What has decided the split: "digest" (a hash of each record or group), "position" (the row
    number), or "source" (the source has its own test samples).
    """
    fingerprint: str = ""
    """A hash of the records and of which are held out, whatever their order. It stays on this
    machine.
    """
    records: Records | None = field(default=None, compare=False, repr=False)
    """The digests of all records. They stay on this machine too."""
    changed: str = ""
    """A note on how the data have changed since the run last read them; '' if they have not."""
    missing: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """For each input column of a table: its empty cells in training rows, and in held-out rows."""
    rows_without_target: int = 0  # the rows of a table that were dropped for lack of a target
    base: Base | None = None
    """The base that has made the inputs of pictures or texts."""
    bases_dir: str = ""
    """The folder in which the base is stored; '' for the current user's folder."""
    site: str = ""
    """The site of these records, if it has its own intercept or baseline hazard; else ''."""
    site_without_intercept: str = ""
    """The site's name, if the job gives it an intercept but it has too few records; else ''."""

    def __post_init__(self) -> None:
        if len(self.choosing) != len(self.y_test):  # no mask was given for these held-out records
            object.__setattr__(self, "choosing", choosing(self.y_test, self.test_groups))

    @property
    def notes(self) -> tuple[str, ...]:
        """The `messages` in the terminal's wording."""
        return tuple(map(str, self.messages))

    @property
    def held_out_groups(self) -> int:
        """The number of held-out groups, or records."""
        return len(self.y_test if self.test_groups is None else torch.unique(self.test_groups))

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
        x = select(self.x_train, chosen)
        y = self.y_train[chosen]
        groups = None if self.train_groups is None else self.train_groups[chosen]
        return replace(self, x_train=x, y_train=y, train_groups=groups)


def load(
    data: job.Data,
    source_override: str,
    data_dir: str,
    seed: int,
    own: OwnTable | None = None,
    run: Path | None = None,
) -> Dataset:
    """Load a data set. Raises LearnerError (data) for anything missing, unreadable or unusable.

    - `source_override`: this peer's own source; '' for the job's source.
    - `data_dir`: where torchvision stores data sets.
    - `run`: the checkpoint folder of a run whose split to use. It is only read.
    """
    return load_for_run(data, source_override, data_dir, seed, own, _past(run, source_override))[0]


def load_job(
    settings: job.Job,
    source_override: str = "",
    data_dir: str = "",
    own: OwnTable | None = None,
    run: Path | None = None,
    *,
    bases_dir: str = "",
) -> Dataset:
    """Like `load`, but the job's base, if any, makes the inputs. `bases_dir` is the folder of
    bases, '' for the current user's. Raises LearnerError.
    """
    past = _past(run, source_override)
    setting = Setting(bases_dir)
    return load_job_for_run(settings, source_override, data_dir, own, past, setting)[0]


def load_job_for_run(
    settings: job.Job,
    source_override: str,
    data_dir: str,
    own: OwnTable | None,
    past: Past | None,
    setting: Setting,
) -> tuple[Dataset, History | None]:
    """Like `load_for_run`, but the job's base, if any, makes the inputs. `setting` has the base's
    folder and device."""
    encoding = None
    if settings.model.base and not settings.trains_script:
        from learner.data.features.bases import encoding_of

        encoding = encoding_of(settings, source_override, setting)
    dataset, history = load_for_run(
        settings.data,
        source_override,
        data_dir,
        settings.seed,
        own,
        past,
        encoding,
        is_private=settings.privacy.active,
    )
    if encoding is not None:
        messages = (*dataset.messages, *map(Message.of, encoding.notes))
        dataset = replace(
            dataset, base=settings.base, bases_dir=setting.bases_dir, messages=messages
        )
    return dataset, history


def _past(run: Path | None, source_override: str) -> Past | None:
    """Return the split that a run has stored; None without a run, or if it has no split yet."""
    past = None if run is None else past_of(run, source_override)
    return None if past is None or past.is_new else past


def load_for_run(
    data: job.Data,
    source_override: str,
    data_dir: str,
    seed: int,
    own: OwnTable | None,
    past: Past | None,
    encoding: Encoding | None = None,
    *,
    is_private: bool = False,
) -> tuple[Dataset, History | None]:
    """Like `load`, but keep the run's stored split, `past`, which is None outside a run. Then, and
    for built-in data, the returned history is None. `encoding` applies a base to the records.
    """
    source = source_override or data.source
    if source == "none":  # a job without data gets an empty data set
        nothing = torch.empty(0, 1)
        labels = torch.empty(0, dtype=torch.long)
        return Dataset(nothing, labels, nothing, labels, classes=2), None
    from learner.data.loading import read_and_split

    return read_and_split(
        data, source, data_dir, seed, own=own, past=past, encoding=encoding, is_private=is_private
    )


def privacy_notes(settings: job.Job, dataset: Dataset) -> tuple[str, ...]:
    """Return a warning if a job with differential privacy has several records of one person."""
    if not settings.privacy.active or not dataset.grouped_by or dataset.train_groups is None:
        return ()
    most = int(dataset.train_groups.bincount().max())
    note = (
        f"ε protects one record, not a group ({dataset.grouped_by}): the largest has {most}"
        f" training records, and so up to {most} times the ε"
    )
    return (note,) if most > 1 else ()


def samples(
    x: Any,
    y: Any,
    source: str,
    target: str = tasks.DEFAULT,
    *,
    have_pixels: bool = False,
    preparation: int = UNNAMED,
) -> tuple[Inputs, Tensor]:
    """Check arrays, tensors or a reader, and convert them to (x float32 [n, …], y); see `arrays`.
    Raises LearnerError (data).
    """
    inputs: Inputs = x
    if not hasattr(x, "read"):  # a reader converts its samples itself
        inputs = arrays.inputs(x, source, have_pixels=have_pixels, preparation=preparation)
    targets = arrays.targets(y, tasks.task_named(target), source)
    if inputs.shape[0] != len(targets):
        raise LearnerError(
            "data", f"{source}: x has {inputs.shape[0]} samples, y has {len(targets)}"
        )
    return inputs, targets
