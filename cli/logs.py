"""Sets up the daemon's log on standard error: readable lines on a terminal, and JSON elsewhere.

Each entry takes one line. Text from other peers is escaped.
"""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from typing import Any

from cli.printable import printable, printable_lines


def log_to_stderr(level: str, form: str) -> None:
    """Write the log of this process to the standard error output. `form`: auto, text or json."""
    handler = logging.StreamHandler(sys.stderr)
    is_text = form == "text" or (form == "auto" and sys.stderr.isatty())
    handler.setFormatter(TextFormatter() if is_text else JsonFormatter())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    # This library logs every websocket frame, which would drown the messages of gossipd.
    logging.getLogger("trio-websocket").setLevel(logging.WARNING)


class TextFormatter(logging.Formatter):
    """Each message on one line, with its traceback below it."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(name)s: %(message)s")

    def formatMessage(self, record: logging.LogRecord) -> str:
        return printable(super().formatMessage(record))

    def formatException(self, ei: Any) -> str:
        return "  " + printable_lines(super().formatException(ei))


class JsonFormatter(logging.Formatter):
    """One JSON object in ASCII per line: time (ISO 8601, UTC), level, logger, message and, after an
    error, exception."""

    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            entry["exception"] = self.formatException(record.exc_info)
        return json.dumps(entry)
