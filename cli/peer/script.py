"""Runs `gossipd run SCRIPT`: the user's training script in the foreground, with a daemon beside it.

Rules kept here:
- a command that is refused changes nothing: its flags are checked before its job is submitted;
- a script may end before the job. A daemon that was started for it then goes on until the others
  have ended as well, so that they do not wait for it;
- after a scheduler's signal (`cli.launcher.foreground`), the launcher waits for the script, and for
  no other peer;
- the exit code is that of the script, or 128 + n if signal n came before the script's start.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import itertools
import json
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cli.control.script_metrics import final_lines
from cli.launcher.display import Display
from cli.launcher.foreground import Launcher, open_launcher, run_command
from cli.launcher.leaving import after_interrupt
from cli.launcher.unsaved_model import export_unsaved_model
from cli.launcher.watching import watching
from cli.peer.script_daemon import Interrupted, running_daemon
from cli.peer.script_job import job_to_submit
from daemon.job.life import State
from gossipd.api.scripts import RunStart
from gossipd.client import REFUSED, USAGE, ControlError, Target, connection_errors
from gossipd.daemon import Daemon
from gossipd.script.runs.attached_runs import RUNS_FILE, read_runs, runs_file
from gossipd.script.runs.code import script_among
from gossipd.script.runs.config_values import FRESH, SET, START

# The states in which a daemon still takes part in the job.
MIXING = (State.BOOTSTRAPPING, State.TRAINING, State.WAITING, State.PAUSED)
POLL_S = 0.3
# A wait is explained to the user only after this many polls.
QUIET_POLLS = 5
OCCUPIED = (
    "another training script is attached to this peer, and its run goes on; nothing was changed."
    " End that script first, or add --queue to train after it"
)


def run_script(arguments: argparse.Namespace, changes: dict[str, Any] | None) -> int:
    """Run the command `arguments.script`, and return its exit code. `changes` is the table of the
    file of --job. Raises SchemaError.
    """
    for name in (SET, FRESH, START):  # drop the variables of an outer `gossipd run`
        os.environ.pop(name, None)
    with open_launcher("gossipd run") as launcher:
        signals = launcher.signals
        display = launcher.display
        try:
            code = _run_with_daemon(arguments, changes, launcher)
        except ControlError as error:
            display.say(str(error))
            code = 128 + signals[0] if signals else error.exit_code
        except Interrupted:
            code = 128 + signals[0]
        if signals:
            name = signal.Signals(signals[0]).name
            how = "without --fresh" if arguments.fresh else "again"
            display.say(f"stopped by {name}; to continue, run the same command {how}")
        return code


def _run_with_daemon(
    arguments: argparse.Namespace, changes: dict[str, Any] | None, launcher: Launcher
) -> int:
    """Run the script, and wait for the other peers. Raises Interrupted, ControlError."""
    signals = launcher.signals
    display = launcher.display
    command = list(arguments.script)
    for flag in ("--set", "--fresh"):
        if any(word.partition("=")[0] == flag for word in command):
            display.say(f"{flag} goes to the script here; for gossipd, write it before the script")
    with running_daemon(arguments, signals, display) as running:
        daemon = running.daemon
        with watching(daemon.target, display, running.log):
            if daemon.call("script.config").get("is_occupied"):
                raise ControlError(REFUSED, OCCUPIED)
            # A peer that joins a network gets the job from there, and does not submit one.
            job = None if arguments.join else job_to_submit(daemon, changes, arguments.job)
            start = _checked_start(arguments, daemon, job)
            with _expecting_script(daemon.target):
                if job is not None and (kept := daemon.call("job.submit", job=job).get("kept")):
                    display.say(f"{arguments.job} does not name these, so the job keeps: {kept}")
                if start is not None and (files := start.get("offered_files")):
                    display.say(f"all members get these files with the run: {', '.join(files)}")
                flags = _flag_variables(arguments, daemon, start)
                if signals:
                    raise Interrupted
                with runs_file(daemon.target.socket_path) as path:
                    flags[RUNS_FILE] = str(path)
                    code = run_command(command, daemon.target.socket_path, flags, launcher)
                    attached_runs = read_runs(path)
            # Only a daemon that this command has started (`is_new`) ends with it, so only then must
            # the command wait for the other peers.
            if code == 0 and not signals:
                has_no_training = _end_totals(daemon, signals, display, waits=running.is_new)
                if running.is_new and not has_no_training:
                    _let_others_finish(daemon, signals, display)
        if code == 0 and not signals:
            _show_final_metrics(daemon, attached_runs, display)
        # Also after a failure: the same full disk may have kept the script from saving.
        if running.is_new and (text := export_unsaved_model(daemon)):
            display.say(text)
        # The partners go on after Ctrl-C, so say how to rejoin or stop them.
        if signal.SIGINT in (*launcher.interrupts, *signals):
            is_kept = not running.is_new
            if text := after_interrupt(daemon, is_fresh=arguments.fresh, keeps_daemon=is_kept):
                display.say(text)
        return code


def _show_final_metrics(daemon: Daemon, attached_runs: set[str], display: Display) -> None:
    with contextlib.suppress(ControlError):  # the script has succeeded all the same
        for line in final_lines(daemon.call("job.runs")["runs"], attached_runs):
            display.say(line)


def _flag_variables(
    arguments: argparse.Namespace, daemon: Daemon, start: RunStart | None
) -> dict[str, str]:
    """Return the script's environment variables for the flags. Raises ControlError."""
    variables = {}
    if arguments.set:
        variables[SET] = json.dumps(arguments.set)
    if arguments.fresh:
        # The value is the job's current version. It tells the script which run to replace.
        variables[FRESH] = str(daemon.call("job.show")["version"])
    if start is not None:
        variables[START] = json.dumps(start)
    return variables


