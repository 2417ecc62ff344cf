"""`gossipd run SCRIPT`: train with your own script in the foreground, as a peer of the network.

Rules kept here:
- a daemon that already runs with this data directory is used, and keeps running;
- otherwise one is started. It ends with the script, and saves the model first;
- a script may end before the job. Its daemon then goes on until the others have ended as well, so
  that nobody waits for it;
- signals that end this program end the script first. The exit code is that of the script.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

from cli.local.daemons import end_process
from gossipd.client import USAGE, ControlError, locate
from gossipd.daemon import Daemon, connect
from gossipd.launch import module_command
from learner.job.reading import default_script_job, read_table
from learner.job.settings import Job
from learner.schema import as_table

# How long a daemon may take to save the model and leave its network.
STOP_S = 60.0
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# States in which a daemon still takes part in the job, and how often they are looked at.
MIXING, POLL_S, QUIET_POLLS = ("bootstrapping", "training", "waiting", "paused"), 0.3, 5
# Settings that a script may decide.
PLANNED = (("training", "rounds"), ("training", "local_steps"), ("algorithm", "weighting"))
# Flags for `gossipd start`.
ONLY_AT_START = ("config", "name", "listen", "join")


class NotStarted(Exception):
    """The daemon did not start; it has said why."""


def run_script(arguments: argparse.Namespace, job: Job | None) -> int:
    """Run the script with its arguments, and return its exit code. `job` is that of --job."""
    command = list(arguments.script)
    if command[0].endswith(".py"):
        command.insert(0, sys.executable)
    try:
        with _running_daemon(arguments) as (daemon, is_new):
            if not arguments.join:
                _submit_job(daemon, job, arguments.job)
            socket = str(daemon.target.socket_path)
            code = _run(command, {**os.environ, "GOSSIPD_SOCKET": socket})
            if code == 0 and _end_totals(daemon, waits=is_new):
                return code
            if is_new and code == 0:
                _let_others_finish(daemon)
            return code
    except ControlError as error:
        print(f"gossipd run: {error}", file=sys.stderr)
        return error.exit_code
    except NotStarted:
        return 1


@contextmanager
def _running_daemon(arguments: argparse.Namespace) -> Iterator[tuple[Daemon, bool]]:
    """The daemon with this data directory, and whether it is new: then it ends with the block.
    Raises NotStarted, or ControlError for flags that a running daemon cannot follow."""
    try:
        daemon = connect(arguments.data_dir)
    except ControlError:
        daemon = None
    if daemon is None:
        with _new_daemon(arguments) as daemon:
            yield daemon, True
        return
    given = [name for name in ONLY_AT_START if getattr(arguments, name)]
    if given:
        hint = "use gossipctl join, or another --data-dir"
        message = f"a daemon runs already, which cannot take --{given[0]} any more; {hint}"
        raise ControlError(USAGE, message)
    yield daemon, False


@contextmanager
def _new_daemon(arguments: argparse.Namespace) -> Iterator[Daemon]:
    """Start a daemon, and end it with the block. Raises NotStarted."""
    flags: list[str] = []
    # A daemon that joins posts its job only if the network has none.
    joins_with_job = ("job",) if arguments.join else ()
    for name in ("data_dir", *ONLY_AT_START, *joins_with_job):
        given = getattr(arguments, name)
        for value in given if isinstance(given, list) else [given]:
            flags += [] if value is None else [f"--{name.replace('_', '-')}", str(value)]
    process = subprocess.Popen(
        [*module_command("cli.gossipd"), "start", "--json", *flags],
        stdout=subprocess.PIPE,
        start_new_session=True,  # Ctrl-C is for the script; the daemon ends after it
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        if not line:
            raise NotStarted
        socket = json.loads(line)["control"][0].removeprefix("unix:")
        yield Daemon(locate(socket_path=socket))
    finally:
        end_process(process, STOP_S)
        process.stdout.close()


def _submit_job(daemon: Daemon, job: Job | None, file: Path | None) -> None:
    """Submit the job of the `file` unless it is the network's already. A founder without a job
    submits the default one. Raises ControlError."""
    current = daemon.call("job.show")["job"]
    if job is None:
        if current is not None or daemon.call("node.status")["role"] != "founder":
            return
        job = default_script_job()
    table = json.loads(json.dumps(as_table(job)))
    if current is not None and file is not None:
        # The script may have planned the run (gossipd.script.plan).
        written = read_table(file)
        for section, key in PLANNED:
            said = written.get(section)  # `algorithm` may be a name
            if not isinstance(said, dict) or key not in said:
                table[section][key] = current[section][key]
    if table != current:
        daemon.call("job.submit", job=table)


def _end_totals(daemon: Daemon, *, waits: bool) -> bool:
    """Say that the script needs no more totals. A daemon that would end `waits` until the other
    sites have theirs, or a signal. Returns whether the job has nothing else to do."""
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    asked = {}
    try:
        asked = (daemon.call("job.show")["job"] or {}).get("statistics", {})
        for polls in itertools.count():
            sites = daemon.call("job.end_totals")["waits_for"] if asked.get("script") else []
            if not (sites and waits):
                return bool(asked.get("only"))
            if polls == QUIET_POLLS:
                text = f"{', '.join(sites)} may still need this site's totals; Ctrl-C leaves"
                print(f"gossipd run: {text}", file=sys.stderr, flush=True)
            time.sleep(POLL_S)
    except (ControlError, KeyboardInterrupt) as error:
        if isinstance(error, ControlError) and asked.get("script"):
            text = f"other sites may still wait for totals ({error}); run the script again"
            print(f"gossipd run: {text}", file=sys.stderr, flush=True)
    return True


def _let_others_finish(daemon: Daemon) -> None:
    """The script may have ended before the job: wait until this is finished, or a signal."""
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    with contextlib.suppress(ControlError, KeyboardInterrupt):
        for polls in itertools.count():
            if daemon.call("train.status")["state"] not in MIXING:
                return
            if polls == QUIET_POLLS:
                text = "the others still train, and this peer's last model is mixed; Ctrl-C leaves"
                print(f"gossipd run: {text}", file=sys.stderr, flush=True)
            time.sleep(POLL_S)


def _run(command: Sequence[str], environment: dict[str, str]) -> int:
    """The exit code of a command in the foreground; 128 + n if signal n ended it."""
    try:
        process = subprocess.Popen(command, env=environment)
    except OSError as error:
        print(f"gossipd run: cannot start {command[0]}: {error.strerror}", file=sys.stderr)
        return 127

    def hand_on(number: int, _frame: FrameType | None) -> None:
        if number != signal.SIGINT:  # the terminal has sent that one to the script as well
            process.send_signal(number)

    for number in SIGNALS:
        signal.signal(number, hand_on)
    code = process.wait()
    return code if code >= 0 else 128 - code
