"""The match between an owner's table and a job's columns that `gossipd data check` proposes."""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.messages import Message


@dataclass(frozen=True, slots=True)
class Match:
    """One column of the job beside the owner's. The texts are not escaped."""

    column: str
    meaning: str
    """What the job says of it: description, unit and values."""
    heading: str = ""
    """The owner's column, '' if none was found."""
    own_meaning: str = ""
    """What the owner's codebook and cells say of that."""
    is_renamed: bool = False
    """Whether the `heading` is proposed, and not found by the job's name or a setting."""
    values: dict[str, str | list[str]] = field(default_factory=dict)
    """The proposed words of the owner, by the job's values."""
    factor: float | None = None
    """By what the owner's numbers are proposed to be multiplied."""
    doubts: tuple[Message, ...] = ()
    """Questions that only the owner can answer, each with the way to answer it."""
    is_misread: bool = False
    """Whether units or labels show that the column is read wrongly without what is proposed."""
    unit: str = ""
    """The unit that the owner's heading, codebook or cells state."""
    needs_answer: str = ""
    """What the owner must settle before the table fits: the "heading", the "values", or ''."""
    spelling_doubts: tuple[Message, ...] = ()
    """Questions about second spellings, for a terminal. The page has buttons for them."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """A match for each column that the job uses, and the owner's `spare` columns."""

    matches: tuple[Match, ...] = ()
    spare: tuple[str, ...] = ()
    keeps_matching: bool = True
    """Whether it adds to the owner's matching; if not, that is for another table."""
    outdated: dict[str, str] = field(default_factory=dict)
    """Why that matching no longer holds for some columns, by the job's name."""
