"""Defines what a caller of `average` asks for, what it gets, and how its call can fail.

`average` computes a weighted mean of tensors over all members that call with the same *key*, like
an all-reduce. The key is a name that the callers choose, not a cryptographic key. It can be used
again and again; its means are numbered from 1.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from gossipd.api.average import Why
from gossipd.messages import Message
from learner.protocol.shared_memory import Payload


@dataclass(frozen=True, slots=True)
class Request:
    """The parameters of one call.

    - `weight`: the weight of this peer's tensors in the mean.
    - `min_peers`: the minimum number of members in the mean, including this peer.
    - `peers`: the ids of the members that may be in the mean, including this peer; None admits all.
    - `is_masked`: whether to hide each member's values by secure aggregation.
    - `timeout_s`: the time limit for the call.
    - `grace_s`: how long to wait for further callers once `min_peers` have called.
    - `after`: the number of the key's previous mean, as the caller knows it. With `after=4`, the
      call takes part only in mean 5. None accepts any number.
    - `keeps_mean`: whether this peer stores the mean, so that other members can fetch it later.
    """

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
    """A request for the last mean of a key. `peers` has the ids of the members that may give it;
    None admits all.
    """

    key: str
    peers: frozenset[str] | None
    timeout_s: float


@dataclass(frozen=True, slots=True)
class Mean:
    """The result of a call.

    - `parts`: the mean's bytes, in consecutive pieces and without padding.
    - `weights`: the weight of each member in the mean, by id.
    - `number`: which mean of its key this is, from 1.
    - `audience`: the ids of the members that may fetch the mean from this peer later. None allows
      all members; the default, an empty set, allows no member.
    """

    parts: Sequence[Payload]
    weights: Mapping[str, float]
    number: int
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
