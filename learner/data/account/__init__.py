"""The account of everything in an owner's data that does not reach the model as it is written.

`gossipd init` and `gossipd data check` end with it. It quotes cells and names of files, so it is
for the owner's terminal, and never for the job or for other members.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from learner.data.tables.files.notation import named

HEADING, NOTHING = "left out or changed:", "nothing is left out"
MOST_LINES = 8  # of one kind; one more line sums up the others
MOST_NAMES = 10  # in one line


class Lost(Enum):
    """The kinds of losses, in the order in which they are shown."""

    ROWS = "rows not used"
    FILES = "files not used"
    COLUMNS = "columns not used"
    RETYPED = "columns retyped"
    MERGED = "values merged"
    CELLS = "cells taken as missing"
    UNREAD = "read only in part"


@dataclass(frozen=True, slots=True)
class Loss:
    """`count` rows, files or cells of `name`, which is a column, a class or ''."""

    kind: Lost
    reason: str
    name: str = ""
    count: int = 0

    @property
    def subject(self) -> str:
        """'bmi (12)', 'bmi', '12' or ''."""
        count = f"{self.count:,}" * bool(self.count)
        return f"{self.name} ({count})" if self.name and count else self.name or count


@dataclass(slots=True)
class Account:
    """The losses of one data source."""

    losses: list[Loss] = field(default_factory=list)

    def add(self, kind: Lost, reason: str, *, name: str = "", count: int = 0) -> None:
        """Record a loss. Its `reason` ends with the next step, if there is one."""
        self.losses.append(Loss(kind, reason, name, count))

    def of(self, kind: Lost) -> list[Loss]:
        """The losses of one kind."""
        return [loss for loss in self.losses if loss.kind is kind]

    def lines(self) -> list[str]:
        """A heading and an indented line for each reason, or one line if nothing is lost."""
        lines = []
        for kind in Lost:
            by_reason: dict[str, list[str]] = {}
            for loss in self.of(kind):
                by_reason.setdefault(loss.reason, []).extend(filter(None, [loss.subject]))
            shown = [*by_reason.items()]
            if len(rest := shown[MOST_LINES:]) > 1:
                others = [subject for _, subjects in rest for subject in subjects]
                shown[MOST_LINES:] = [(f"{len(rest)} more reasons", others)]
            lines += [
                "  " + ": ".join(filter(None, [kind.value, named(subjects, MOST_NAMES), reason]))
                for reason, subjects in shown
            ]
        return [HEADING, *lines] if lines else [NOTHING]
