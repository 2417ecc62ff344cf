"""Commands that read or replace the whole model, and their replies.

Snapshot and Bootstrap copy a model to a peer that joins a run. A large model can be copied in
several fragments, which are numbered from 1. Export, Import and SaveCheckpoint use files.

With `in_background`, a large file is completed after the reply, whose `pending` is then the file's
number for CheckFile. Otherwise `pending` is 0.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Replace the model by the weighted average of other peers' models, and reset the optimizer.

    Payload: the models, float32 [len(weights), dimension], or one fragment of each model. Answered
    by Bootstrapped.
    """

    round: int  # the number of completed rounds, after which this peer continues
    weights: tuple[float, ...]  # each model's positive weight in the average, at any scale
    earlier: int = 0  # the number of rounds that trained these models in earlier runs
    fragment: int = 0  # the fragment that is in the payload; 0 for whole models
    is_last: bool = True  # true for the final fragment, which completes the model
    training: int = 0  # the count of the average (`learner.slices.training`)


@dataclass(frozen=True, slots=True)
class Bootstrapped:
    """The reply to Bootstrap: the averaged model's metrics on this peer's held-out data, before any
    local step.
    """

    round: int
    accuracy: float | None  # a fraction; None if it was not measured
    test_loss: float | None  # None if it was not measured


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Return the current model. Answered by SnapshotTaken, with the payload float32 [dimension]."""

    # The fragment to return, or 0 for the whole model. Fragments that are requested one after the
    # other all come from the same round.
    fragment: int = 0
    sent: bool = False  # if true, return the public copy instead; only top-k compression has one


@dataclass(frozen=True, slots=True)
class SnapshotTaken:
    """The reply to Snapshot."""

    round: int  # the round of this model; for a public copy, the round of the last message


@dataclass(frozen=True, slots=True)
class Export:
    """Write the current model to `path`, as a safetensors file. Answered by Exported. If `path` is
    '', the file's bytes are the reply's payload instead.
    """

    path: str
    # '' labels the file as the run's last model. For its best model, this says whether the records
    # of its metrics have also chosen it: "same records" or "other records".
    chosen_on: str = ""
    in_background: bool = False


@dataclass(frozen=True, slots=True)
class Exported:
    """The reply to Export."""

    path: str
    size_bytes: int
    figures: dict[str, Any] = field(default_factory=dict)  # the model's metrics; {} if unknown
    pending: int = 0


@dataclass(frozen=True, slots=True)
class HashModel:
    """Hash the tensors that Export would write. Answered by ModelHashed."""


@dataclass(frozen=True, slots=True)
class ModelHashed:
    """The reply to HashModel."""

    sha256: str  # the hash of all tensors (`learner.metadata.model_hash`)
    # The hash of only the values that peers exchange, by which they compare their models. It leaves
    # out personal layers, and counters such as BatchNorm's number of batches.
    shared_sha256: str
    # Where the exchanged values are in the model's flat vector, as (start, stop).
    shared_ranges: tuple[tuple[int, int], ...] = ()


@dataclass(frozen=True, slots=True)
class Import:
    """Replace the model by the weights in the safetensors file `path`, which is a state_dict or a
    checkpoint. This keeps the round and resets the optimizer. Answered by Imported.
    """

    path: str


@dataclass(frozen=True, slots=True)
class Imported:
    """The reply to Import: the new model's metrics on the held-out data, before any local step."""

    path: str
    round: int  # the completed rounds of this run
    trained: int  # the rounds of training in all runs: this peer's or the file's, whichever is more
    accuracy: float | None  # a fraction; None if it was not measured
    test_loss: float | None  # None if it was not measured


@dataclass(frozen=True, slots=True)
class SaveCheckpoint:
    """Write a checkpoint, atomically. Answered by CheckpointSaved or Failed('disk', …).

    If the checkpoint is written in the middle of a round, a learner that resumes from it trains on
    the remaining batches of that round.
    """

    evaluates: bool = False  # whether to evaluate first, so that the model's metrics are known
    in_background: bool = False


@dataclass(frozen=True, slots=True)
class CheckpointSaved:
    """The reply to SaveCheckpoint."""

    path: str
    round: int
    seconds: float  # how long the command took
    figures: dict[str, Any] = field(default_factory=dict)  # the model's metrics; {} if unknown
    pending: int = 0


@dataclass(frozen=True, slots=True)
class CheckFile:
    """Ask how a pending file stands. Answered by FileChecked, or by Failed if it cannot be written.
    The learner forgets the file when it has told its outcome."""

    number: int


@dataclass(frozen=True, slots=True)
class FileChecked:
    """The reply to CheckFile."""

    written_bytes: int
    size_bytes: int
    is_complete: bool  # whether it is on the disk, under its name
