"""`gossipctl reach`: choose and check how the other sites reach the founder."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands, present
from gossipd.client import USAGE, ControlError, Target, call

if TYPE_CHECKING:
    from gossipd.api.reach import Reachability


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "reach",
        "choose and check how the other sites reach this one",
        _reach,
        "gossipctl reach",
        "gossipctl reach address study.example.org:443",
    )
    command.add_argument(
        "way",
        nargs="?",
        choices=("network", "address", "relay"),
        help="default: show the last check, and a text for your IT department",
    )
    command.add_argument("value", nargs="?", default="", help="the address, or the relay's code")


def _reach(target: Target, arguments: Arguments) -> None:
    if not arguments.way:
        present(lambda: call(target, "steps.reachability"), _with_text_for_it, arguments)
        return
    if arguments.way == "network" and arguments.value:
        raise ControlError(USAGE, "to name an address: gossipctl reach address HOST")
    key = "relay_code" if arguments.way == "relay" else "address"
    params = {"way": arguments.way, key: arguments.value}
    present(lambda: call(target, "steps.reach", params), _findings, arguments, doing="checking")


def _findings(answer: Reachability) -> str:
    parts = {
        "checked": answer["checked"],
        "not checked": answer["unchecked"],
        "warning": answer["warnings"],
    }
    return "\n".join(f"{label}: {line}" for label, lines in parts.items() for line in lines)


def _with_text_for_it(answer: Reachability) -> str:
    text = answer["for_it"].replace("\\n", "\n")  # `present` has escaped the line ends
    return f"{_findings(answer)}\n\nFor your IT department:\n{text}".strip()
