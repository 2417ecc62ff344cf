"""The command `gossipd start`, which runs a daemon in the foreground.

The daemon's settings come from flags, environment variables and a configuration file. The data
directory also remembers some settings, which the next start recalls (`daemon.config.remembered`).
A `Start` has the resulting `config`, and in `recalled` a line of text for each recalled setting.
"""

from __future__ import annotations

import argparse
import gc
import json
import logging
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.arguments import described, job_of
from cli.printable import printable, printable_lines
from gossipd.client import Target
from gossipd.system import shell

if TYPE_CHECKING:
    from daemon.config.remembered import Start
    from daemon.config.settings import Config
    from daemon.node import Node
    from learner.job.settings import Job

# Flags and the configuration keys they set.
FLAGS = {
    "name": "node.name",
    "data_dir": "node.data_dir",
    "log_level": "node.log_level",
    "log_format": "node.log_format",
    "listen": "overlay.listen",
    "outbound_only": "overlay.outbound_only",
    "advertise": "overlay.advertise",
    "join": "overlay.join",
    "insecure": "overlay.insecure",
    "profile": "overlay.profile",
    "control_tcp": "control.tcp",
    "train": "learner.script",
    "threads": "learner.threads",
    "device": "learner.device",
    "data": "data.source",
    "datasets": "data.dir",
    "part": "data.part",
    "lie": "lie.attack",
    "lie_with": "lie.accomplices",
}


def add_commands(commands: Any) -> None:
    """Declare the command."""
    start = commands.add_parser("start", **described(
        "start a daemon; it runs until Ctrl-C",
        "gossipd start --job job.toml", "gossipd start --join gossipd-…",
        "gossipd start --config gossipd.toml --data folder:/data/scans",
    ))  # fmt: skip
    start.set_defaults(run=_start)
    add_flags(start)
    # Set by `gossipd run`: the daemon then stops when that command ends.
    start.add_argument("--launched", action="store_true", help=argparse.SUPPRESS)


def add_flags(parser: Any) -> None:
    """Declare the flags, which `gossipd open` has too."""
    add = parser.add_argument
    add("--config", type=Path, help="configuration file (gossipd init writes one); default: as at"
        " the last start")  # fmt: skip
    add("--job", type=Path, help="job file (TOML), for the first daemon of a network")
    add("--name", help="name of this peer; default: host name")
    add(
        "--data-dir", help="folder for keys, state and checkpoints; default: $XDG_DATA_HOME/gossipd"
    )
    add("--forget", action="store_true", help="start without what the data directory remembers of"
        " earlier starts: data, column settings, privacy limits and flags")  # fmt: skip
    add("--listen", metavar="HOST:PORT", help="address for other peers; port 0: any free port")
    add(
        "--outbound-only",
        action=argparse.BooleanOptionalAction,
        help="open no port, and ask no router; default: as at the last start",
    )
    add(
        "--advertise",
        action="append",
        metavar="ADDRESS",
        help="address at which others reach this peer, if it differs from --listen; default: as at"
        " the last start; '' for none",
    )
    add("--join", action="append", metavar="TICKET",
        help="join a network: a ticket from gossipctl invite, or wss://host:port of a member;"
        " repeatable")  # fmt: skip
    add("--insecure", action="store_true", default=None,
        help="no encryption, for tests between daemons on this machine")  # fmt: skip
    add("--profile", choices=("auto", "lan", "local", "wan"), help="time limits of failure"
        " detection; auto is wan with other machines")  # fmt: skip
    add(
        "--control-tcp",
        metavar="HOST:PORT",
        help="also offer the control API on this TCP port, with tokens",
    )
    add(
        "--no-learner",
        action="store_true",
        help="do not train; only help others to find each other",
    )
    add("--train", metavar="COMMAND", help="start your own training script with the daemon, for"
        " example 'python train.py' (gossipd manual scripts); default: as at the last"
        " start; '' for none")  # fmt: skip
    add("--threads", type=int, help="number of PyTorch threads")
    add(
        "--device", help="auto, cpu, cuda, cuda:1, xpu or mps; default: an accelerator if any works"
    )
    add("--data", metavar="SOURCE", help="this peer's own data, for example folder:/data/scans;"
        " default: as at the last start")  # fmt: skip
    add(
        "--approve",
        action="store_true",
        help="approve the first job that asks for your data, unseen; it counts once for a data"
        " directory, and later versions wait for you",
    )
    add("--datasets", metavar="DIR", help="folder with torchvision data sets")
    add("--part", metavar="K/N", help="this peer's part of a shared data set; default: a free one")
    add("--lie", metavar="ATTACK", help="for tests on loopback: send wrong models, for example"
        " SignFlipping:scale=3 (gossipd manual robustness)")  # fmt: skip
    add(
        "--lie-with",
        action="append",
        metavar="PEER",
        help="name of another malicious peer; repeatable",
    )
    add("--log-level", choices=("debug", "info", "warning", "error"))
    add("--log-format", choices=("auto", "text", "json"), help="default: text on a terminal, JSON"
        " elsewhere")  # fmt: skip
    add("--json", action="store_true", help="print one JSON object when the daemon is ready")


def _start(arguments: argparse.Namespace) -> int:
    start, job = _read_settings(arguments)
    if not arguments.launched:
        return _run_daemon(arguments, start, job)

    from cli.launcher.lifeline import as_daemon

    # This block stops the daemon when its launcher has ended.
    with as_daemon(start.config.data_dir, Target(start.config.control_socket)):
        return _run_daemon(arguments, start, job)


