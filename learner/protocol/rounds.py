"""The learner's commands within a round: local steps, then mixing with the neighbours' models."""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage

OWN_COPY = ""  # stands for this peer among the senders whose copies it keeps


@dataclass(frozen=True, slots=True)
class RunLocal:
    """Do round `round`'s local work. Answered by LocalDone with the message, or by Working.

    `restart`: the set of participating peers changed since the previous round. `lie_to`: the
    neighbours for which an attacker forges messages. `rests`: do no optimizer step. `records`: the
    training records of all `sites`; both are 0 if sites do not tell them (`learner.job.sizes`).
    `effective_steps`: as how many steps a round by the clock counts, 0 if no pace is known.

    If the round `is_planned`, LocalDone has no payload, and Encode follows. A script then takes the
    steps of `span` rounds, of which `round` is the last, and `overlap` more during the exchange.
    """

    round: int
    restart: bool = False
    lie_to: tuple[str, ...] = ()
    rests: bool = False
    records: int = 0
    sites: int = 0
    effective_steps: int = 0
    is_planned: bool = False
    span: int = 1
    overlap: int = 0


@dataclass(frozen=True, slots=True)
class LocalDone:
    """Payload: float32 [1 + len(lie_to), values], the message and then the forged ones; none in
    async jobs, where the message follows the mixing. With
    gossip.wire topk it is the changes since the last message, or first the whole copy (see Mix).
    `loss` is the mean training loss, None without training; `seconds` exclude the pauses; `figures`
    are those that a training script reported; `ended`: it trains no further, and the next rounds
    only mix; `samples`: its training records now, 0 for other trainers. By the clock, the steps
    count as `effective_steps`, for which their change was multiplied by `scale`. `outlier`: what
    the owner has to know of `training.guard`. Steps that it has held back are not in `steps`.
    `can_evaluate` is false for a script without `evaluate`. A script tells its seconds in all
    steps (`steps_s`) and in a usual one (`step_s`), and whether it `follows_plan`s with a span or
    an overlap. `base` and `copy_names`: as in Mixed."""

    round: int
    loss: float | None
    steps: int
    seconds: float
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False
    samples: int = 0
    effective_steps: int = 0
    scale: float = 1.0
    outlier: OwnerMessage = NO_MESSAGE
    can_evaluate: bool = True
    steps_s: float = 0.0
    step_s: float = 0.0
    follows_plan: bool = False
    base: str = ""
    copy_names: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Encode:
    """Make the message of a planned round: changes of the joint model with about so many `bits` a
    weight, or for 0 the whole message. `is_last`: of the run. With `copy`, the changes are of this
    peer's copy of that name (`learner.exchange.neighbour_copies`). Answered by Encoded."""

    round: int
    bits: float = 0.0
    is_last: bool = False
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
    """`round` rounds are complete. `distance` is the estimated relative consensus distance:
    sqrt(mean over self and inbox of ||x_j - x̄||²) / ||x̄||; None when the inbox was empty.
    `change` is the relative change of the model in this round, None unless the job needs it; `loss`
    the mean training loss of steps after mixing, None without any. `weights`: the final weight of
    each vector in the inbox (0: rejected by the rule), None for rules that work coordinate by
    coordinate. `rejected`: the indices of vectors with NaN or infinity. `base`: the digest of what
    the next changes would refer to, '' without a joint model. `copy_names`: those of the
    neighbours' copies that the learner keeps, by sender."""

    round: int
    loss: float | None
    change: float | None
    seconds: float
    distance: float | None
    weights: tuple[float, ...] | None
    rejected: tuple[int, ...]
    base: str = ""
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
