"""Turns the warnings in a daemon's events and log file into sentences for the user."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, get_args

from gossipd.api.events import WARNINGS
from gossipd.daemon_process import LogWarning

EVENT_LOGGER = "gossipd.session"  # the logger to which `daemon.events` writes each event
# The reason in these events is a whole sentence, so it is shown alone.
SELF_EXPLAINING = ("train.warning", "clock.wrong", "robust.too_small", "circle.lacks")


def warning_of(kind: str, data: Mapping[str, Any], name: str = "") -> str:
    """Describe an event of a kind in `WARNINGS`. `name` is the member that it is about."""
    if kind == "peer.refused":
        cause = ", ".join(data[key] for key in ("cause", "detail") if data.get(key))
        return f"a model of {name or 'a neighbour'} was refused: {cause}"
    reason = "; ".join(data[key] for key in ("reason", "advice") if data.get(key))
    if kind in SELF_EXPLAINING and reason:
        return reason
    declared = WARNINGS[kind]
    # `declared` is the type of the event's data. Its `Annotated` text, or else its docstring, is a
    # sentence that describes the event.
    description = str(get_args(declared)[1] if get_args(declared) else declared.__doc__)
    finding = description[0].lower() + description[1:].removesuffix(".")
    if subject := name or data.get("address") or data.get("from"):
        finding += f" ({subject})"
    return f"{finding}: {reason}" if reason else finding


def logged_warnings(warnings: Iterable[LogWarning], *, with_events: bool) -> list[str]:
    """Return a sentence for each warning of a log.

    Some of these warnings are events, about which the control API has more details. They are left
    out unless `with_events` is set, which is for times when the API does not answer.
    """
    sentences = []
    for warning in warnings:
        if warning.logger != EVENT_LOGGER:
            sentences.append(warning.message)
        elif with_events:
            kind, _, values = warning.message.partition(" ")
            reason = values.partition("reason=")[2] or values
            data = {"reason": reason, "cause": reason}
            sentences.append(warning_of(kind, data) if kind in WARNINGS else warning.message)
    return sentences
