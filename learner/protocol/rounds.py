"""The commands of a round, and their replies.

RunLocal returns this peer's message, usually its model, and Mix follows the exchange.

With a plan, a message may have only the changes to a reference. Replies name two kinds of these:
- `reference_digest` identifies the *joint state*, from which a reference follows; '' without one.
  It is the joint model and the algorithm's state (`learner.exchange.sliced.joint_state`);
- `copy_names` has a checksum of each copy of a sender's model that the learner keeps, by sender.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage
from learner.job.damping import UNKNOWN
from learner.job.forms import Form, MixingRow, Whole
from learner.job.plans import UNPLANNED, Turn
from learner.job.streaming import Leg
from learner.protocol.shared_memory import Payload
from learner.protocol.slices import EntryLayout


@dataclass(frozen=True, slots=True)
class RunLocal:
    """Do the local work of round `round`. Answered by LocalDone with the message, or by Working."""

    round: int
    restart: bool = False  # whether the set of participating peers has changed since the last round
    lie_to: tuple[str, ...] = ()  # the neighbours for which an attacker forges messages
    rests: bool = False  # whether to take no optimizer step
    # The total of all peers' sizes, and the number of peers. Both are 0 if the peers do not share
    # their sizes (`learner.job.sizes`).
    records: int = 0
    sites: int = 0
    effective_steps: int = 0  # in rounds by the clock; 0 if the number is not known
    # The span and overlap of the turn that ends with `round`. With a plan, LocalDone has no
    # payload, and Encode follows.
    turn: Turn = UNPLANNED
    leg: Leg | None = None  # the only steps to take now, if the turn is streamed
    fixed_from: int = 0  # the round from which BatchNorm's statistics are fixed; 0 for never


@dataclass(frozen=True, slots=True)
class LocalDone:
    """The reply to RunLocal.

    Payload: float32 [1 + len(lie_to), values], the true message and then an attacker's forged
    messages. With gossip.wire topk, the payload is the changes since the last message, or at first
    the whole public copy. In an async job, the message comes with Mixed instead.
    """

    round: int
    loss: float | None  # the mean training loss; None without training
    steps: int  # the number of steps, without the steps that the guard has discarded
    seconds: float  # the working time, without pauses for other commands
    # The metrics that a training script reported.
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False  # whether the script trains no further, so that later rounds only mix
    samples: int = 0  # a script's current number of training records; 0 for other trainers
    effective_steps: int = 0  # in rounds by the clock; else 0
    scale: float = 1.0  # the factor by which the update was scaled to the effective steps
    outlier: OwnerMessage = NO_MESSAGE  # a warning of `training.guard`, for the owner
    can_evaluate: bool = True  # False for a script without `evaluate`
    steps_s: float = 0.0  # a script's seconds in all steps
    step_s: float = 0.0  # a script's seconds in a typical step
    follows_plan: bool = False  # whether the script supports plans with a span or an overlap
    reference_digest: str = ""
    copy_names: dict[str, str] = field(default_factory=dict)
    damping: float = UNKNOWN  # for the daemon to announce (`learner.job.damping`)
    step_factor: float = 1.0  # the factor by which `scaffold` has shortened this round's change
    can_stream: bool = False  # whether the script can take a turn in legs
    max_partners: int | None = None  # whose whole models fit into the memory; None for any
    has_fragment: bool = False  # whether streaming has left a change to send, even without steps
    has_batch_norm: bool = False  # this and the next are as in `LocalTraining`
    offset_round: int = 0

    @property
    def has_change(self) -> bool:
        """Whether the learner has something to add to the exchange."""
        return self.has_fragment or self.steps > 0


@dataclass(frozen=True, slots=True)
class LoadKernels:
    """Load the compiled code for compressed messages. Answered by KernelsLoaded.

    This is a command of its own, so that its time does not count in a round's measured times.
    """


@dataclass(frozen=True, slots=True)
class KernelsLoaded:
    """This learner can compress."""


@dataclass(frozen=True, slots=True)
class Encode:
    """Encode the message of a planned round. Answered by Encoded."""

    round: int
    form: Form = field(default_factory=Whole)
    bits: float = 0.0  # about how many bits each weight gets in compressed changes
    is_last: bool = False  # whether it is the run's last message
    sender: str = ""  # this peer, as `Mix.own` will name it


@dataclass(frozen=True, slots=True)
class Encoded:
    """The reply to Encode. Payload: the message."""

    form: Form  # the requested form, or a whole message if the learner lacks the reference
    seconds: float


@dataclass(frozen=True, slots=True)
class RunAhead:
    """Take the next round's first `training.delay` steps. Answered by RanAhead, or by Working.

    It comes between RunLocal and Mix, and leaves the model as it was sent. The next RunLocal adds
    these steps to the mixed model, and reports them.
    """


@dataclass(frozen=True, slots=True)
class RanAhead:
    """The steps are taken."""


@dataclass(frozen=True, slots=True)
class Contribution:
    """Describes one of the messages that Mix averages."""

    sender: str
    weight: float
    form: Form = field(default_factory=Whole)
    size_bytes: int | None = None  # None for the size of the job's whole messages


@dataclass(frozen=True, slots=True)
class Mix:
    """Average this peer's message with the neighbours' messages, and update the model.

    Payload: the messages of `others`. Then, for each of them with the form `MinusOwnEarlier`, the
    earlier message of this peer that is subtracted from it. Answered by Mixed.
    """

    round: int
    own: Contribution
    others: tuple[Contribution, ...]
    # With gossip.wire topk: neighbours outside `others` whose public copies must be kept.
    copies: tuple[str, ...] = ()
    counts: bool = True  # false if this peer is cut off, and will do the round's work again
    is_alone: bool = False  # true if no model has arrived, although this peer trains with others
    judged: str = ""  # the sender whose influence the command Judge will test; '' for none
    damping: float = UNKNOWN  # the partners' agreed `LocalDone.damping`
    entry: EntryLayout | None = None  # in a sliced exchange, whose payload has no messages
    training: int = 0  # the count of the mixed model (`learner.slices.training`)

    @classmethod
    def of_whole(
        cls,
        round: int,
        own_weight: float,
        weights: Sequence[float],
        senders: Sequence[str] = (),
        **fields: Any,
    ) -> Mix:
        """Mix whole messages. Without `senders`, they are named by their positions."""
        others = map(Contribution, senders or map(str, range(len(weights))), weights)
        return cls(round, Contribution("", own_weight), tuple(others), **fields)

    @classmethod
    def of_row(
        cls,
        round: int,
        row: MixingRow,
        messages: Mapping[str, Payload],
        *,
        me: str,
        **fields: Any,
    ) -> tuple[Mix, list[Payload]]:
        """Return the command that mixes `messages` with the weights in `row`, and its payload."""
        others = [
            Contribution(sender, row.weights[sender], row.form_of(sender), memoryview(data).nbytes)
            for sender, data in messages.items()
        ]
        earlier = [row.earlier[sender] for sender in messages if sender in row.earlier]
        own = Contribution(me, row.own_weight, row.own_form)
        return cls(round, own, tuple(others), **fields), [*messages.values(), *earlier]


@dataclass(frozen=True, slots=True)
class Mixed:
    """The reply to Mix. In an async job, its payload is this peer's next message."""

    round: int  # the number of completed rounds
    loss: float | None  # the mean training loss of steps after the mixing; None without any
    change: float | None  # the model's relative change in this round; None unless the job needs it
    seconds: float
    # The estimated relative consensus distance, sqrt(mean of ||x_j - x̄||²) / ||x̄||, over this
    # peer and the senders. None without senders.
    distance: float | None
    # The final weight of each sender, 0 if the robust rule rejected it. None for rules
    # that work coordinate by coordinate.
    weights: Mapping[str, float] | None
    rejected: tuple[str, ...]  # the senders of invalid messages, as with NaN or infinity
    reference_digest: str = ""
    copy_names: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Meet:
    """Complete an exchange with a neighbour that took several rounds: x ← x + (theirs − mine) / 2.

    Payload: float32 [2, values], this peer's message and the neighbour's message. With gossip.wire
    topk, both are whole copies, and the learner keeps the neighbour's copy. Answered by Met.
    """

    peer: str = ""  # the neighbour
    round: int = 0  # the round of the neighbour's copy
    share: float = 0.5  # the factor of (theirs − mine); a user's own algorithm ignores it


@dataclass(frozen=True, slots=True)
class Met:
    """The reply to Meet."""

    rejected: bool  # true if a message had NaN or infinity, so that the model did not change
