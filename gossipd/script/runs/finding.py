"""Asks the daemon to which run a script should attach, and submits that run if it is new.

The daemon decides, in `daemon.job.scripts.finding`. A plain script attaches to the current job.
"""

from __future__ import annotations

import json
import math
import threading
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.client import MAX_TIMEOUT_S, TIMED_OUT, UNREACHABLE, ControlError, Target, call
from gossipd.script.model.tensors import dimension
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import NotRunning, Refused, RunRefused, wrong_flag
from gossipd.script.runs.asking import ask_for_run
from gossipd.script.runs.config import (
    declared_config,
    set_texts,
    why_await_next_experiment,
)
from gossipd.script.runs.config_consent import confirm_keys
from gossipd.script.runs.config_values import run_in_words, why_no_text
from gossipd.script.runs.old_daemon import refusal_for
from gossipd.script.runs.run_length import JobFitter
from gossipd.script.transport.handshake import Hello, Welcome
from gossipd.script.transport.segments import BYTES_PER_VALUE

if TYPE_CHECKING:
    from gossipd.api.scripts import FoundRun

FETCH_S = 2.0  # between two requests for the model of a run that has ended without this peer
NO_CONFIG = (
    "--set has no effect, because the script has not called gossipd.config before gossipd.attach."
    " Declare its settings, as in: config = gossipd.config(lr=0.01)"
)
OTHER_CONFIGS = (
    "this script's processes have different configs: call gossipd.config in each, after"
    " torch.distributed.init_process_group"
)


@dataclass(frozen=True)
class Location:
    """The run to which a script should attach.

    - `reason`: why the script has to wait first; '' if it can attach now;
    - `run`: the run's id; '' for whichever is current;
    - `experiment`: the number of the run's experiment; 0 for a plain script;
    - `is_finished`: whether the run has ended already.
    """

    reason: str = ""
    run: str = ""
    experiment: int = 0
    is_finished: bool = False


class _ThreadHistory(threading.local):
    """What the scripts of this thread have asked for so far."""

    def __init__(self) -> None:
        self.last: dict[str, tuple[str, str]] = {}  # by a daemon's socket: the config and the name
        self.attached: set[str] = set()  # the ids of the runs


_history = _ThreadHistory()


def check_run_name(name: object) -> None:
    """Raise TypeError or ValueError unless a run can have this name."""
    if not isinstance(name, str):
        raise TypeError(f'a run\'s name is a text, as in run=f"fold{{fold}}", not {name!r}')
    if reason := why_no_text(name):
        raise ValueError(f"the run's name {reason}")


