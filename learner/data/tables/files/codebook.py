"""The codebook of a table: each column's description, and labels such as 1 = "female".

It comes from the owner's files, such as an SPSS file or a REDCap dictionary.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gossipd.inputs.columns import one_line

MAX_CHARACTERS = 200  # labels are cut to this length; a form may have a page of instructions in one


@dataclass(frozen=True, slots=True)
class Entry:
    """What the codebook says about one column."""

    description: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)  # the meaning of each code
    is_choice: bool = False  # true if the cells are codes of choices, and not amounts
    unit: str = ""  # the unit, if the description does not have it
    is_identifier: bool = False  # whether REDCap's dictionary marks the column as an identifier

    @classmethod
    def of(cls, description: str, labels: Mapping[str, str], *, is_choice: bool = False) -> Entry:
        """Build an entry whose texts are short and printable, as a job requires."""
        short = {code: text for code, label in labels.items() if (text := _short(label))}
        return cls(_short(description), short, is_choice)


Codebook = Mapping[str, Entry]  # by heading


def _short(text: str) -> str:
    text = one_line(text)
    return text if len(text) <= MAX_CHARACTERS else f"{text[: MAX_CHARACTERS - 1]}…"
