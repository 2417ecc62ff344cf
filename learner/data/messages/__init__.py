"""Building blocks for the messages (`gossipd.messages`) about problems with an owner's data."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from gossipd.messages import NO_MESSAGE, Message, Remedy

# The page's wording. It goes with `field="missing"`, the input on the page that takes such codes.
AS_MISSING = "enter that as a code for missing values"


class OwnSetting(Remedy):
    """A remedy whose terminal wording asks for a setting in the owner's gossipd.toml."""


@dataclass(frozen=True, slots=True)
class FlagAnswer(OwnSetting):
    """A remedy that the owner can also give as options of `gossipd data check`."""

    flags: str = ""  # the wording with those options, in place of the setting


def is_question(message: Message) -> bool:
    """Return whether options of `gossipd data check` can resolve the message."""
    return any(isinstance(remedy, FlagAnswer) for remedy in message.remedies)


def with_flags(message: Message) -> Message:
    """Return the message as `gossipd data check` words it."""
    remedies = [
        Remedy(remedy.flags, remedy.page) if isinstance(remedy, FlagAnswer) else remedy
        for remedy in message.remedies
    ]
    return Message(message.text, *remedies, page=message.page, field=message.field)


def asks_for_setting(message: Message) -> bool:
    """Return whether the owner needs to know where gossipd.toml is to follow a remedy."""
    return any(isinstance(remedy, OwnSetting) for remedy in message.remedies)


def terminal_only(advice: str) -> Remedy:
    """Return a remedy that is shown only in the terminal, because the page has no input for it."""
    return Remedy(advice, page="")


def chained(messages: Iterable[Message]) -> Message:
    """Join messages into one. A message has only one finding, so the later findings and their
    remedies become further remedies of the first.
    """
    result = NO_MESSAGE
    for message in filter(None, messages):
        if result:
            finding = Remedy(message.text, page=message.page, field=message.field)
            result = result.with_remedies(finding, *message.remedies)
        else:
            result = message
    return result


def suffixed(message: Message, suffix: str, *, page: str | None = None) -> Message:
    """Return the message with more text at its very end. Its remedies become one, so that the text
    follows all of them. `page` is the suffix for the page, if that differs.
    """
    page_suffix = suffix if page is None else page
    shown = message.for_page()
    text, advice = _with_suffix(message, suffix)
    page_text, page_advice = _with_suffix(shown, page_suffix)
    remedy_type = OwnSetting if asks_for_setting(message) else Remedy
    remedy = remedy_type(advice, page_advice)
    if is_question(message):
        remedy = FlagAnswer(advice, page_advice, flags=with_flags(message).advice + suffix)
    return Message(text, remedy, page=page_text, field=message.field)


def _with_suffix(message: Message, suffix: str) -> tuple[str, str]:
    if message.advice:
        return message.text, message.advice + suffix
    return message.text + suffix, ""
