"""The learner's commands that read or replace the whole model: for joining peers, and in files."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Replace the model by the weighted average of the payload and continue at `round`.

    Payload: float32 [len(weights), dimension], models only; `weights` are positive and need not
    sum to 1. `earlier`: the rounds that they were trained in earlier runs. Resets the optimizer.
    With `fragment` > 0, the payload has this fragment of the models, and the last one of them
    `is_last`. Answered by Bootstrapped.
    """

    round: int
    weights: tuple[float, ...]
    earlier: int = 0
    fragment: int = 0
    is_last: bool = True


@dataclass(frozen=True, slots=True)
class Bootstrapped:
    """The averaged model's own held-out accuracy (a fraction) and loss, before any local step."""

    round: int
    accuracy: float | None
    test_loss: float | None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Return the current model. Answered by SnapshotTaken with payload float32 [dimension].

    With `fragment` > 0, the payload is that part of the model; parts that are requested one after
    the other are of the same round. With `sent`, which needs gossip.wire topk, it is this peer's
    public copy after the last message (see Mix), and the reply has that message's round.
    """

    fragment: int = 0
    sent: bool = False


@dataclass(frozen=True, slots=True)
class SnapshotTaken:
    round: int


@dataclass(frozen=True, slots=True)
class Export:
    """Write the current model to `path` as safetensors: as the last one, or as the best one if it
    was `chosen_on` records (`model_figures`). Answered by Exported."""

    path: str
    chosen_on: str = ""


@dataclass(frozen=True, slots=True)
class Exported:
    path: str
    size_bytes: int
    figures: dict[str, Any] = field(default_factory=dict)  # of this model, if they are known


@dataclass(frozen=True, slots=True)
class HashModel:
    """Hash the tensors that Export would write. Answered by ModelHashed."""


@dataclass(frozen=True, slots=True)
class ModelHashed:
    """`sha256`: see `learner.metadata.model_hash`. `shared_sha256`: of the values that peers
    exchange, without personal layers and counters. These are the `shared_ranges` of its vector."""

    sha256: str
    shared_sha256: str
    shared_ranges: tuple[tuple[int, int], ...] = ()


@dataclass(frozen=True, slots=True)
class Import:
    """Replace the model by that of the safetensors file `path`, a state_dict or a checkpoint. Keeps
    the round and resets the optimizer. Answered by Imported."""

    path: str


@dataclass(frozen=True, slots=True)
class Imported:
    """The file's model on the held-out data, before any local step, and as in Configured how many
    rounds count as `trained` from now on."""

    path: str
    round: int
    trained: int
    accuracy: float | None
    test_loss: float | None


@dataclass(frozen=True, slots=True)
class SaveCheckpoint:
    """Write a checkpoint, atomically. In the middle of a round, a resumed learner does the
    remaining batches. Answered by CheckpointSaved or Failed('disk', …). `evaluates`: first, so that
    the model's figures are known."""

    evaluates: bool = False


@dataclass(frozen=True, slots=True)
class CheckpointSaved:
    path: str
    round: int
    seconds: float
    figures: dict[str, Any] = field(default_factory=dict)  # as in Exported
