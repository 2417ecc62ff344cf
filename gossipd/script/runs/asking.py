"""Sends a script's request for its run, and deals with an edit of the leader's script.

The daemon begins a new run after an edit, unless the edited script's last run is unfinished. The
owner is then asked. Without a terminal the run goes on, because a batch job that was requeued must
not lose its progress. The run's record shows the edit. An entry of the queue keeps its code, so
other code is another entry, and begins a new run.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from typing import TYPE_CHECKING, Any

from gossipd.client import ControlError, Target, call
from gossipd.script.runs.code import own_digest
from gossipd.script.runs.config import fresh_after
from gossipd.script.runs.config_values import FRESH, QUEUED, START, Config
from gossipd.script.terminal import say
from gossipd.system.console import can_ask

if TYPE_CHECKING:
    from gossipd.api.scripts import FoundRun

EDITED = "the script's code has changed, and its last run is not finished"
QUESTION = "go on with that run? If not, a new run begins [y/N]"
GOES_ON = "that run goes on with the new code. To begin a new run instead: gossipd run --fresh"

_said: set[str] = set()  # a script asks many times, and for each fold


def ask_for_run(target: Target, name: str, config: Config, experiment: int | None) -> FoundRun:
    """Call `script.find_run`, whose parameters these are. Raises ControlError."""
    answer = _call(target, name, config, experiment)
    if answer.get("is_edited") and _say_once(EDITED) and not _wants_to_go_on():
        os.environ[FRESH] = str(call(target, "job.show")["version"])
        answer = _call(target, name, config, experiment)
    for note in answer.get("notes", ()):
        _say_once(note)
    return answer


def record_code(target: Target, run: str) -> None:
    """Tell the daemon with which code this script trains a run. If that fails, the run's record
    only lacks it."""
    if digest := own_digest():
        with contextlib.suppress(ControlError):
            call(target, "script.record_code", {"run": run, "digest": digest})


def _call(target: Target, name: str, config: Config, experiment: int | None) -> FoundRun:
    params: dict[str, Any] = {
        "name": name,
        "config": config,
        "experiment": experiment,
        "fresh_after": fresh_after(),
        "digest": own_digest(),
    }
    if start := os.environ.get(START):
        params["start"] = json.loads(start)
    return call(target, "script.find_run", params)


def _say_once(text: str) -> bool:
    """Returns whether the text is new."""
    if text in _said:
        return False
    _said.add(text)
    say(text)
    return True


def _wants_to_go_on() -> bool:
    if QUEUED in os.environ:
        return False
    if not can_ask():
        say(GOES_ON)
        return True
    say(QUESTION)
    return sys.stdin.readline().strip().lower() in ("y", "yes")
