"""Keeps the candidates for a run's best model, and passes their files to a script.

`learner.protocol.candidates` describes the files. Beside them, CHOSEN says which one is the best so
far. So a script gets that model even if it asks for a run that has ended long ago.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.script.transport.segments import BYTES_PER_VALUE
from gossipd.system.files import view_file, write_whole
from learner.aggregation.mean import finite_rows
from learner.errors import LearnerError
from learner.model.checkpoint import export_contents
from learner.model.new_file import NewFile
from learner.model.vector import Layout
from learner.protocol.candidates import CHOSEN, FOLDER, ChooseCandidate
from learner.script.shared_model import NamedTensors


def path_of(run: Path, sha256: str) -> Path:
    """`run` is the folder of the run's checkpoints."""
    return run / FOLDER / sha256


def sha256_of(vector: Tensor) -> str:
    """Return the name of the file of a model, float32 [d]."""
    return hashlib.sha256(vector.numpy().data.cast("B")).hexdigest()


class NewCandidate(NewFile):
    """A model, float32 [d], that is being stored."""

    is_private = True

    def __init__(self, path: Path, vector: Tensor) -> None:
        super().__init__(path, {"x": vector}, None, vector=vector)

    def _prepare_folder(self) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)

    def _failure(self, reason: str) -> str:
        return f"cannot write {self.path}: {reason}"


class NewBestModel(NewFile):
    """The export of a stored candidate. Completing it checks the candidate first, and marks it as
    CHOSEN. It raises LearnerError (checkpoint) for a damaged one."""

    def __init__(
        self, run: Path, chosen: ChooseCandidate, layout: Layout, description: Mapping[str, Any]
    ) -> None:
        self._run = run
        self._chosen = chosen
        self._source = path_of(run, chosen.sha256)
        self._vector: Tensor | None = _view(self._source, layout.dimension)
        contents = export_contents(NamedTensors(layout, self._vector), description)
        super().__init__(Path(chosen.path), *contents)

    def complete(self) -> None:
        super().complete()
        fields = asdict(self._chosen)
        del fields["in_background"]
        with self._explaining_errors():
            write_whole(self._run / FOLDER / CHOSEN, json.dumps(fields).encode(), private=True)

    def _write_rest(self) -> None:
        assert self._vector is not None
        _check(self._source, self._vector)
        self._vector = None  # so that the mapping ends with the last piece
        super()._write_rest()


def read(run: Path, sha256: str, dimension: int) -> Tensor:
    """Return a stored model, float32 [dimension]. Raises LearnerError (checkpoint)."""
    path = path_of(run, sha256)
    vector = _view(path, dimension)
    _check(path, vector)
    return vector


def _view(path: Path, dimension: int) -> Tensor:
    try:
        data = view_file(path)
    except OSError as error:
        raise LearnerError("checkpoint", f"cannot read {path}: {error.strerror}") from None
    if len(data) != BYTES_PER_VALUE * dimension:
        raise LearnerError("checkpoint", f"{path} is damaged")
    return torch.frombuffer(data, dtype=torch.float32)


def _check(path: Path, vector: Tensor) -> None:
    if sha256_of(vector) != path.name:
        raise LearnerError("checkpoint", f"{path} is damaged")
    if not all(finite_rows(vector[None])):
        raise LearnerError("checkpoint", f"the weights in {path} are not finite")


def send_chosen(run: Path, dimension: int, send: Callable[..., None]) -> None:
    """Send the message `best`, if the run has chosen a model of this size. Without it, the script
    says that it has none."""
    with contextlib.suppress(OSError, ValueError):
        chosen = json.loads((run / FOLDER / CHOSEN).read_bytes())
        path = path_of(run, chosen["sha256"])
        if path.stat().st_size == BYTES_PER_VALUE * dimension:
            with path.open("rb") as file:
                send("best", segments=[file.fileno()], **chosen)
