"""The learner's commands within a round: local steps, then mixing with the neighbours' models."""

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
    # With training.round_s: as how many steps the round counts; 0 if unknown.
    effective_steps: int = 0
    is_planned: bool = False  # if so, LocalDone has no payload, and Encode follows
    span: int = 1  # with a plan: a script takes the steps of so many rounds, ending with `round`
    overlap: int = 0  # with a plan: the steps that a script takes during the exchange


@dataclass(frozen=True, slots=True)
class LocalDone:
    """The local work of a round is done.

    Payload: float32 [1 + len(lie_to), values], the message and then the forged ones. With
    gossip.wire topk, it is the changes since the last message, or first the whole copy (see Mix).
    Async jobs have no payload here, because their message follows the mixing.
    """

    round: int
    loss: float | None  # the mean training loss; None without training
    steps: int  # without those that the guard has held back
    seconds: float  # without the pauses
    # The metrics that a training script reported.
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False  # whether the script trains no further, so that later rounds only mix
    samples: int = 0  # a script's current number of training records; 0 for other trainers
    effective_steps: int = 0  # with training.round_s: as how many steps the round counts
    scale: float = 1.0  # the factor by which the change was multiplied for that
    outlier: OwnerMessage = NO_MESSAGE  # a warning of `training.guard`, for the owner
    can_evaluate: bool = True  # False for a script without `evaluate`
    steps_s: float = 0.0  # a script's seconds in all steps
    step_s: float = 0.0  # a script's seconds in a typical step
    follows_plan: bool = False  # whether the script supports plans with a span or an overlap
    base: str = ""  # as in Mixed
    copy_names: dict[str, str] = field(default_factory=dict)  # as in Mixed


@dataclass(frozen=True, slots=True)
class Encode:
    """Encode the message of a planned round. Answered by Encoded."""

    round: int
    # Send changes of the joint model with about so many bits for each weight. With 0, send the
    # whole message.
    bits: float = 0.0
    is_last: bool = False  # whether it is the run's last message
    # If set, send changes of this peer's copy with that name (`learner.exchange.neighbour_copies`).
    copy: str = ""


@dataclass(frozen=True, slots=True)
class Encoded:
    """Payload: the message. It has changes of the `base` with this digest, or is whole for ''."""

    base: str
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
    """Mix round `round`. Payload: float32 [len(weights) + added, values].

    `own_weight` plus the sum of `weights` is 1. In async jobs, each message was exchanged for an
    earlier one of this peer; these follow them, as many again. The last `added`
    vectors are steps that are added without a weight (`exchange.older_pairs`). Answered by Mixed;
    in async jobs with the new message, as in LocalDone. `senders` are the peers of `weights`, for
    attackers and copies. In sync jobs, further `sizes` are earlier messages of this peer. Those of
    the last senders, which are idle, are compared with them, and their weights are outside the sum.

    With gossip.wire topk, the payload has `sizes` bytes from each sender: its whole copy (float32
    [values] and the last changes), or the changes of the last rounds, `message_bytes` each. The
    learner keeps the other neighbours' copies that are in `copies`.

    `counts`: the round is complete. Otherwise this peer is cut off from the others, and does the
    round's work again. `judged`: the sender whose message a following Judge is about.

    With an `own_place`, the mean is the next joint model (`learner.exchange.joint_model`). All
    messages then have the form of this peer's, which comes at that index among the senders. With
    `bases`, the learner keeps copies of its neighbours' weights: each message has changes of the
    copy of that name, or is whole for ''.
    """

    round: int
    own_weight: float
    weights: tuple[float, ...]
    added: int = 0
    senders: tuple[str, ...] = ()
    sizes: tuple[int, ...] = ()
    copies: tuple[str, ...] = ()
    counts: bool = True
    judged: str = ""
    own_place: int | None = None
    bases: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Mixed:
    """`round` rounds are complete. The *inbox* is the vectors in the payload of Mix."""

    round: int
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
    Payload: float32 [2, values], this peer's message and the neighbour's. With gossip.wire topk,
    these are whole copies, and the learner keeps that of `peer`, of `round`. `share` replaces the
    half, unless the algorithm is a class from outside. Answered by Met."""

    peer: str = ""
    round: int = 0
    share: float = 0.5


@dataclass(frozen=True, slots=True)
class Met:
    """`rejected`: a message had NaN or infinity, and the model did not change."""

    rejected: bool
