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

    A program's help lists the commands under the heading `section`, in the order of the table. A
    module may have several rows.
    """

    module: str
    commands: tuple[str, ...]
    section: str


STUDIES = "studies, and training without code"

GOSSIPD = (
    Subject("cli.peer.start", ("start",), "training"),
    Subject("cli.peer.run", ("run",), "training"),
    Subject("cli.local.commands", ("local", "demo", "lab"), "training"),
    Subject("cli.peer.manual", ("manual",), "training"),
    Subject("cli.peer.relay", ("relay",), "operation"),
    Subject("cli.peer.backup", ("backup", "restore", "downgrade"), "operation"),
    Subject("cli.peer.bundle", ("bundle",), "operation"),
    Subject("cli.peer.check_system", ("check-system",), "operation"),
    Subject("cli.peer.gpu", ("gpu",), "operation"),
    Subject(f"{STUDY}.open", ("open",), STUDIES),
    Subject(f"{STUDY}.init", ("init",), STUDIES),
    Subject(f"{STUDY}.data", ("data",), STUDIES),
)

GOSSIPCTL = (
    Subject("cli.control.status", ("status",), "every day"),
    Subject("cli.control.network", ("join",), "every day"),
    Subject("cli.control.metrics", ("metrics",), "every day"),
    Subject("cli.control.network", ("invite", "stop"), "every day"),
    Subject("cli.control.status", ("doctor",), "every day"),
    Subject(f"{STUDY}.dashboard", ("dashboard",), "every day"),
    Subject("cli.control.jobs", ("job",), "training"),
    Subject("cli.control.models", ("model",), "training"),
    Subject("cli.control.training", ("train",), "training"),
    Subject(f"{STUDY}.comparison", ("compare",), "training"),
    Subject(f"{STUDY}.sites", ("sites",), "training"),
    Subject("cli.control.members", ("topology",), "training"),
    Subject("cli.control.landscape", ("landscape",), "training"),
    Subject("cli.control.members", ("members",), "the network"),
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
    Subject("cli.control.waiting", ("wait",), "automation"),
    Subject("cli.control.history", ("events",), "automation"),
    Subject("cli.control.scripting", ("rpc", "raw", "completion"), "automation"),
    Subject(f"{STUDY}.home", ("studies",), STUDIES),
    Subject(f"{STUDY}.reach", ("reach",), STUDIES),
    Subject("cli.control.jobs", ("data",), STUDIES),
    Subject(f"{STUDY}.results", ("results",), STUDIES),
    Subject(f"{STUDY}.report", ("report",), STUDIES),
    Subject(f"{STUDY}.prediction", ("predict",), STUDIES),
    Subject(f"{STUDY}.validation", ("validate",), STUDIES),
    Subject(f"{STUDY}.verify", ("verify",), STUDIES),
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
