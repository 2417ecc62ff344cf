"""The matching that `gossipd data check` proposes to an owner, column by column."""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.messages import Message


@dataclass(frozen=True, slots=True)
class Match:
    """How one column of the job corresponds to a column of the owner's table. The texts are not
    escaped for display.
    """

    column: str
    """The column's name in the job."""
    meaning: str
    """What the job says about the column: its description, unit and values."""
    heading: str = ""
    """The heading of the owner's column; '' if no column was found."""
    own_meaning: str = ""
    """What the owner's cells and codebook say about that column."""
    is_renamed: bool = False
    """True if `heading` is only a proposal. False if it was found by the job's name or by a
    setting.
    """
    values: dict[str, str | list[str]] = field(default_factory=dict)
    """For each of the job's values, the owner's word or words that are proposed to mean it."""
    factor: float | None = None
    """The proposed factor from the owner's unit to the job's unit; None for no conversion."""
    doubts: tuple[Message, ...] = ()
    """Questions that only the owner can answer, each with the way to answer it."""
    is_misread: bool = False
    """True if units or labels show that the column would be read wrongly without the proposed
    changes.
    """
    unit: str = ""
    """The unit that the owner's heading, codebook or cells state."""
    needs_answer: str = ""
    """What the owner must decide before the table can be used: "heading", "values" or ''."""
    spelling_doubts: tuple[Message, ...] = ()
    """Questions about values that may be other spellings of a known value. They are for a terminal;
    the page shows buttons instead.
    """


@dataclass(frozen=True, slots=True)
class Proposal:
    """The proposal for a whole table. `matches` has an entry for each column that the job uses, and
    `spare` has the headings of the owner's other columns.
    """

    matches: tuple[Match, ...] = ()
    spare: tuple[str, ...] = ()
    keeps_matching: bool = True
    """True if the proposal adds to the owner's saved matching. False if that matching was made for
    another table.
    """
    outdated: dict[str, str] = field(default_factory=dict)
    """By the job's name of a column: why the saved matching no longer holds for it."""
