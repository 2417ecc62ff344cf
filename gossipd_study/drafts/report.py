"""The result of checking an owner's data, from which the terminal and the page take their texts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from gossipd.messages import Message
from learner.data.account import Account
from learner.data.messages import is_question, with_flags

OPEN_QUESTIONS = "open questions; to answer, check again with these flags and --accept:"


@dataclass(frozen=True, slots=True)
class ReportLine:
    """A line of a report. A finding may ask something of the owner; other lines only describe."""

    message: Message
    is_finding: bool


@dataclass(slots=True)
class Report:
    """Whether data can be used (`fits`), and what their owner reads about them."""

    title: str
    fits: bool = True
    body: list[ReportLine] = field(default_factory=list)
    account: Account | None = None  # None if the losses were not counted

    def add_fact(self, text: str) -> None:
        """Add a line that only the terminal shows, such as the number of records."""
        self.body.append(ReportLine(Message(text), is_finding=False))

    def add_findings(self, messages: Iterable[Message]) -> None:
        """Add problems or notes, which the page shows too."""
        for message in messages:
            self.body.append(ReportLine(message, is_finding=True))

    def findings(self) -> list[Message]:
        """Return the problems and notes."""
        return [line.message for line in self.body if line.is_finding]

    def lines(self) -> list[str]:
        """Return the report for a terminal. The lines are not escaped."""
        indented = []
        questions: list[str] = []
        for line in self.body:
            text = str(with_flags(line.message))
            if self.fits and is_question(line.message):
                questions.append(f"  {len(questions) + 1}. {text}")
            else:
                indented.append(text)
        if self.account is not None:
            indented += self.account.lines()
        lines = [self.title, *(f"  {line}" for line in indented)]
        if questions:
            lines += [OPEN_QUESTIONS, *questions]
        return lines
