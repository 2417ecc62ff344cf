"""`gossipd run SCRIPT`: train with your own script in the foreground, as a peer of the network.

Rules kept here:
- a daemon that already runs with this data directory is used, and keeps running;
- otherwise one is started. It ends with the script, and saves the model first;
- a script may end before the job. Its daemon then goes on until the others have ended as well, so
  that nobody waits for it;
- after a scheduler's signal (`foreground`), it waits for the script and for no other peer;
- the exit code is that of the script, or 128 + n if signal n came before the script's start.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import itertools
import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from cli.local.daemons import end_process
from cli.peer.foreground import noted_signals, run_command, say
from cli.peer.script_job import submit_job
from gossipd.client import USAGE, ControlError, Target, connection_errors, locate
from gossipd.daemon import Daemon, connect
from gossipd.launch import module_command
from gossipd.script.config_values import FRESH, SET
from gossipd.starting import STOP_S, stop_daemon
from gossipd.system import processes
from learner.job.settings import Job

# States in which a daemon still takes part in the job, and how often they are looked at.
MIXING, POLL_S, QUIET_POLLS = ("bootstrapping", "training", "waiting", "paused"), 0.3, 5
# Flags for `gossipd start`.
ONLY_AT_START = ("config", "name", "listen", "join")


class NotStarted(Exception):
    """The script was not started: a signal came first, or the daemon failed and has said why."""


def run_script(arguments: argparse.Namespace, job: Job | None) -> int:
    """Run the script with its arguments, and return its exit code. `job` is that of --job."""
    with noted_signals() as signals:
        try:
            code = _run_with_daemon(arguments, job, signals)
        except ControlError as error:
            say(str(error))
            code = 128 + signals[0] if signals else error.exit_code
        except NotStarted:
            code = 128 + signals[0] if signals else 1
        if signals:
            name = signal.Signals(signals[0]).name
            how = "without --fresh" if arguments.fresh else "again"
            say(f"stopped by {name}; to continue, run the same command {how}")
        return code


def _run_with_daemon(arguments: argparse.Namespace, job: Job | None, signals: list[int]) -> int:
    """Run the script, and wait for the other peers. Raises NotStarted, ControlError."""
    command = list(arguments.script)
    if command[0].endswith(".py"):
        command.insert(0, sys.executable)
    with _running_daemon(arguments, signals) as (daemon, is_new):
        with _expecting_script(daemon.target):
            if not arguments.join:
                submit_job(daemon, job, arguments.job)
            flags = _flag_variables(arguments, daemon)
            if signals:
                raise NotStarted
            code = run_command(command, daemon.target.socket_path, signals, flags)
        if code != 0 or signals:
            return code
        is_done = _end_totals(daemon, signals, waits=is_new)
        if is_new and not is_done:
            _let_others_finish(daemon, signals)
        return code


def _flag_variables(arguments: argparse.Namespace, daemon: Daemon) -> dict[str, str]:
    """Return the variables that pass --set and --fresh to the script. Raises ControlError."""
    variables = {}
    if arguments.set:
        variables[SET] = json.dumps(arguments.set)
    if arguments.fresh:
        variables[FRESH] = str(daemon.call("job.show")["version"])
    return variables


@contextmanager
def _expecting_script(target: Target) -> Iterator[None]:
    """Keep a call of `script.expect` open, so that a first round waits for this peer's script.

    The answer is not read: only a daemon without that method sends one. Raises ControlError."""
    request = {"jsonrpc": "2.0", "id": 1, "method": "script.expect", "params": {}}
    headers = {"Content-Type": "application/json", **target.headers()}
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = target.connect()
        with connection_errors(target):
            connection.request("POST", target.path, json.dumps(request), headers)
        yield


@contextmanager
def _running_daemon(
    arguments: argparse.Namespace, signals: list[int]
) -> Iterator[tuple[Daemon, bool]]:
    """The daemon with this data directory, and whether it is new: then it ends with the block.
    Raises NotStarted, or ControlError for flags that a running daemon cannot follow."""
    try:
        daemon = connect(arguments.data_dir)
    except ControlError:
        daemon = None
    if daemon is None:
        with _new_daemon(arguments, signals) as daemon:
            yield daemon, True
        return
    given = [name for name in ONLY_AT_START if getattr(arguments, name)]
    if given:
        hint = "use gossipctl join, or another --data-dir"
        message = f"a daemon runs already, which cannot take --{given[0]} any more; {hint}"
        raise ControlError(USAGE, message)
    yield daemon, False


@contextmanager
def _new_daemon(arguments: argparse.Namespace, signals: list[int]) -> Iterator[Daemon]:
    """Start a daemon, and end it with the block. Raises NotStarted."""
    flags: list[str] = []
    # A daemon that joins posts its job only if the network has none.
    joins_with_job = ("job",) if arguments.join else ()
    for name in ("data_dir", *ONLY_AT_START, *joins_with_job):
        given = getattr(arguments, name)
        for value in given if isinstance(given, list) else [given]:
            flags += [] if value is None else [f"--{name.replace('_', '-')}", str(value)]
    process = processes.start(
        [*module_command("cli.gossipd"), "start", "--json", *flags],
        processes.Kind.APART,  # Ctrl-C is for the script; the daemon ends after it
        stdout=subprocess.PIPE,
    )
    assert process.stdout is not None
    try:
        line = _first_line(process.stdout, signals)
        socket = json.loads(line)["control"][0].removeprefix("unix:")
        try:
            yield Daemon(locate(socket_path=socket))
        finally:
            _stop_daemon(process, Path(socket))
    finally:
        end_process(process)
        process.stdout.close()


def _first_line(output: IO[bytes], signals: list[int]) -> bytes:
    """Wait for a daemon's first line. Raises NotStarted if it ends, or a signal comes before."""
    lines: list[bytes] = []
    # A thread reads, because Windows cannot wait for a pipe with a timeout.
    reader = threading.Thread(target=lambda: lines.append(output.readline()), daemon=True)
    reader.start()
    while reader.is_alive() and not signals:
        reader.join(POLL_S)
    if not any(lines):
        raise NotStarted
    return lines[0]