class RunRequest:
    """Finds the run for one call of `attach`, and again whenever the script has lost its learner.

    The caller repeats `locate` until no reason to wait is left, connects, and calls `on_attached`.
    """

    def __init__(self, target: Target, name: str, fitter: JobFitter, ranks: Ranks) -> None:
        """`name` is the script's name for the run, or ''. All processes call this.

        Raises Refused.
        """
        self.welcome: Welcome | None = None
        """The last welcome that the script has got."""
        self.was_finished = False
        """Whether the run had ended when the script asked for it."""
        self.socket = str(target.socket_path)
        self._target = target
        self._name = name
        self._fitter = fitter
        # The result of `gossipd.config`. Its `followed` is not 0 if the values are the leader's.
        self._declared = declared_config()
        self._is_plain = not (name or self._declared.values)
        # The number of the experiment to which the script belongs; None while that is unknown.
        self._experiment = None if self._is_plain else self._declared.experiments.get(self.socket)
        self._fetched_at = -math.inf  # when a missed run's model was last requested
        config = json.dumps(self._declared.values, sort_keys=True)
        if set_texts() and not self._declared.values and not self._declared.followed:
            raise wrong_flag(NO_CONFIG)
        if not ranks.all(ranks.share(config) == config):  # each process compares with rank 0
            raise Refused(OTHER_CONFIGS)
        last_config, last_name = _history.last.get(self.socket, ("", ""))
        self.follows_other_run = last_config == config and last_name != name
        """Whether the last `attach` was for another run of the same experiment."""
        _history.last[self.socket] = (config, name)

    def __str__(self) -> str:
        return run_in_words(self._name, self._declared.values)

    def run_id(self) -> str:
        """Return the run to which the script has connected; '' before that."""
        return self.welcome.run if self.welcome else ""

    def locate(self, hello: Hello) -> Location:
        """Ask once for the run, and submit it if it is new. Raises NotRunning or Refused."""
        try:
            answer = self._ask()
            if answer["action"] == "submit":
                return self._submit(answer, hello)
        except ControlError as error:
            if not self._is_plain:
                return self._wait_or_raise(error)
            # A plain script just tries to connect. That attempt reports a real problem.
            return self._attach_to_current_job(hello)
        if answer["action"] == "refuse":
            # RunRefused is the subclass for a script that has asked for a certain run.
            raise (Refused if self._is_plain else RunRefused)(answer["reason"])
        if answer["action"] == "wait":
            self._fetch_if_missed(answer, hello)
            return Location(reason=answer["reason"])
        if self._is_plain:
            return self._attach_to_current_job(hello)
        # A script that belongs to no experiment yet may have to wait for a newer one.
        has_experiment = self._experiment is not None or bool(self._declared.followed)
        if not has_experiment and (reason := why_await_next_experiment(answer)):
            return Location(reason=reason)
        return Location(
            run=answer["run"], experiment=answer["experiment"], is_finished=answer["is_finished"]
        )

    def on_attached(self, location: Location) -> None:
        """Remember the location: if the script has to attach again, it stays in this experiment."""
        self._experiment = location.experiment
        self.was_finished = location.is_finished
        _history.attached.add(location.run)
        if not self._is_plain:
            self._declared.experiments[self.socket] = location.experiment
        # Explain the job's algorithm only for a run that trains, and not again for each fold.
        if not (location.is_finished or self.follows_other_run):
            self._fitter.explain()

    def _attach_to_current_job(self, hello: Hello) -> Location:
        self._fitter.fit_current(hello.why_uncorrected)
        return Location()

    def _ask(self) -> FoundRun:
        return ask_for_run(self._target, self._name, self._declared.values, self._experiment)

    def _submit(self, answer: FoundRun, hello: Hello) -> Location:
        """Submit the run, and return a location that makes the script ask again. Raises Refused if
        the daemon rejects the job."""
        assert answer["job"] is not None
        uncorrected = hello.why_uncorrected
        confirm_keys(self._target, answer["unallowed_keys"])
        try:
            self._fitter.submit(answer["job"], replaces=answer["run"], uncorrected=uncorrected)
        except ControlError as error:
            if error.exit_code in (UNREACHABLE, TIMED_OUT):
                return self._wait_or_raise(error)
            # If the current run has changed, the error only means that another job came first.
            if self._ask()["run"] == answer["run"]:
                raise Refused(f"{self} cannot begin: {error}") from None
        return Location(reason=f"{self} begins")

    def _wait_or_raise(self, error: ControlError) -> Location:
        """After a timeout, make the script wait. Otherwise raise NotRunning or Refused."""
        if error.exit_code == UNREACHABLE:
            raise NotRunning(f"{error}, or set GOSSIPD_ALONE=1 to train without a network")
        if error.exit_code == TIMED_OUT:
            return Location(reason=str(error))
        raise refusal_for(error, self._target)

    def _fetch_if_missed(self, answer: FoundRun, hello: Hello) -> None:
        """Ask the daemon to fetch the run's final model, if this peer may lack it. Raises Refused.

        There are two cases:
        - the script is behind: it has not yet attached to the job's current run, `answer["run"]`.
          Then the run that it asks for may have ended without this peer;
        - the run has finished here, but its final model was lost.
        """
        is_behind = answer["run"] and answer["run"] not in _history.attached
        is_wanted = is_behind or answer["is_finished"]
        if not is_wanted or time.monotonic() - self._fetched_at < FETCH_S:
            return
        max_bytes = BYTES_PER_VALUE * dimension([*hello.parameters, *hello.buffers])
        # A large model may take long on a slow connection.
        long_timeout_target = self._target._replace(timeout_s=MAX_TIMEOUT_S)
        try:
            call(
                long_timeout_target,
                "script.fetch_model",
                {"name": self._name, "max_bytes": max_bytes},
            )
        except ControlError as error:
            self._wait_or_raise(error)  # raises, except after a timeout
        self._fetched_at = time.monotonic()
