"""The commands that the daemon sends to its learner process in a round, and the replies to them.

In a round, RunLocal takes the local training steps and returns this peer's *message*, usually its
model. The daemon exchanges messages with the neighbours. Mix then replaces the model by a weighted
average (*mixing*). `values` is the length of a message, and a *payload* is the raw bytes that
travel beside a command's fields.

Further terms:
- a *script* is the owner's own training program, which can take the steps in place of the learner;
- the *guard* discards steps that would wreck the model;
- a *plan* adapts a script's exchanges to a slow network. It compresses messages, merges several
  rounds into one exchange (the *span*), and lets the script train during the exchange (*overlap*);
- a compressed message has only *changes*. They refer either to a *base*, which follows from the
  *joint model* that all peers have in common, or to a *copy* of the sender's model that the
  receiver keeps.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage

OWN_COPY = ""  # stands for this peer among the senders whose copies it keeps


@dataclass(frozen=True, slots=True)
class RunLocal:
    """Do the local work of round `round`. Answered by LocalDone with the message, or by Working."""

    round: int
    restart: bool = False  # whether the set of participating peers has changed since the last round
    lie_to: tuple[str, ...] = ()  # the neighbours for which an attacker forges messages
    rests: bool = False  # whether to take no optimizer step
    # The training records of all `sites`. Both are 0 if the sites do not share their numbers
    # (`learner.job.sizes`).
    records: int = 0
    sites: int = 0
    # With training.round_s, peers take different numbers of steps, and each scales its change as if
    # it had taken this number. 0 if the number is not known.
    effective_steps: int = 0
    is_planned: bool = False  # true with a plan; then LocalDone has no payload, and Encode follows
    span: int = 1  # with a plan: the script takes the steps of this many rounds, up to `round`
    overlap: int = 0  # with a plan: the steps that a script takes during the exchange


@dataclass(frozen=True, slots=True)
class LocalDone:
    """The reply to RunLocal: the local work of a round is done.

    Payload: float32 [1 + len(lie_to), values], the true message and then an attacker's forged
    messages. With gossip.wire topk, the payload is the changes since the last message, or at first
    the whole copy (see Mix). Async jobs have no payload here, because their message follows the
    mixing.
    """

    round: int
    loss: float | None  # the mean training loss; None without training
    steps: int  # the number of steps, without the steps that the guard has discarded
    seconds: float  # the working time, without pauses for other commands
    # The metrics that a training script reported.
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False  # whether the script trains no further, so that later rounds only mix
    samples: int = 0  # a script's current number of training records; 0 for other trainers
    # With training.round_s: the number of steps that the change is scaled to.
    effective_steps: int = 0
    scale: float = 1.0  # the factor of that scaling
    outlier: OwnerMessage = NO_MESSAGE  # a warning of `training.guard`, for the owner
    can_evaluate: bool = True  # False for a script without `evaluate`
    steps_s: float = 0.0  # a script's seconds in all steps
    step_s: float = 0.0  # a script's seconds in a typical step
    follows_plan: bool = False  # whether the script supports plans with a span or an overlap
    base: str = ""  # the digest of the base of the next changes; '' without a joint model
    # The names of the kept copies, by sender.
    copy_names: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Encode:
    """Encode the message of a planned round. Answered by Encoded."""

    round: int
    # Send changes of the joint model, with about this many bits for each weight. With 0, send the
    # uncompressed message.
    bits: float = 0.0
    is_last: bool = False  # whether it is the run's last message
    # If set, send changes of this peer's copy with that name (`learner.exchange.neighbour_copies`).
    copy: str = ""


@dataclass(frozen=True, slots=True)
class Encoded:
    """The reply to Encode. Payload: the message."""

    base: str  # the digest of the base to which the changes refer; '' for an uncompressed message
    seconds: float


@dataclass(frozen=True, slots=True)
class RunAhead:
    """Between a round's RunLocal and its Mix, take the first `training.delay` steps of the next
    round. The model stays as it was sent; the next RunLocal adds these steps to the mixed one, and
    reports them. Answered by RanAhead, or by Working."""


@dataclass(frozen=True, slots=True)
class RanAhead:
    """The steps are taken."""


@dataclass(frozen=True, slots=True)
class Mix:
    """Average this peer's message with the neighbours' messages, and update the model.

    Payload: float32 [len(weights) + added, values]. Answered by Mixed. Three cases differ:
    - In async jobs, each received message was exchanged for an earlier message of this peer. These
      own messages follow the received messages in the payload, in equal number. The reply's payload
      is this peer's new message, as in LocalDone.
    - In sync jobs, the last senders may be *idle*: they have taken no steps, so averaging with them
      would undo training. Each adds weight · (its message − an earlier message of this peer)
      instead, and its weight is not part of the sum of 1. These earlier messages follow the
      received ones, and have further entries in `sizes`.
    - With gossip.wire topk, each sender's part of the payload is either its whole copy (float32
      [values] and the last changes), or the changes of the last rounds, `message_bytes` each.
    """

    round: int
    own_weight: float  # the weight of this peer's message; with all `weights`, the sum is 1
    weights: tuple[float, ...]  # one for each received message
    # The number of vectors at the end of the payload that are added to the model without a weight
    # (`exchange.older_pairs`).
    added: int = 0
    # The peer behind each weight; needed for attackers and for copies.
    senders: tuple[str, ...] = ()
    sizes: tuple[int, ...] = ()  # the size of each message in the payload, in bytes
    copies: tuple[str, ...] = ()  # with gossip.wire topk: other neighbours whose copies stay kept
    # True if the round is complete. False if this peer is cut off from the others, and will do the
    # round's work again.
    counts: bool = True
    judged: str = ""  # the sender whose message a following Judge is about; '' for none
    # If set, the mean is the next joint model (`learner.exchange.joint_model`). All messages then
    # have the same form as this peer's message, which is inserted at this index among the senders.
    own_place: int | None = None
    # If set, the learner keeps copies of its neighbours' weights. For each message, this names the
    # copy to which its changes refer, or has '' for an uncompressed message.
    bases: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Mixed:
    """The reply to Mix. The *inbox* is the vectors in the payload of Mix."""

    round: int  # the number of completed rounds
    loss: float | None  # the mean training loss of steps after the mixing; None without any
    change: float | None  # the model's relative change in this round; None unless the job needs it
    seconds: float
    # The estimated relative consensus distance, sqrt(mean over self and inbox of ||x_j - x̄||²) /
    # ||x̄||. None if the inbox was empty.
    distance: float | None
    # The final weight of each vector in the inbox, 0 if the robust rule rejected it. None for rules
    # that work coordinate by coordinate.
    weights: tuple[float, ...] | None
    rejected: tuple[int, ...]  # the indices of vectors with NaN or infinity
    base: str = ""  # the digest of the base of the next changes; '' without a joint model
    # The names of the kept copies, by sender.
    copy_names: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Meet:
    """Complete an exchange with a neighbour that took several rounds: x ← x + (theirs − mine) / 2.

    Payload: float32 [2, values], this peer's message and the neighbour's message. With gossip.wire
    topk, both are whole copies, and the learner keeps the neighbour's copy. Answered by Met.
    """

    peer: str = ""  # the neighbour
    round: int = 0  # the round of the neighbour's copy
    share: float = 0.5  # replaces the factor 1/2, unless the algorithm is a user's own class


@dataclass(frozen=True, slots=True)
class Met:
    """The reply to Meet."""

    rejected: bool  # true if a message had NaN or infinity, so that the model did not change
