"""Keep a script from taking an old model for a new one, right after `attach`."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Mapping

from gossipd.script.preemption import is_preempted
from gossipd.script.protocol import Refused
from gossipd.script.runs import RunRequest
from gossipd.script.terminal import say

NO_STEP = (
    "no step was taken: {run} had ended already, so this script has its old model{differences}. To"
    " repeat the whole experiment, the founder would use gossipd run --fresh"
)
GOES_ON = (
    "{run} goes on from its stored model{differences}. To train anew, the founder starts the script"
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
    """The runs to which this thread has attached, each as the daemon's socket and the run's id."""

    def __init__(self) -> None:
        self.runs: set[tuple[str, str]] = set()
        self.last_model: Callable[[], object] = lambda: None


_attached = _Attached()


def check_first_model(
    model: object, request: RunRequest, *, is_finished: bool, optimizer: Mapping[str, str]
) -> None:
    """Say if a script has just got an old model, or goes on with other `optimizer` settings than
    its run has. Raises Refused for a second `model` of a run that `is_finished`."""
    assert request.welcome is not None
    key = (request.socket, request.welcome.run)
    is_second_model = key in _attached.runs and _attached.last_model() is not model
    _attached.runs.add(key)
    _attached.last_model = _reference_to(model)
    differences = _differences(request.welcome.optimizer, optimizer)
    if not is_finished:
        if is_second_model:
            say(f"{SAME_RUN.format(run=request)}. {RUN_FOR_EACH}")
        if differences:
            say(GOES_ON.format(run=request, differences=differences))
    elif not is_preempted():
        if is_second_model:
            raise Refused(f"{SECOND_MODEL.format(run=request)}. {RUN_FOR_EACH}")
        template = MISSED if request.welcome.is_from_neighbour else NO_STEP
        say(template.format(run=request, differences=differences))


def _reference_to(model: object) -> Callable[[], object]:
    """Refer to a model without keeping its memory, if Python can: not for a dictionary."""
    try:
        return weakref.ref(model)
    except TypeError:
        return lambda: model


def _differences(of_run: Mapping[str, str], own: Mapping[str, str]) -> str:
    """Return a clause on the optimizer's settings that differ from the run's; '' if none does."""
    names = [name for name in of_run if name in own and of_run[name] != own[name]]
    if not names:
        return ""
    before = "; ".join(f"{name} {of_run[name]}" for name in names)
    now = "; ".join(f"{name} {own[name]}" for name in names)
    return f". That was trained with {before}, but this script has {now}"
