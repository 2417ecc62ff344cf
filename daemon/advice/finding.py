"""The two forms of advice: the `Finding` of a check, and the `Headline` of a job's status."""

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
    """The result of one check."""

    subject: str  # what was checked, such as "disk"
    state: Severity
    message: Message

    @property
    def found(self) -> str:
        """The text of the result, worded for the terminal."""
        return self.message.text

    @property
    def remedy(self) -> str:
        """What to do, worded for the terminal; '' if there is nothing to do."""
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
    """The first sentence of a job's status, with advice.

    `tone` is "good" if all goes well, "quiet" if nothing happens and that is intended, and
    "attention" if the user should look.
    """

    tone: Tone
    message: Message

    @property
    def sentence(self) -> str:
        """How training goes, worded for the terminal."""
        return self.message.text

    @property
    def advice(self) -> str:
        """What to do; '' if there is nothing to do."""
        return self.message.advice

    def to_json(self) -> StatusHeadline:
        """Return the headline as the control API has it."""
        return {"tone": self.tone, "sentence": self.sentence, "advice": self.advice}


def as_sentences(message: Message) -> Message:
    """Turn a message's text into one sentence, and all its remedies into a second sentence."""
    advice = Remedy(_sentence(message.advice), page=_sentence(message.for_page().advice))
    return Message(_sentence(message.text), advice, page=_sentence(message.page))


def as_sentence(message: Message) -> Remedy:
    """Turn a message's text and remedies together into one sentence, which can be appended to a
    headline as its advice.
    """
    return Remedy(_sentence(str(message)), page=_sentence(str(message.for_page())))


def _sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it is a name such as `job.toml`."""
    text = text.strip().rstrip(".")
    if text.partition(" ")[0].rstrip(":,").isalpha():
        text = f"{text[0].upper()}{text[1:]}"
    return f"{text}." if text else ""
