"""Loads the final model of a finished run, for a script that asks for that run.

A script can make several runs, such as the folds of a cross-validation. It names the run in its
hello; the daemon has told it the name (`daemon.job.scripts.finding`). If that run has ended, the
script gets the final model in place of training.

The model comes from the run's last checkpoint. If the run ended without this peer, it comes from a
file that a neighbour has sent, whose name begins with RECEIVED. If the last checkpoint was lost,
`repair` writes a new checkpoint with another peer's weights.
"""

from __future__ import annotations

import contextlib
import re
from dataclasses import replace
from pathlib import Path

from torch import Tensor

from gossipd.script.transport.handshake import Hello
from gossipd.system.scratch import Scratch
from learner.aggregation.mean import finite_rows
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.metadata.checkpoint_contents import TRAINING_STATE
from learner.metadata.final_weights import RECEIVED, VALUE_BYTES, WEIGHTS_KEY, read_received
from learner.model import checkpoint
from learner.model.passing_copies import copy_row
from learner.questions import RepairCheckpoint
from learner.script.run_model import RunModel
from learner.script.shared_model import layout_of, stored_layout

MISSED = "this run has ended without this peer, and a neighbour has given its model"
NOT_USABLE = (
    "this run has ended without this peer, and a neighbour's model of it does not fit this"
    " script's, or is not finite. Use the same script as the leader"
)
DELETED = (
    "the run has ended, and its model is no longer stored here. To train it anew, its leader"
    " starts the script with gossipd run --fresh"
)


def load_finished_run(job: Job, checkpoints: Path, hello: Hello) -> tuple[RunModel, str]:
    """Return the model of the run `hello.run`, and a text that says why the run is finished.

    `checkpoints` is the directory with the folders of all runs. Raises LearnerError if the model is
    not stored, or if the script has a different model.
    """
    if not re.fullmatch(r"[\w-]+", hello.run):  # the name must not lead out of the directory
        raise LearnerError("script", f"{hello.run[:64]!r} is no run")
    path = checkpoints / hello.run
    if hello.run.startswith(RECEIVED):  # the name is that of a neighbour's file, not of a folder
        return _load_received(job, path, hello), MISSED
    layout = stored_layout(path)
    saved, _ = checkpoint.load_newest(path)
    if layout is None or saved is None:
        raise LearnerError("script", DELETED)
    model = RunModel(job, layout)
    try:
        model.restore(saved.tensors)
        model.memory.x.copy_(saved.tensors[WEIGHTS_KEY])
        model.has_weights = True
        model.admit(hello)  # raises LearnerError if the script has a different model
    except BaseException:
        model.close()
        raise
    return model, f"this run has ended earlier, after {saved.metadata.round} rounds"


def repair(question: RepairCheckpoint) -> bool:
    """Write a final checkpoint with the weights that another peer has sent.

    Only the weights in `question.ranges` are taken. The others, such as layers that are never
    exchanged, come from the newest intact checkpoint. Returns whether the ranges cover the whole
    model. Raises LearnerError, OSError.
    """
    folder = Path(question.folder)
    saved, _ = checkpoint.load_newest(folder)
    if saved is None:
        raise LearnerError("checkpoint", f"{folder} has no checkpoint that can be read")
    _, received = read_received(Path(question.received))
    weights = copy_row(Scratch(folder), saved.tensors[WEIGHTS_KEY])
    if len(received) != weights.nbytes:
        raise LearnerError("checkpoint", f"the checkpoint in {folder} is of a smaller model")
    for start, stop in question.ranges:
        part = slice(VALUE_BYTES * start, VALUE_BYTES * stop)
        _bytes_of(weights)[part] = received[part]
    # The optimizer's and the algorithm's state belong to the old weights, so drop them.
    tensors = {
        name: tensor
        for name, tensor in saved.tensors.items()
        if not name.startswith(TRAINING_STATE)
    }
    # `trained` counts the rounds of all runs. Add the rounds since the intact checkpoint.
    trained = saved.metadata.trained + question.round - saved.metadata.round
    metadata = replace(saved.metadata, round=question.round, trained=trained)
    # `meaning` has the facts for an export. Its figures describe the old weights too.
    meaning = saved.meaning | {"round": question.round, "trained": trained, "figures": {}}
    checkpoint.save(
        folder, checkpoint.Checkpoint(metadata, tensors | {WEIGHTS_KEY: weights}, meaning)
    )
    return sum(stop - start for start, stop in question.ranges) == weights.numel()


def _load_received(job: Job, path: Path, hello: Hello) -> RunModel:
    """Load a model that a neighbour has sent. If its layout is not the script's, or if it is not
    finite, delete the file and raise LearnerError.
    """
    try:
        digest, weights = read_received(path)
    except (OSError, ValueError) as error:
        raise LearnerError("script", f"the run's model cannot be read: {error}") from None
    layout = layout_of(hello, buffers=job.model.buffers == "average")
    if digest == layout.digest and len(weights) == VALUE_BYTES * layout.dimension:
        model = RunModel(job, layout)
        _bytes_of(model.memory.x)[:] = weights
        if all(finite_rows(model.memory.x)):
            return model
        model.close()
    with contextlib.suppress(OSError):
        path.unlink()  # so that the next script asks the neighbours again
    raise LearnerError("layout", NOT_USABLE)


def _bytes_of(weights: Tensor) -> memoryview:
    """Received values are copied as bytes, because they are not aligned in their file."""
    return weights.numpy().data.cast("B")