def _checked_start(
    arguments: argparse.Namespace, daemon: Daemon, job: dict[str, Any] | None
) -> RunStart | None:
    """Let the daemon check the flags on how an experiment begins, with the `job` that is about to
    be submitted. Returns None without such flags. Raises ControlError."""
    flags = {"parent": arguments.parent, "best": arguments.best, "evaluates": arguments.evaluate}
    if arguments.offer:
        flags["offer"] = _script_in(arguments.script)
    params = {name: value for name, value in flags.items() if value}
    if not params:
        return None
    if job is not None:
        params["job"] = job
    return daemon.call("script.prepare", **params)


def _script_in(command: Sequence[str]) -> str:
    """Return the absolute path of a command's script. Raises ControlError."""
    if (script := script_among(command, Path.cwd())) is None:
        raise ControlError(USAGE, "--offer needs a script's file: gossipd run --offer train.py")
    return str(script)


@contextmanager
def _expecting_script(target: Target) -> Iterator[None]:
    """Keep a call of the API's method `script.expect` open during the block. This tells the daemon
    that a script is coming, so that the first round waits for it.

    The daemon does not answer while the call is open. Raises ControlError.
    """
    request = {"jsonrpc": "2.0", "id": 1, "method": "script.expect", "params": {}}
    headers = {"Content-Type": "application/json", **target.headers()}
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = target.connect()
        with connection_errors(target):
            connection.request("POST", target.path, json.dumps(request), headers)
        yield


def _end_totals(daemon: Daemon, signals: list[int], display: Display, *, waits: bool) -> bool:
    """Tell the daemon that the script will ask for no more totals.

    With `waits`, also wait until the other sites have their totals, or until a signal comes.

    Returns whether there is no training to wait for: the job computes only totals, or a call to the
    daemon has failed.
    """
    # The job's section [statistics]. Its key "script" says that the script computes totals, and
    # "only" that the job trains no model.
    section = {}
    try:
        section = (daemon.call("job.show")["job"] or {}).get("statistics", {})
        for polls in itertools.count():
            # The call can be repeated. Its answer names the sites that may still need the totals.
            sites = daemon.call("job.end_totals")["waits_for"] if section.get("script") else []
            if signals or not (sites and waits):
                return bool(section.get("only"))
            if polls == QUIET_POLLS:
                display.say(f"{', '.join(sites)} may still need this site's totals; Ctrl-C leaves")
            time.sleep(POLL_S)
    except ControlError as error:
        if section.get("script"):
            display.say(f"other sites may still wait for totals ({error}); run the script again")
    return True


def _let_others_finish(daemon: Daemon, signals: list[int], display: Display) -> None:
    """After the script has ended, wait until the job is finished or a signal comes."""
    printed_waits: set[str] = set()
    with contextlib.suppress(ControlError):
        for polls in itertools.count():
            status = daemon.call("train.status")
            if signals or status["state"] not in MIXING:
                return
            if polls == QUIET_POLLS:
                display.say(
                    "the others still train, and this peer's last model is mixed; Ctrl-C leaves"
                )
            # Print what the peer waits for, because the script, which did that, has ended. While
            # the peer trains, each round has a short wait, which is left out.
            wait = status.get("script_wait") if status["state"] != State.TRAINING else ""
            if wait and polls >= QUIET_POLLS and wait not in printed_waits:
                printed_waits.add(wait)
                display.say(f"waiting: {wait}")
            time.sleep(POLL_S)
