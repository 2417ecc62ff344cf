"""Tells a script, before `attach`, which run it will train. Implements `gossipd.run_folder`.

A run's id is that of a job's version, which does not exist before the leader attaches, and changes
if an interrupted run is submitted again. So a run is identified here by its experiment's number,
its name and its config.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path

from gossipd.client import (
    TIMED_OUT,
    UNREACHABLE,
    ControlError,
    Target,
    call,
    laboratory_folder,
    locate,
)
from gossipd.script.processes.preemption import refuse_if_preempted
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.processes.ranks import current_ranks, in_first_process
from gossipd.script.protocol import NotRunning, Refused
from gossipd.script.runs.asking import ask_for_run
from gossipd.script.runs.config import (
    declared_config,
    why_await_next_experiment,
)
from gossipd.script.runs.finding import check_run_name
from gossipd.script.runs.old_daemon import refusal_for
from gossipd.script.terminal import Waiting

NEEDS_CONFIG = (
    "gossipd knows a run by its config and its name. Call gossipd.config before gossipd.run_folder,"
    ' or pass the same run="name" to run_folder and to attach'
)
MAX_NAME_IN_PATH = 40  # characters


@dataclass(frozen=True, slots=True)
class RunIdentity:
    """The run that the next `attach` gets, or that the last one has got."""

    name: str
    experiment: int = 0  # its number; 0 for a plain script
    is_new: bool = False  # true if it is known that no script has begun the run yet

    @property
    def is_plain(self) -> bool:
        """Whether the script has neither a config nor a name for its run."""
        return not (self.name or declared_config().values)

    def key(self, owner: str = "") -> str:
        """Return a text that can be a folder's name, and differs between runs and `owner`s."""
        described = json.dumps([owner, self.name, declared_config().values], sort_keys=True)
        digest = hashlib.sha256(described.encode()).hexdigest()[:8]
        name = re.sub(r"[^A-Za-z0-9_]+", "_", self.name)[:MAX_NAME_IN_PATH]
        return "-".join(filter(None, [str(self.experiment), name, digest]))


def run_folder(
    base: str | os.PathLike[str] = "runs",
    *,
    run: str = "",
    data_dir: str | os.PathLike[str] | None = None,
    alone: bool = False,
) -> Path:
    """Return this owner's folder for the run that the script trains, and create it within `base`.

    A script that starts again gets the same folder. Other values in `gossipd.config`, another name,
    or `gossipd run --fresh` give a new one. So keep checkpoints and the optimizer's state there.

    Call it after `gossipd.config`, before or after `attach`; with torch.distributed, in every
    process. `run`, `data_dir` and `alone` are as in `attach`.

    Raises NotRunning without a daemon, Refused for a script with neither a config nor a name for
    its run, and OSError if the folder cannot be created.
    """
    check_run_name(run)
    if RunIdentity(run).is_plain:
        raise Refused(NEEDS_CONFIG)
    if (laboratory := laboratory_folder()) is not None:
        key = RunIdentity(run).key(owner=str(laboratory))
    elif alone or is_alone():
        key = RunIdentity(run).key()
    else:
        target = locate(data_dir=data_dir)
        key = in_first_process(current_ranks(), lambda: _own_key(target, run))
    folder = Path(base) / key
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def _own_key(target: Target, name: str) -> str:
    """Include the peer's id, because several daemons may start their scripts in one folder."""
    try:
        return identify(target, name).key(owner=call(target, "node.info")["peer"])
    except ControlError as error:
        if error.exit_code == UNREACHABLE:
            hint = "or set GOSSIPD_ALONE=1 to train without a network"
            raise NotRunning(f"{error}, {hint}") from None
        raise refusal_for(error, target) from None


def identify(target: Target, name: str) -> RunIdentity:
    """Ask the daemon for the run, unless the script knows its experiment. Waits if the leader has
    yet to begin that. Raises ControlError, or Refused if the daemon refuses the script."""
    declared = declared_config()
    if number := declared.experiments.get(str(target.socket_path)) or declared.followed:
        return RunIdentity(name, number)
    waiting = Waiting()
    while True:
        refuse_if_preempted()
        try:
            answer = ask_for_run(target, name, declared.values, experiment=None)
        except ControlError as error:
            if error.exit_code != TIMED_OUT:
                raise
            waiting.pause(str(error))
            continue
        number = answer["experiment"]
        if RunIdentity(name).is_plain:
            return RunIdentity(name, is_new=answer["action"] == "submit")
        if answer["action"] == "refuse":
            raise Refused(answer["reason"])
        if answer["action"] == "submit":
            # An experiment has the number of the version that begins it. An id begins with that.
            current_version = int(answer["run"].partition("-")[0] or 0)
            return RunIdentity(name, number, is_new=number > current_version)
        reason = answer["reason"] if answer["action"] == "wait" else ""
        if not (reason := reason or why_await_next_experiment(answer)):
            return RunIdentity(name, number)
        if answer["action"] == "wait" and number:  # for another run of the same experiment
            return RunIdentity(name, number)
        waiting.pause(reason)
