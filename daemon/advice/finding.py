"""Defines the two forms of advice to the owner.

A *finding* is the result of one check by the doctor (`daemon.advice.doctor`). A *headline* is the
one sentence with which the status begins. Both hold a `Message`: a text, and *remedies* that say
what to do, each worded for the terminal and for the page in the browser.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from gossipd.api.node import DoctorFinding, StatusHeadline
from gossipd.messages import Message, Remedy, Tone

Severity = Literal["ok", "note", "problem"]

SEE_OPERATIONS = Remedy("see gossipd manual operations", page="see Operations in the manual")
SEE_UPGRADING = Remedy("see gossipd manual upgrading", page="see Upgrading in the manual")


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `subject` names what was checked."""

    subject: str
    state: Severity
    message: Message

    @property
    def found(self) -> str:
        """What was found, for the terminal."""
        return self.message.text

    @property
    def remedy(self) -> str:
        """What to do in the terminal, '' if nothing."""
        return self.message.advice

    def to_json(self) -> DoctorFinding:
        """Return the finding as the control API has it."""
        return {
            "subject": self.subject,
            "state": self.state,
            "found": self.found,
            "remedy": self.remedy,
        }


@dataclass(frozen=True, slots=True)
class Headline:
    """A message in whole sentences. `tone`: good, quiet (nothing happens, as wanted), or
    attention."""

    tone: Tone
    message: Message

    @property
    def sentence(self) -> str:
        """How training goes."""
        return self.message.text

    @property
    def advice(self) -> str:
        """What to do, '' if nothing."""
        return self.message.advice

    def to_json(self) -> StatusHeadline:
        """Return the headline as the control API has it."""
        return {"tone": self.tone, "sentence": self.sentence, "advice": self.advice}


def as_sentences(message: Message) -> Message:
    """Make one sentence of a message's text, and one of its remedies."""
    advice = Remedy(_sentence(message.advice), page=_sentence(message.for_page().advice))
    return Message(_sentence(message.text), advice, page=_sentence(message.page))


def as_sentence(message: Message) -> Remedy:
    """Make one sentence of a whole message, to stand as the advice below a headline."""
    return Remedy(_sentence(str(message)), page=_sentence(str(message.for_page())))


def _sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it is a name such as `job.toml`."""
    text = text.strip().rstrip(".")
    if text.partition(" ")[0].rstrip(":,").isalpha():
        text = f"{text[0].upper()}{text[1:]}"
    return f"{text}." if text else ""