def _stop_daemon(process: subprocess.Popen[bytes], socket: Path) -> None:
    """Stop the daemon, and tell the owner if it had to be killed."""
    if not stop_daemon(process, Target(socket)):
        finding = f"the daemon has not stopped within {STOP_S:g} s, and is ended"
        say(f"{finding}; gossipctl model list shows its last checkpoint")


def _end_totals(daemon: Daemon, signals: list[int], *, waits: bool) -> bool:
    """Say that the script needs no more totals. A daemon that would end `waits` until the other
    sites have theirs, or a signal. Returns whether the job has nothing else to do."""
    asked = {}
    try:
        asked = (daemon.call("job.show")["job"] or {}).get("statistics", {})
        for polls in itertools.count():
            sites = daemon.call("job.end_totals")["waits_for"] if asked.get("script") else []
            if signals or not (sites and waits):
                return bool(asked.get("only"))
            if polls == QUIET_POLLS:
                say(f"{', '.join(sites)} may still need this site's totals; Ctrl-C leaves")
            time.sleep(POLL_S)
    except ControlError as error:
        if asked.get("script"):
            say(f"other sites may still wait for totals ({error}); run the script again")
    return True


def _let_others_finish(daemon: Daemon, signals: list[int]) -> None:
    """The script may have ended before the job: wait until this is finished, or a signal."""
    with contextlib.suppress(ControlError):
        for polls in itertools.count():
            if signals or daemon.call("train.status")["state"] not in MIXING:
                return
            if polls == QUIET_POLLS:
                say("the others still train, and this peer's last model is mixed; Ctrl-C leaves")
            time.sleep(POLL_S)
