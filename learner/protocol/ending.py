"""Commands that follow the last round, and their replies.

Finish lets the algorithm do its final work. Then comes the merge, in several steps. In each step,
OfferMerge fetches the model to send, and Merge applies the models that were received. Rest
follows the final checkpoint.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class OfferMerge:
    """Return the model to send. Answered by MergeOffered."""

    step: int
    # For a simulated attacker: the neighbours that get forged messages.
    lie_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class MergeOffered:
    """The reply to OfferMerge. Payload: the model, followed by any forged messages."""

    # A few numbers that summarize the model. Peers estimate the distance between their models from
    # these numbers (`learner.exchange.rounds.merging`).
    sketch: tuple[float, ...]
    digest: str = ""  # a hash of the model's bits; '' if the merge cannot make the bits equal


@dataclass(frozen=True, slots=True)
class Merge:
    """Average this peer's model with the models in the payload. Answered by Merged."""

    step: int
    own_weight: float  # the weight of this peer's model; with all `weights`, the sum is 1
    weights: tuple[float, ...]  # one for each sender
    # Whose models are in the payload; empty to end the step without a change.
    senders: tuple[str, ...]
    takes: bool = False  # if true, the only sender's model replaces this peer's, bit for bit


@dataclass(frozen=True, slots=True)
class Merged:
    """The reply to Merge."""

    distance: float | None  # how far the models were apart, relative to their norm; None if unknown
    rejected: tuple[int, ...]  # the indices of the received models that have NaN or infinity


@dataclass(frozen=True, slots=True)
class Finish:
    """Call the algorithm's `finish` hook, unless that was done already. Answered by Finished."""


@dataclass(frozen=True, slots=True)
class Finished:
    """The reply to Finish."""

    was_called: bool  # whether the hook was called now, so that the model may have changed


@dataclass(frozen=True, slots=True)
class Rest:
    """Free what only further rounds would need. Answered by Rested.

    It does nothing unless the last checkpoint has the current state, because a learner that trains
    on starts from there. Afterwards, SaveCheckpoint leaves that checkpoint as it is, until the
    model is replaced.
    """


@dataclass(frozen=True, slots=True)
class Rested:
    """The reply to Rest."""
