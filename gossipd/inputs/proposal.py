"""How an owner's table may correspond to a job's columns: what `gossipd data check` proposes."""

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
    values: dict[str, str] = field(default_factory=dict)
    """The proposed words of the owner, by the job's values."""
    factor: float | None = None
    """By what the owner's numbers are proposed to be multiplied."""
    guesses: tuple[str, ...] = ()
    """The evidence for what follows from no name, label or unit."""
    doubts: tuple[Message, ...] = ()
    """Why the two may differ although nothing is proposed, and the next step."""
    is_misread: bool = False
    """Whether units or labels show that the column is read wrongly without what is proposed."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """A match for each column that the job uses, and the owner's `spare` columns."""

    matches: tuple[Match, ...] = ()
    spare: tuple[str, ...] = ()
    keeps_matching: bool = True
    """Whether it adds to the owner's matching; if not, that is for another table."""
