"""Stores the history of a run's split, so that the split survives changes of the data.

The history and its summary each have a file beside the run's checkpoints, and are deleted with
them. The history counts as a copy of the data, because a record can be found from its hash by
trying all likely values (`daemon.storage.record_hashes`). So a backup has only the summary. If the
history is gone, it can be rebuilt from the summary while the records and their order are the same.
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

FILE = RECORDS  # the history's file name; the summary's file name is SPLIT
# The sides. An unused record would be held out, but was trained on before.
TRAINING = 0
HELD_OUT = 1
UNUSED = 2
Sides = numpy.ndarray[Any, numpy.dtype[numpy.uint8]]
UNREADABLE = (OSError, ValueError, TypeError, KeyError, EOFError, zipfile.BadZipFile)
# The name of a checkpoint's tensor that has one entry for each training sample.
ORDER_OF_BATCHES = "batches.0.order"


def _no_digests() -> Digests:
    return numpy.empty(0, numpy.uint64)


@dataclass(frozen=True, slots=True)
class History:
    """The split of the data as they were last read. The fields' names are the file's keys."""

    # One entry for each record. `groups` and `names` are empty if the source has none.
    sides: Sides
    keys: Digests
    groups: Digests = field(default_factory=_no_digests)  # hashes of the persons' ids
    names: Digests = field(default_factory=_no_digests)  # hashes of the files' names
    # The records and groups that the run has trained on, but that are not in training now.
    former_keys: Digests = field(default_factory=_no_digests)
    former_groups: Digests = field(default_factory=_no_digests)

    share: float = 0.0  # the fraction of the records that the job asked to hold out
    is_counted: bool = False  # whether equal rows were numbered, to give them different keys
    is_shared: bool = False  # whether other peers have the same data set
    held_out_by: str = ""  # what has decided the split: "digest", "position" or "source"
    # Two hashes of all records. Each is a sum, so the difference of two such sums could reveal one
    # record's hash. They are only shown or backed up after `one_way` has hashed them with SHA-256.
    reading: str = ""  # of the records in their order, and of the settings
    fingerprint: str = ""  # of the records and their sides, in any order
    changed: str = ""  # a sentence on the last change of the data
    since: int = 0  # the round after which that change came
    doubt: str = ""  # a warning, if the run may have trained on held-out records
    shown_fingerprint: str = ""  # `one_way(fingerprint)`

    def summary(self) -> History:
        """Return a copy without the hashes of records. A backup may contain this copy."""
        return replace(
            self,
            keys=_no_digests(),
            groups=_no_digests(),
            names=_no_digests(),
            former_keys=_no_digests(),
            former_groups=_no_digests(),
            reading=one_way(self.reading),
            fingerprint="",
        )


@dataclass(frozen=True, slots=True)
class ByPosition:
    """The split of a run from an earlier release, which chose held-out records by row number."""

    seed: int
    holdout: float
    samples: int = 0  # the number of training records, or 0 if it is not known


@dataclass(frozen=True, slots=True)
class Past:
    """All that a run's folder says about its split. For a new run, the optional fields are None."""

    is_shared: bool  # whether other peers have the same data set
    history: History | None = None
    by_position: ByPosition | None = None  # in place of a history, for a run of an earlier release
    is_inherited: bool = False  # whether the split comes from an earlier run
    is_lost: bool = False  # whether the history's file is damaged or missing
    summary: History | None = None  # the summary, if the history itself is lost

    @property
    def is_new(self) -> bool:
        """Whether the run has neither read data nor trained."""
        return self.history is None and self.by_position is None and not self.is_lost


def past_of(folder: Path, source_override: str) -> Past:
    """Read the split of the run with this checkpoint folder: from its history, else from its
    summary, else from a checkpoint. `source_override` is the data source in this peer's
    configuration."""
    try:
        history = _read(folder / FILE)
        return Past(history.is_shared, history)
    except FileNotFoundError:
        is_history_damaged = False
    except UNREADABLE:
        is_history_damaged = True
    with contextlib.suppress(*UNREADABLE):
        summary = _read(folder / SPLIT)
        return Past(summary.is_shared, is_lost=True, summary=summary)
    return _past_from_checkpoints(folder, source_override, is_history_damaged=is_history_damaged)


def _past_from_checkpoints(folder: Path, source_override: str, *, is_history_damaged: bool) -> Past:
    """Infer the split of a run that has neither a readable history nor a summary. The run is new,
    has lost both files, or is of an earlier release that split by row number.
    """
    for path in checkpoint_files(folder):
        try:
            metadata = read_checkpoint_metadata(path)
            meaning = read_meaning(path)  # describes the model's inputs and outputs
            job = job_from_json(metadata.job, source="the checkpoint", limit=MAX_WHOLE_JOB_BYTES)
            samples = _training_record_count(path)
        except (OSError, NoCheckpoint, SchemaError, safetensors.SafetensorError):
            continue
        is_shared = job.partition.kind != "none" and not source_override
        # Built-in data never change, so they need no stored split.
        has_built_in_data = job.data.source in BUILT_IN and not source_override
        if not metadata.trained or has_built_in_data:
            return Past(is_shared)
        # From version BY_RECORD on, every run that trains writes a history. So this one is lost.
        if is_history_damaged or meaning.get("preparation", 0) >= BY_RECORD:
            return Past(is_shared, is_lost=True)
        split = ByPosition(job.seed, job.data.holdout, 0 if is_shared else samples)
        return Past(is_shared, by_position=split)
    return Past(is_shared=False)  # without a readable checkpoint, the run counts as new


def write(folder: Path, history: History) -> None:
    """Replace the run's files, each atomically. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    _write(folder / SPLIT, history.summary())
    _write(folder / FILE, history)


def has_summary(folder: Path) -> bool:
    """Return whether the run has a summary file. Releases up to 0.5.0 wrote none."""
    return (folder / SPLIT).exists()


def _write(path: Path, history: History) -> None:
    values = {entry.name: getattr(history, entry.name) for entry in fields(History)}
    arrays: dict[str, Any] = {
        name: value for name, value in values.items() if isinstance(value, numpy.ndarray)
    }
    scalars = {name: value for name, value in values.items() if name not in arrays}
    with whole_file(path, private=True, sync="contents") as file:
        numpy.savez(file, facts=numpy.array(json.dumps(scalars)), **arrays)


def _read(path: Path) -> History:
    with path.open("rb") as file, numpy.load(file, allow_pickle=False) as archive:
        stored = {name: archive[name] for name in archive.files}
    stored |= json.loads(str(stored.pop("facts")))
    # Releases up to 0.5.0 showed the fingerprint itself. Keep that, because results refer to it.
    stored.setdefault("shown_fingerprint", stored["fingerprint"])
    history = History(**{entry.name: stored[entry.name] for entry in fields(History)})
    arrays = (history.keys, history.groups, history.names)
    if any(len(array) not in (0, len(history.sides)) for array in arrays):
        raise ValueError("its arrays have different lengths")
    return history


def _training_record_count(checkpoint: Path) -> int:
    """Return the number of training records according to a checkpoint, or 0."""
    with safetensors.safe_open(checkpoint, "numpy") as file:
        names = file.keys()
        return file.get_slice(ORDER_OF_BATCHES).get_shape()[0] if ORDER_OF_BATCHES in names else 0