def _run_daemon(arguments: argparse.Namespace, start: Start, job: Job | None) -> int:
    """Run the daemon until it stops. Returns the exit code."""
    config = start.config

    # The objects that the imports create live forever. So no garbage collection needs to look at
    # them, now or (after `gc.freeze`) later.
    gc.disable()
    import trio

    from cli.logs import log_to_stderr
    from daemon.main import StartFailed, run_node
    from daemon.storage.lock import AlreadyRunning
    from learner.job.combinations import weakness

    gc.freeze()
    gc.enable()
    log_to_stderr(config.node.log_level, config.node.log_format)
    if job is not None and (warning := weakness(job)):  # settings that are allowed, but work badly
        logging.getLogger("gossipd").warning("%s", warning)
    ready = _ready_callback(arguments, start)
    try:
        trio.run(run_node, config, job, ready, lambda: _reload(arguments, start))
    except (AlreadyRunning, StartFailed) as error:
        print(f"gossipd: {printable_lines(str(error))}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _read_settings(arguments: argparse.Namespace) -> tuple[Start, Job | None]:
    """Read the configuration and the job file. Raises one SchemaError with the problems of both."""
    from learner.job.data_sources import missing_path
    from learner.schema import Problem, SchemaError

    problems: list[Problem] = []
    start = None
    job = None
    if arguments.data and (missing := missing_path(arguments.data)):
        problems.append(Problem("command line", "--data", missing, "check the path"))
    try:
        start = recalled(arguments)
    except SchemaError as error:
        problems += error.problems
    try:
        bases_dir = None if start is None else start.config.bases_dir
        if arguments.job is not None:
            has_script = arguments.launched or bool(start and start.config.learner.script)
            job = job_of(arguments.job, bases_dir, has_script=has_script)
    except SchemaError as error:
        problems += error.problems
    if start is None or problems:
        raise SchemaError(problems)
    return start, job


def recalled(arguments: argparse.Namespace) -> Start:
    """Combine the flags with the remembered settings and the configuration. Raises SchemaError."""
    from daemon.config.remembered import SCRIPT_DIR, recall, without_remembered_script

    flags: dict[str, Any] = {
        key: getattr(arguments, flag)
        for flag, key in FLAGS.items()
        if getattr(arguments, flag) is not None
    }
    if arguments.no_learner:
        flags["learner.enabled"] = False
    if arguments.advertise:
        flags["overlay.advertise"] = [address for address in arguments.advertise if address]
    if arguments.train:
        flags[SCRIPT_DIR] = os.getcwd()
    start = recall(arguments.config, flags=flags, environ=os.environ, forget=arguments.forget)
    return without_remembered_script(start) if getattr(arguments, "launched", False) else start


def _reload(arguments: argparse.Namespace, first: Start) -> Config:
    """Read the configuration again after SIGHUP. Raises SchemaError.

    `first` is the daemon's original start. Unless the data directory has changed, the new settings
    are remembered there too, so that a later backup contains the new privacy limits.
    """
    from dataclasses import replace  # imported here: --help should not wait for it

    # --forget applies only to the start itself.
    start = recalled(argparse.Namespace(**vars(arguments) | {"forget": False}))
    if start.config.data_dir == first.config.data_dir:
        _remember(replace(start, recalled=()))  # without logging the recalled settings again
    return start.config


def _remember(start: Start) -> None:
    """Store the settings for the next start. A start that fails does not get here, so it changes
    nothing.
    """
    import logging

    from daemon.config.remembered import FORGET, remember

    log = logging.getLogger("gossipd")
    if start.recalled:
        log.info("as at the last start: %s (to forget: %s)", "; ".join(start.recalled), FORGET)
    for warning in start.warnings:
        log.warning("%s", warning)
    try:
        remember(start)
    except OSError as error:
        reason = error.strerror or error
        log.warning("this start is not remembered (%s): give its flags again next time", reason)


def _ready_callback(arguments: argparse.Namespace, start: Start) -> Any:
    """Return the function that the daemon calls when it is ready."""

    def ready(node: Node) -> None:
        _remember(start)
        text = _announcement(node, start) if arguments.json else _greeting(node, start)
        # In one write, and before the threads below begin, so that nothing else gets into its line.
        print(text + "\n", end="", flush=True)
        asks = sys.stdin.isatty() and sys.stdout.isatty() and not arguments.json
        if asks or arguments.approve:
            from cli.peer.approval import watch_jobs  # imported here: few daemons need it

            target = Target(node.config.control_socket)
            watch_jobs(target, approves=arguments.approve, asks=asks)

    return ready


def _announcement(node: Node, start: Start) -> str:
    """Return the JSON line that tells a program that the daemon is ready."""
    facts = {
        "peer": node.overlay.my_id,
        "network": node.overlay.network_id,
        "listen": node.overlay.address,
        "control": node.control_binds,
        "pid": os.getpid(),
        "remembered": start.recalled,
    }
    return json.dumps(facts)


def _greeting(node: Node, start: Start) -> str:
    """Return the lines that tell the owner that the daemon is ready, and what to do next."""
    ctl = f"gossipctl --data-dir {shell.quote(str(node.config.data_dir))}"
    me = node.overlay.members.me
    lines = [f"gossipd is running: peer {node.overlay.my_id[:8]} ({me.name})"]
    lines += [f"  remembered:       {printable(line)}" for line in start.recalled]
    if node.signer is None:  # --insecure, which needs no invitations
        join = f"gossipd start --insecure --join {me.addresses[0]} --data-dir ANOTHER"
        lines.append(f"  peers join with:  {join}")
        lines.append("  links are PLAIN, neither encrypted nor authenticated (--insecure)")
    elif node.credentials.may_enrol:
        lines.append(f"  invite a peer:    {ctl} invite")
    lines.append(f"  in the browser:   {ctl} dashboard")
    lines.append(f"  in the terminal:  {ctl} status")
    return "\n".join(lines)
