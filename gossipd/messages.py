"""Defines `Message`: a finding and its remedies, worded for the terminal and for the page.

The wordings differ because a terminal has flags, and the page has form fields:

    Message(
        "1.234 may be a fraction or a thousand",
        Remedy("give --decimal ,", page="choose the decimal mark", field="decimal"),
    )

Rules kept here:
- no code parses a message or rewords it, because a message may quote arbitrary text, such as a
  column's name. There are two exceptions: paths are shortened, and `daemon.job_commands` adds
  `--job` to commands;
- `str(message)` is the terminal's wording. Logs, events and the API's results use it too;
- code that passes a message on uses `prefixed` and `with_remedies`, because an f-string would lose
  the page's wording;
- any exception can carry a message as its only argument. `Message.of(error)` gets it back.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

# The style in which a message is shown. "quiet" is for a state in which nothing happens because the
# owner wants that.
Tone = Literal["good", "quiet", "attention"]


@dataclass(frozen=True, slots=True)
class Remedy:
    """A remedy in both wordings. A wording is '' where the remedy is impossible."""

    terminal: str
    page: str
    field: str = ""  # the page's form field for this remedy, if it has one


@dataclass(frozen=True, slots=True, init=False)
class Message:
    """An empty message is false."""

    text: str  # the finding, in the terminal's wording
    remedies: tuple[Remedy, ...]
    page: str  # the finding, in the page's wording
    field: str  # the page's form field beside which the message is shown, or ''

    def __init__(
        self, text: str = "", *remedies: Remedy | str, page: str | None = None, field: str = ""
    ) -> None:
        """A remedy may be a plain string, which is then used for both wordings. Empty remedies are
        skipped.

        Give `page` if `text` names a flag or a setting. `field` is by default the first form field
        that a remedy names.
        """
        worded = tuple(
            Remedy(remedy, page=remedy) if isinstance(remedy, str) else remedy
            for remedy in remedies
            if remedy
        )
        if not field:
            field = next((remedy.field for remedy in worded if remedy.field), "")
        object.__setattr__(self, "text", text)
        object.__setattr__(self, "remedies", worded)
        object.__setattr__(self, "page", text if page is None else page)
        object.__setattr__(self, "field", field)

    @staticmethod
    def of(source: Message | BaseException | str) -> Message:
        """Return the message that an exception carries, or make one from a plain text."""
        match source:
            case Message():
                return source
            case BaseException(args=(Message() as carried,)):
                return carried
            case _:
                return Message(str(source))

    def __bool__(self) -> bool:
        return bool(self.text or self.remedies)

    def __str__(self) -> str:
        return _joined([self.text, self.advice])

    @property
    def advice(self) -> str:
        """All remedies as one text, in the terminal's wording."""
        return _joined(remedy.terminal for remedy in self.remedies)

    def for_page(self) -> Message:
        """Return the message whose `text`, `advice` and `str` have the page's wording."""
        return Message(self.page, *(remedy.page for remedy in self.remedies), field=self.field)

    def prefixed(self, prefix: str, *, page: str | None = None) -> Message:
        """Return the message with more text before it, such as 'age: '."""
        page_prefix = prefix if page is None else page
        return Message(
            prefix + self.text, *self.remedies, page=page_prefix + self.page, field=self.field
        )

    def with_remedies(self, *remedies: Remedy | str) -> Message:
        """Return the message with further remedies after its own."""
        return Message(self.text, *self.remedies, *remedies, page=self.page, field=self.field)


NO_MESSAGE = Message()
# The page's wording for a remedy that needs a terminal or a configuration file.
ASK_OPERATOR = "ask the person who runs gossipd at your site"


def _joined(parts: Iterable[str]) -> str:
    """Join clauses with semicolons, and whole sentences with spaces. Empty parts are skipped."""
    text = ""
    for part in filter(None, parts):
        if text:
            text += " " if text.endswith((".", "?")) else "; "
        text += part
    return text
