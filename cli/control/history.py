"""The command `gossipctl events`, which shows or follows the daemon's events."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from cli.control.command import SHORT, Arguments, Commands, present, short, text
from cli.tables import clock
from gossipd.client import Target, call
from gossipd.quantities import counted

if TYPE_CHECKING:
    from gossipd.api.events import Event
    from gossipd.api.node import EventList


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    events = commands.add(
        "events", "show past events", _events,
        "gossipctl events --prefix member.", "gossipctl events --follow",
    )  # fmt: skip
    events.add_argument("--follow", action="store_true", help="also show new events as they happen")
    events.add_argument(
        "--since", type=int, help="only events after this number; a gap shows missing ones"
    )
    events.add_argument(
        "--prefix", default="", help="only kinds that start with this, for example member."
    )


def _events(target: Target, arguments: Arguments) -> None:
    if not arguments.follow:
        present(lambda: _list_events(target, arguments), events, arguments)
        return
    from gossipd.events import follow  # imported here: it takes 50 ms

    for new_event in follow(target, prefix=arguments.prefix, since=arguments.since):
        print(text(new_event, event, arguments), flush=True)


def _list_events(target: Target, arguments: Arguments) -> EventList:
    params = {"since": arguments.since or 0, "prefix": arguments.prefix}
    answer = call(target, "events.list", params)
    if arguments.since is not None and answer["left_out"]:
        older = counted(answer["left_out"], "older event")
        print(f"gossipctl: this leaves out {older}; --follow shows all", file=sys.stderr)
    return answer


def events(answer: EventList) -> str:
    """Format the answer of `gossipctl events`."""
    return "\n".join(event(item) for item in answer["events"]) or "no events"


def event(item: Event) -> str:
    """Format one event as a line: time, sequence number, kind and data."""
    words = []
    for key, value in item["data"].items():
        if value is None:
            continue
        if key == "peer":
            value = str(value)[:SHORT]
        words.append(f"{key}={short(value)}")
    return f"{clock(item['at'])}  {item['seq']:>5}  {item['kind']:<18} {' '.join(words)}".rstrip()
