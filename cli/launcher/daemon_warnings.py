"""A daemon's warnings as sentences, from its events and from its log file."""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_args

from gossipd.api.events import WARNINGS
from gossipd.starting import SHOWN_LINES

# A line of `cli.logs.TextFormatter`, and the logger of events (`daemon.events`).
ENTRY = re.compile(r"\d{4}-\S+ \S+ (?P<level>[A-Z]+) +(?P<logger>\S+): (?P<message>.*)")
EVENT_LOGGER = "gossipd.session"
# Their reasons need no introduction.
SELF_EXPLAINING = ("train.warning", "clock.wrong", "robust.too_small", "circle.lacks")


def warning_of(kind: str, data: Mapping[str, Any], name: str = "") -> str:
    """Put an event of `WARNINGS` in words. `name` is that of the member which it is about."""
    if kind == "peer.refused":
        cause = ", ".join(data[key] for key in ("cause", "detail") if data.get(key))
        return f"a model of {name or 'a neighbour'} was refused: {cause}"
    reason = "; ".join(data[key] for key in ("reason", "advice") if data.get(key))
    if kind in SELF_EXPLAINING and reason:
        return reason
    declared = WARNINGS[kind]
    description = str(get_args(declared)[1] if get_args(declared) else declared.__doc__)
    finding = description[0].lower() + description[1:].removesuffix(".")
    if subject := name or data.get("address") or data.get("from"):
        finding += f" ({subject})"
    return f"{finding}: {reason}" if reason else finding


class LogReader:
    """Reads what a daemon appends to its log, from the byte `offset` on."""

    def __init__(self, path: Path, offset: int) -> None:
        self.path = path
        self._offset = offset
        self._other_lines: deque[str] = deque(maxlen=SHOWN_LINES)

    @property
    def failure(self) -> str:
        """The last lines that were read and are no entries: why the daemon has ended, if it has."""
        return "\n".join(self._other_lines)

    def new_warnings(self, *, with_events: bool) -> list[str]:
        """Return the warnings since the last call. The control API has more about events, so they
        are only wanted when that does not answer."""
        warnings = []
        for line in self._new_lines():
            entry = ENTRY.fullmatch(line)
            if entry is None:
                self._other_lines.append(line.removeprefix("gossipd: "))
            elif entry["level"] in ("DEBUG", "INFO"):
                continue
            elif entry["logger"] != EVENT_LOGGER:
                warnings.append(entry["message"])
            elif with_events:
                kind, _, values = entry["message"].partition(" ")
                reason = values.partition("reason=")[2] or values
                is_known = kind in WARNINGS
                data = {"reason": reason, "cause": reason}
                warnings.append(warning_of(kind, data) if is_known else entry["message"])
        return warnings

    def _new_lines(self) -> list[str]:
        try:
            with self.path.open("rb") as file:
                if file.seek(0, os.SEEK_END) < self._offset:  # the daemon has shortened it
                    self._offset = 0
                file.seek(self._offset)
                lines = [line for line in file if line.endswith(b"\n")]
        except OSError:  # the owner has moved it
            return []
        self._offset += sum(map(len, lines))
        return [line.decode(errors="replace").rstrip() for line in lines]
