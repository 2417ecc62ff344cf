"""The codebook of a table: descriptions and value labels of its columns, from the owner's files."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gossipd.inputs.columns import one_line

MAX_CHARACTERS = 200  # a form may have a page of instructions in a label


@dataclass(frozen=True, slots=True)
class Entry:
    """The description of one column. `labels` maps codes to their meaning. `is_choice`: the cells
    are codes of choices, not amounts."""

    description: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    is_choice: bool = False
    unit: str = ""  # if it is not in the description
    is_identifier: bool = False  # as REDCap's dictionary marks it

    @classmethod
    def of(cls, description: str, labels: Mapping[str, str], *, is_choice: bool = False) -> Entry:
        """Build an entry whose texts are short and printable, as a job requires."""
        short = {code: text for code, label in labels.items() if (text := _short(label))}
        return cls(_short(description), short, is_choice)


Codebook = Mapping[str, Entry]  # by heading


def _short(text: str) -> str:
    text = one_line(text)
    return text if len(text) <= MAX_CHARACTERS else f"{text[: MAX_CHARACTERS - 1]}…"
