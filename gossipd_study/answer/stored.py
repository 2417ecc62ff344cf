"""The form in which a study's answer is stored.

It is one JSON object: `records`, the fields of `statistics.StudyStatistics`, `evaluation`
(`study_evaluation`), and the `standing` against the constant answer.

Its notes and the regression's failure are strings in the terminal's wording. Where the page words
one differently, the stored answer also has that wording, under PAGE_WORDING. Answers of 0.3.0 lack
this key, and read the same in both places. `earlier_forms` completes other keys of old answers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from gossipd.messages import Message

PAGE_WORDING = "page_wording"


def as_json(value: Any, version: int) -> Any:
    """Convert as `dataclasses.asdict` does, without the fields of later versions of the totals.

    A site may have signed this answer already, with the release that began the study."""
    if is_dataclass(value):
        return {
            field.name: as_json(getattr(value, field.name), version)
            for field in fields(value)
            if field.metadata.get("since", 0) <= version
        }
    if isinstance(value, list):
        return [as_json(item, version) for item in value]
    return value


def page_wording(messages: Iterable[Message]) -> dict[str, str]:
    """Map the terminal's wording of each message to the page's, where they differ."""
    wording = {}
    for message in messages:
        on_page = str(message.for_page())
        if on_page != str(message):
            wording[str(message)] = on_page
    return wording


def stored_message(answer: Mapping[str, Any], text: str) -> Message:
    """Return a note or failure of an answer with both of its wordings."""
    return Message(text, page=answer.get(PAGE_WORDING, {}).get(text))
