"""What a caller of `average` asks for, what it gets, and how its call can fail."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from gossipd.api.average import Why
from gossipd.messages import Message
from learner.protocol.shared_memory import Payload


@dataclass(frozen=True, slots=True)
class Request:
    """The parameters of one call. `peers` has the ids of the members that may be in the mean, this
    peer included; None admits all. `after` is the number of the mean that this call's mean has to
    follow; None takes any."""

    key: str
    weight: float
    min_peers: int
    peers: frozenset[str] | None
    is_masked: bool
    timeout_s: float
    grace_s: float
    after: int | None
    keeps_mean: bool


@dataclass(frozen=True, slots=True)
class Lookup:
    """A request for the last mean of a key. `peers` has the ids of those that may give it."""

    key: str
    peers: frozenset[str] | None
    timeout_s: float


@dataclass(frozen=True, slots=True)
class Mean:
    """The `parts` in a row are the mean's bytes, without padding. `weights` are by member. The
    first mean of a key has the `number` 1. `audience`: who may fetch it; None is any member."""

    parts: Sequence[Payload]
    weights: Mapping[str, float]
    number: int
    audience: frozenset[str] | None = frozenset()


class AverageFailed(Exception):
    """A call has no mean. `peers` are the ids of the members that the message names."""

    def __init__(self, why: Why, text: str, remedy: str, peers: Iterable[str] = ()) -> None:
        super().__init__(Message(text, remedy))
        self.why = why
        self.peers = sorted(peers)
