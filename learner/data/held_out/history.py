"""What a run remembers of its records: which it has trained on, and which it holds out.

The file lies beside the run's checkpoints, and is deleted with them. Trying all likely values
reverses its digests, so it is a copy of the data (`daemon.storage.record_hashes`). A second file
has the run's *summary*: the sides without the digests. After a restore or a deletion, it gives the
history back if the records are still the same, in the same order.
"""

from __future__ import annotations

import contextlib
import json
import zipfile
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any

import numpy
import safetensors

from gossipd.inputs.preparation import BY_RECORD
from gossipd.system.files import whole_file
from learner.data.held_out.digests import Digests
from learner.job.data_sources import BUILT_IN
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.metadata.checkpoint_metadata import (
    RECORDS,
    SPLIT,
    NoCheckpoint,
    checkpoint_files,
    read_checkpoint_metadata,
    read_meaning,
)
from learner.metadata.fingerprints import one_way
from learner.schema import SchemaError

FILE = RECORDS
# The sides of a record. An unused one would be held out, but was trained on before.
TRAINING = 0
HELD_OUT = 1
UNUSED = 2
Sides = numpy.ndarray[Any, numpy.dtype[numpy.uint8]]
UNREADABLE = (OSError, ValueError, TypeError, KeyError, EOFError, zipfile.BadZipFile)
ORDER_OF_BATCHES = "batches.0.order"  # in a checkpoint: a number for each training sample


def _none() -> Digests:
    return numpy.empty(0, numpy.uint64)


@dataclass(frozen=True, slots=True)
class History:
    """The data as they were last read: `sides`, and `keys`, `groups` and `names` as in `Records`
    (empty for None). `former_keys` and `former_groups` were trained on before that.

    `share` was to be held out. `is_counted`: equal rows were told apart. `is_shared`: other peers
    have the same data set. `reading` is a digest of the records in their order and of the settings,
    `fingerprint` one of the records and their sides. `shown_fingerprint` stands for that elsewhere,
    and `held_out_by` is as in `Dataset`. `changed` says how the data last changed, after round
    `since`; `doubt` why held-out records may have been trained on."""

    sides: Sides
    keys: Digests
    groups: Digests = field(default_factory=_none)
    names: Digests = field(default_factory=_none)
    former_keys: Digests = field(default_factory=_none)
    former_groups: Digests = field(default_factory=_none)
    share: float = 0.0
    is_counted: bool = False
    is_shared: bool = False
    held_out_by: str = ""
    reading: str = ""
    fingerprint: str = ""
    changed: str = ""
    since: int = 0
    doubt: str = ""
    shown_fingerprint: str = ""

    def summary(self) -> History:
        """Return what a backup may have of it."""
        return replace(
            self,
            keys=_none(),
            groups=_none(),
            names=_none(),
            former_keys=_none(),
            former_groups=_none(),
            reading=one_way(self.reading),
            fingerprint="",
        )


@dataclass(frozen=True, slots=True)
class ByPosition:
    """How a run of an earlier release has split its data. `samples`: on how many it has trained,
    0 if that is not known."""

    seed: int
    holdout: float
    samples: int = 0


@dataclass(frozen=True, slots=True)
class Past:
    """What is known of the records that a model was trained on: a `history`, or `by_position`, or
    nothing for a new model. `is_inherited`: it is that of an earlier run. `is_lost`: the file is
    damaged or gone, and at most its `summary` is left."""

    is_shared: bool
    history: History | None = None
    by_position: ByPosition | None = None
    is_inherited: bool = False
    is_lost: bool = False
    summary: History | None = None

    @property
    def is_new(self) -> bool:
        """Whether the run has neither read data nor trained."""
        return self.history is None and self.by_position is None and not self.is_lost


def past_of(folder: Path, source_override: str) -> Past:
    """What the run with this checkpoint folder has trained on. `source_override` is the data
    source of this peer's configuration."""
    try:
        history = _read(folder / FILE)
        return Past(history.is_shared, history)
    except FileNotFoundError:
        is_lost = False
    except UNREADABLE:
        is_lost = True
    with contextlib.suppress(*UNREADABLE):
        summary = _read(folder / SPLIT)
        return Past(summary.is_shared, is_lost=True, summary=summary)
    for path in checkpoint_files(folder):
        try:
            facts = read_checkpoint_metadata(path)
            meaning = read_meaning(path)
            job = job_from_json(facts.job, source="the checkpoint", limit=MAX_WHOLE_JOB_BYTES)
            samples = _samples_in(path)
        except (OSError, NoCheckpoint, SchemaError, safetensors.SafetensorError):
            continue
        is_shared = job.partition.kind != "none" and not source_override
        if not facts.trained or (job.data.source in BUILT_IN and not source_override):
            return Past(is_shared)
        if is_lost or meaning.get("preparation", 0) >= BY_RECORD:
            return Past(is_shared, is_lost=True)
        known = ByPosition(job.seed, job.data.holdout, 0 if is_shared else samples)
        return Past(is_shared, by_position=known)
    return Past(is_shared=False)


def write(folder: Path, history: History) -> None:
    """Replace the run's files, each atomically. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    _write(folder / SPLIT, history.summary())
    _write(folder / FILE, history)


def has_summary(folder: Path) -> bool:
    """Whether a run has one. Releases up to 0.5.0 have written none."""
    return (folder / SPLIT).exists()


def _write(path: Path, history: History) -> None:
    given = {one.name: getattr(history, one.name) for one in fields(History)}
    arrays: dict[str, Any] = {
        name: given.pop(name) for name in [*given] if isinstance(given[name], numpy.ndarray)
    }
    with whole_file(path, private=True, sync="contents") as file:
        numpy.savez(file, facts=numpy.array(json.dumps(given)), **arrays)


def _read(path: Path) -> History:
    with path.open("rb") as file, numpy.load(file, allow_pickle=False) as archive:
        found = {name: archive[name] for name in archive.files}
    found |= json.loads(str(found.pop("facts")))
    # Releases up to 0.5.0 have shown the fingerprint itself, and their runs' results name it.
    found.setdefault("shown_fingerprint", found["fingerprint"])
    history = History(**{one.name: found[one.name] for one in fields(History)})
    if {len(history.keys), len(history.groups), len(history.names)} - {0, len(history.sides)}:
        raise ValueError("its arrays have different lengths")
    return history


def _samples_in(checkpoint: Path) -> int:
    with safetensors.safe_open(checkpoint, "numpy") as file:
        names = file.keys()
        return file.get_slice(ORDER_OF_BATCHES).get_shape()[0] if ORDER_OF_BATCHES in names else 0
