"""Lists which module declares which command, for both gossipd and gossipctl.

A program imports only the module of the command that was typed, so that it starts quickly. If the
package `gossipd_study` is not installed, its commands are left out.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from gossipd.launch import NO_STUDY, has_study

STUDY = "gossipd_study.commands"


class Subject(NamedTuple):
    """One row of the tables below: `add_commands` of `module` declares these `commands`.

    gossipctl's help lists the commands under the heading `section`, in the order of the table. A
    module has one row for each section in which it has commands.
    """

    module: str
    commands: tuple[str, ...]
    section: str = ""


GOSSIPD = (
    Subject(f"{STUDY}.open", ("open",)),
    Subject("cli.peer.start", ("start",)),
    Subject("cli.peer.run", ("run",)),
    Subject("cli.peer.relay", ("relay",)),
    Subject(f"{STUDY}.init", ("init",)),
    Subject(f"{STUDY}.data", ("data",)),
    Subject("cli.peer.backup", ("backup", "restore", "downgrade")),
    Subject("cli.peer.bundle", ("bundle",)),
    Subject("cli.peer.check_system", ("check-system",)),
    Subject("cli.peer.gpu", ("gpu",)),
    Subject("cli.peer.manual", ("manual",)),
    Subject("cli.local.commands", ("local", "demo")),
)

GOSSIPCTL = (
    Subject("cli.control.status", ("status", "doctor"), "every day"),
    Subject(f"{STUDY}.dashboard", ("dashboard",), "every day"),
    Subject(f"{STUDY}.home", ("studies",), "every day"),
    Subject("cli.control.network", ("invite", "join", "stop"), "every day"),
    Subject("cli.control.jobs", ("job",), "every day"),
    Subject(f"{STUDY}.results", ("results",), "results"),
    Subject(f"{STUDY}.report", ("report",), "results"),
    Subject("cli.control.models", ("model",), "results"),
    Subject(f"{STUDY}.prediction", ("predict",), "results"),
    Subject(f"{STUDY}.validation", ("validate",), "results"),
    Subject(f"{STUDY}.comparison", ("compare",), "results"),
    Subject(f"{STUDY}.sites", ("sites",), "results"),
    Subject(f"{STUDY}.verify", ("verify",), "results"),
    Subject("cli.control.training", ("train",), "training"),
    Subject("cli.control.metrics", ("metrics",), "training"),
    Subject("cli.control.jobs", ("data",), "training"),
    Subject("cli.control.members", ("topology",), "training"),
    Subject("cli.control.landscape", ("landscape",), "training"),
    Subject("cli.control.members", ("members",), "the network"),
    Subject(f"{STUDY}.reach", ("reach",), "the network"),
    Subject("cli.control.relays", ("relay",), "the network"),
    Subject(
        "cli.control.network",
        ("tickets", "revoke", "deputy", "takeover", "rotate", "leave"),
        "the network",
    ),
    Subject("cli.control.privacy", ("privacy",), "privacy and access"),
    Subject("cli.control.audit", ("audit", "token"), "privacy and access"),
    Subject(
        "cli.control.training", ("block", "unblock", "allow", "disallow"), "privacy and access"
    ),
    Subject("cli.control.waiting", ("wait",), "scripts"),
    Subject("cli.control.history", ("events",), "scripts"),
    Subject("cli.control.scripting", ("rpc", "raw", "completion"), "scripts"),
)


def declare_commands(table: Iterable[Subject], commands: Any, words: Sequence[str]) -> None:
    """Load the modules of the commands among the typed `words`, or all if there is none."""
    installed = _installed(table)
    named = [row for row in installed if not set(row.commands).isdisjoint(words)]
    for module in dict.fromkeys(row.module for row in named or installed):
        importlib.import_module(module).add_commands(commands)


def command_names(table: Iterable[Subject]) -> list[str]:
    """List the installed commands, without loading their modules."""
    return [name for row in _installed(table) for name in row.commands]


def _installed(table: Iterable[Subject]) -> list[Subject]:
    return [row for row in table if not row.module.startswith(STUDY) or has_study()]


def study_function(name: str) -> Callable[..., Any]:
    """Import a function of the study, named as MODULE:FUNCTION. This is for flags of core commands
    that need the study. Raises ControlError if it is not installed.
    """
    from gossipd.client import (  # imported here: gossipd --help needs no client
        REFUSED,
        ControlError,
    )

    if not has_study():
        raise ControlError(REFUSED, NO_STUDY)
    module, _, function_name = name.partition(":")
    function: Callable[..., Any] = getattr(
        importlib.import_module(f"{STUDY}.{module}"), function_name
    )
    return function
