"""Asks the owner before a command sends something that it has shown."""

from __future__ import annotations

import sys

from cli.confirmation import Confirmation
from cli.control.approval import YES
from cli.control.command import Arguments
from gossipd.client import REFUSED, USAGE, ControlError


def confirm(text: str, question: str, confirmation: Confirmation, arguments: Arguments) -> None:
    """Raise ControlError unless the owner agrees, with --yes or in the terminal."""
    if arguments.yes or arguments.shown:
        confirmation.check(arguments.shown)
    if arguments.yes:
        return
    confirmation.note_shown()
    print(text)
    if not sys.stdin.isatty():
        raise ControlError(USAGE, f"to agree without a terminal add --yes {confirmation.flag}")
    if input(f"\n{question} [y/N] ").strip().lower() not in YES:
        raise ControlError(REFUSED, "nothing was sent")
