"""What a caller of `average` asks for, what it gets, and how its call can fail."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from gossipd.api.average import Why
from gossipd.messages import Message
from learner.protocol.shared_memory import Payload


@dataclass(frozen=True, slots=True)
class Request:
    """The parameters of one call."""

    key: str
    weight: float  # of this peer's tensors in the mean
    min_peers: int  # the minimum number of members in the mean, including this peer
    # The ids of the members that may be in the mean, including this peer; None admits all.
    peers: frozenset[str] | None
    is_masked: bool
    timeout_s: float
    grace_s: float  # how long to wait for further callers once `min_peers` have called
    # The number of the key's previous mean, as the caller knows it. With `after=4`, the call takes
    # part only in mean 5. None accepts any number.
    after: int | None
    keeps_mean: bool


@dataclass(frozen=True, slots=True)
class Lookup:
    """A request for the last mean of a key. `peers` has the ids of the members that may give it;
    None admits all.
    """

    key: str
    peers: frozenset[str] | None
    timeout_s: float


@dataclass(frozen=True, slots=True)
class Mean:
    """The result of a call."""

    parts: Sequence[Payload]  # the mean's bytes, in consecutive pieces and without padding
    weights: Mapping[str, float]  # the weight of each member in the mean, by id
    number: int  # which mean of its key this is, from 1
    # The ids of the members that may fetch the mean from this peer later. None allows all members;
    # the default allows no member.
    audience: frozenset[str] | None = frozenset()


class AverageFailed(Exception):
    """A call has ended without a mean.

    - `why`: a short code for the cause, which programs can test.
    - `text`, `remedy`: what has happened, and what the user can do about it.
    - `peers`: the ids of the members that `text` names.
    """

    def __init__(self, why: Why, text: str, remedy: str, peers: Iterable[str] = ()) -> None:
        super().__init__(Message(text, remedy))
        self.why = why
        self.peers = sorted(peers)
