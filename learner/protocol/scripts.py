"""Commands about a training script, and their replies."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class AwaitScript:
    """Wait until a training script is attached, after the last one has ended. Answered by
    ScriptAttached, or by Working."""


@dataclass(frozen=True, slots=True)
class ScriptAttached:
    """A script with this number of training records is attached."""

    samples: int


@dataclass(frozen=True, slots=True)
class TellScript:
    """Send a `word` to the training script, if one is attached. Answered by ScriptTold.

    The words are `pause`, `resume`, `finish`, `refuse` (its model cannot be trained), and `say` (a
    message for its owner). The word '' sends nothing, and only asks whether a script is attached.
    """

    word: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class ScriptTold:
    """The reply to TellScript. Its fields are filled in only for the word ''."""

    is_attached: bool = False
    optimizer: dict[str, str] = field(default_factory=dict)  # the settings of its optimizers
    has_ended: bool = False  # whether the last script has ended its training
    untrained_hashes: tuple[str, ...] = ()  # see `gossipd.script.model.untrained`
    buffers: tuple[str, ...] = ()  # the names of the buffers that are exchanged
    best: str = ""  # its argument `best`, with the sign
    small_frozen_hashes: tuple[str, ...] = ()  # see `gossipd.script.model.agreement`
    must_withhold: bool = False  # whether its weights must not become the run's first weights
