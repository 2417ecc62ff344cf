"""Warns a script, right after `attach`, if it has got an old model where it may expect a new one.

A script that attaches to an existing run gets that run's stored model. This surprises a user who
starts a script again, or trains several folds.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Mapping

from gossipd.script.processes.preemption import is_preempted
from gossipd.script.protocol import Refused
from gossipd.script.runs.finding import RunRequest
from gossipd.script.terminal import say

NO_STEP = (
    "no step was taken: {run} had ended already, so this script has its old model{differences}. To"
    " repeat the whole experiment, the leader would use gossipd run --fresh"
)
GOES_ON = (
    "{run} goes on from its stored model{differences}. To train anew, the leader starts the script"
    " with gossipd run --fresh"
)
MISSED = "no step was taken: the others have trained {run} without this peer's records"
SECOND_MODEL = (
    "{run} has ended, and this process has attached another model to it before. This one would take"
    " no step, and get the same weights"
)
SAME_RUN = (
    "WARNING: this process has attached another model to {run} before. This one has got ITS"
    " weights, and goes on from there"
)
RUN_FOR_EACH = (
    "To train several models, such as folds, give each a run of its own:"
    ' gossipd.attach(model, optimizer, run=f"fold{fold}")'
)


class _Attached(threading.local):
    """What this thread has attached so far."""

    def __init__(self) -> None:
        self.runs: set[tuple[str, str]] = set()  # each is a daemon's socket and a run's id
        self.is_last_model: Callable[[object], bool] = lambda _: False


_attached = _Attached()


def check_first_model(
    model: object, request: RunRequest, *, is_finished: bool, optimizer: Mapping[str, str]
) -> None:
    """Print a warning if the script has just got a stored model, or continues a run with other
    optimizer settings than the run began with.

    `optimizer` has the script's settings by name, and `is_finished` is true if the run has ended.
    Raises Refused if the thread attaches a second model to a finished run.
    """
    assert request.welcome is not None
    key = (request.socket, request.welcome.run)
    is_second_model = key in _attached.runs and not _attached.is_last_model(model)
    _attached.runs.add(key)
    _attached.is_last_model = _recognizer_of(model)
    differences = _differences(request.welcome.optimizer, optimizer)
    if not is_finished:
        if is_second_model:
            say(f"{SAME_RUN.format(run=request)}. {RUN_FOR_EACH}")
        if differences:
            say(GOES_ON.format(run=request, differences=differences))
    elif not is_preempted():  # no warning if a scheduler is ending the script anyway
        if is_second_model:
            raise Refused(f"{SECOND_MODEL.format(run=request)}. {RUN_FOR_EACH}")
        warning = MISSED if request.welcome.is_from_neighbour else NO_STEP
        say(warning.format(run=request, differences=differences))


def _recognizer_of(model: object) -> Callable[[object], bool]:
    """Return a test for this same model. If possible, the test does not keep the model alive."""
    try:
        reference = weakref.ref(_lasting_part(model))
    except TypeError:  # a dictionary whose values the script may replace in each step
        return lambda other: other is model
    return lambda other: _lasting_part(other) is reference()


def _lasting_part(model: object) -> object:
    """Return an object that identifies the model and allows a weak reference. A dictionary allows
    no weak reference, so one of its trained tensors is returned in its place.
    """
    values = model.values() if isinstance(model, Mapping) else ()
    return next((value for value in values if getattr(value, "requires_grad", False)), model)


def _differences(of_run: Mapping[str, str], own: Mapping[str, str]) -> str:
    """Return a clause on the optimizer's settings that differ from the run's; '' if none does."""
    names = [name for name in of_run if name in own and of_run[name] != own[name]]
    if not names:
        return ""
    before = "; ".join(f"{name} {of_run[name]}" for name in names)
    now = "; ".join(f"{name} {own[name]}" for name in names)
    return f". That was trained with {before}, but this script has {now}"
