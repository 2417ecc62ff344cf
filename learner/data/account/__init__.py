"""The account of what is left out or changed in an owner's files before the model sees them.

The commands `gossipd init` and `gossipd data check` print the account at their end. It quotes cells
and file names, so it is only for the owner. It never goes into the job or to other peers.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from gossipd.messages import Message
from learner.data.tables.files.notation import named

HEADING = "left out or changed:"
NOTHING = "nothing is left out"
MAX_LINES = 8  # lines for one kind of entry; one more line sums up the rest
MAX_NAMES = 10  # names in one line


class Lost(Enum):
    """The kinds of entries, in the order in which they are shown."""

    ROWS = "rows not used"
    FILES = "files not used"
    COLUMNS = "columns not used"
    RETYPED = "columns retyped"
    MERGED = "values merged"
    CELLS = "cells taken as missing"
    UNREAD = "read only in part"


@dataclass(frozen=True, slots=True)
class AccountEntry:
    """Some data that are left out or changed, and why."""

    kind: Lost
    reason: Message
    name: str = ""  # the affected column or class; '' if there is none
    count: int = 0  # the number of rows, files or cells; 0 if they are not counted

    @property
    def subject(self) -> str:
        """What is lost, and how much: 'bmi (12)', 'bmi', '12' or ''."""
        count = f"{self.count:,}" if self.count else ""
        return f"{self.name} ({count})" if self.name and count else self.name or count


@dataclass(slots=True)
class Account:
    """The entries for one data source."""

    losses: list[AccountEntry] = field(default_factory=list)

    def add(self, kind: Lost, reason: Message | str, *, name: str = "", count: int = 0) -> None:
        """Add an entry. Its `reason` ends with the next step, if there is one."""
        self.losses.append(AccountEntry(kind, Message.of(reason), name, count))

    def of(self, kind: Lost) -> list[AccountEntry]:
        """The entries of one kind."""
        return [entry for entry in self.losses if entry.kind is kind]

    def messages(self) -> list[Message]:
        """Return a message for each kind and reason, which names what is lost."""
        messages = []
        for kind in Lost:
            for reason, subjects in self._subjects_by_reason(kind):
                if subjects:
                    lost = f"{kind.value}: {named(subjects, MAX_NAMES)}"
                    messages.append(
                        reason.prefixed(f"{lost}: ", page=f"{lost} – ") if reason else Message(lost)
                    )
                else:
                    messages.append(reason.prefixed(f"{kind.value}: "))
        return messages

    def lines(self) -> list[str]:
        """Return the account for a terminal: a heading and an indented line for each reason."""
        lines = [f"  {message}" for message in self.messages()]
        return [HEADING, *lines] if lines else [NOTHING]

    def _subjects_by_reason(self, kind: Lost) -> list[tuple[Message, list[str]]]:
        by_reason: dict[Message, list[str]] = {}
        for entry in self.of(kind):
            subjects = by_reason.setdefault(entry.reason, [])
            if entry.subject:
                subjects.append(entry.subject)
        shown = list(by_reason.items())
        rest = shown[MAX_LINES:]
        if len(rest) > 1:
            others = [subject for _, subjects in rest for subject in subjects]
            shown[MAX_LINES:] = [(Message(f"{len(rest)} more reasons"), others)]
        return shown
