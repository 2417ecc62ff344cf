"""Keeps the candidates for a run's best model, and passes their files to a script.

`learner.protocol.candidates` describes the files. Beside them, CHOSEN says which one is the best so
far. So a script gets that model even if it asks for a run that has ended long ago.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import torch
from torch import Tensor

from gossipd.script.transport.segments import BYTES_PER_VALUE
from gossipd.system.files import view_file, write_whole
from learner.aggregation.mean import finite_rows
from learner.errors import LearnerError
from learner.protocol.candidates import CHOSEN, FOLDER, ChooseCandidate


def path_of(run: Path, sha256: str) -> Path:
    """`run` is the folder of the run's checkpoints."""
    return run / FOLDER / sha256


def sha256_of(vector: Tensor) -> str:
    """Return the name of the file of a model, float32 [d]."""
    return hashlib.sha256(vector.numpy().data.cast("B")).hexdigest()


def write(run: Path, vector: Tensor) -> str:
    """Store a model, float32 [d], and return its SHA-256. Raises LearnerError (disk)."""
    sha256 = sha256_of(vector)
    _write_file(path_of(run, sha256), vector.numpy().data.cast("B"))
    return sha256


def read(run: Path, sha256: str, dimension: int) -> Tensor:
    """Return a stored model, float32 [dimension]. Raises LearnerError (checkpoint)."""
    path = path_of(run, sha256)
    try:
        data = view_file(path)
    except OSError as error:
        raise LearnerError("checkpoint", f"cannot read {path}: {error.strerror}") from None
    if len(data) != BYTES_PER_VALUE * dimension or hashlib.sha256(data).hexdigest() != sha256:
        raise LearnerError("checkpoint", f"{path} is damaged")
    vector = torch.frombuffer(data, dtype=torch.float32)
    if not all(finite_rows(vector[None])):
        raise LearnerError("checkpoint", f"the weights in {path} are not finite")
    return vector


def mark_chosen(run: Path, chosen: ChooseCandidate) -> None:
    """Raises LearnerError (disk)."""
    _write_file(run / FOLDER / CHOSEN, json.dumps(asdict(chosen)).encode())


def send_chosen(run: Path, dimension: int, send: Callable[..., None]) -> None:
    """Send the message `best`, if the run has chosen a model of this size. Without it, the script
    says that it has none."""
    with contextlib.suppress(OSError, ValueError):
        chosen = json.loads((run / FOLDER / CHOSEN).read_bytes())
        path = path_of(run, chosen["sha256"])
        if path.stat().st_size == BYTES_PER_VALUE * dimension:
            with path.open("rb") as file:
                send("best", segments=[file.fileno()], **chosen)


def _write_file(path: Path, data: bytes | memoryview) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(path, data, private=True)
    except OSError as error:
        raise LearnerError("disk", f"cannot write {path}: {error.strerror or error}") from None
