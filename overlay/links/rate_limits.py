"""How many messages a neighbour may send: a token bucket per peer and kind of message.

Rules kept here:
- an honest peer stays far below every limit. Each rate is a multiple of the most that an honest
  peer sends. Each burst covers the messages that pile up while this process is suspended;
- a peer that sends ten thousand messages per second exceeds a limit within half a second;
- messages are counted per peer, not per link: reconnecting does not refill the buckets.

Source: the token bucket of RFC 2697, section 3.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any

from overlay.wire.messages import (
    STRAY,
    Clock,
    Heartbeat,
    News,
    Note,
    Ring,
    SyncPage,
    SyncRequest,
    Want,
)

# What a bucket counts: a message class, or one of the four names below.
Kind = type[Any] | str

CONTROL_BYTES = "bytes"  # the bytes of all messages on the control link
PUNCH = "punches"  # the rings that ask this peer for hole punching
CALL = "calls"  # a member's requests to this peer as a relay
# STRAY (imported) counts the messages on a data link whose transfer is over or unknown.

MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Allowance:
    """`rate` per second on average, and `burst` at once."""

    rate: float
    burst: float


# For how many seconds messages can pile up. If this process is suspended for longer, its neighbours
# close their links (`silence_longest_s` in `overlay.timing`: 8.5 s with the slowest profile).
BACKLOG_S = 10
# The most rounds per second of an honest peer: 40 were measured with tiny models (14,500 in 6
# minutes), and a round between two processes takes 5 ms even without any computation.
MAX_ROUNDS_PER_S = 200
# For notes, requests for blobs (Want) and stray messages. In a round, a partner sends 2 notes and 2
# requests, and each request can cause one stray message. The 2.5 is a safety factor.
ROUND_ALLOWANCE = Allowance(rate=2.5 * 2 * MAX_ROUNDS_PER_S, burst=2 * MAX_ROUNDS_PER_S * BACKLOG_S)

DEFAULT_ALLOWANCES: Mapping[Kind, Allowance] = MappingProxyType(
    {
        # Honest: 1 or 2 per second, and up to 20 more per second during a suspicion.
        Heartbeat: Allowance(rate=50, burst=22 * BACKLOG_S),
        # Honest: 20 batches per second, with up to 4 messages on average. Among 10,000 peers, the
        # death of half of them takes 550 messages, and new entries of the largest size for all take
        # 710. The burst is about 1.5 times the sum of both.
        News: Allowance(rate=200, burst=2000),
        # Asks for a part of the member table. Honest: one per round trip (0.1 s). The rate is only
        # twice that, because the answer may be the whole table.
        SyncRequest: Allowance(rate=20, burst=10 * BACKLOG_S),
        # Answers a SyncRequest. A table of 10,000 members takes 79 to 710 messages, by the size of
        # its entries. It may be requested again, so the burst allows five of the largest.
        SyncPage: Allowance(rate=400, burst=4000),
        # Honest: one per minute and link, and a peer may reconnect a few times per second.
        Clock: Allowance(rate=20, burst=20 * BACKLOG_S),
        # Each link through a relay needs two connections (control and data), and failed dials are
        # repeated with growing pauses.
        Ring: Allowance(rate=5, burst=100),
        # When a run of 32 begins, one member may dial all others: two calls and a punch for each.
        CALL: Allowance(rate=2, burst=100),
        # The rate is low, because each punch makes this peer dial an address of the neighbour's
        # choice several times.
        PUNCH: Allowance(rate=0.1, burst=20),
        Note: ROUND_ALLOWANCE,
        Want: ROUND_ALLOWANCE,
        STRAY: ROUND_ALLOWANCE,
        # A table of 10,000 members has 1.3 MB (20 MB with the largest entries), and 30 peers that
        # are all neighbours send notes of 0.4 MB per second at MAX_ROUNDS_PER_S.
        CONTROL_BYTES: Allowance(rate=8 * MIB, burst=64 * MIB),
    }
)
# For all other message classes together. The burst allows the revocations of a whole network.
OTHERS = Allowance(rate=200, burst=4000)


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits for all peers.

    - `allowances`: the allowance for each kind;
    - `peers`: for how many peers the buckets are kept (1 KiB each). The least recently used peer is
      removed first.
    """

    allowances: Mapping[Kind, Allowance] = field(default_factory=lambda: DEFAULT_ALLOWANCES)
    peers: int = 1024


class TokenBucket:
    """Enforces one `Allowance`. It is full at the start."""

    __slots__ = ("_at", "_tokens", "allowance")

    def __init__(self, allowance: Allowance) -> None:
        self.allowance = allowance
        self._tokens = allowance.burst
        self._at: float | None = None  # when tokens were last added

    def take(self, amount: float, now: float) -> bool:
        """Take `amount` tokens if there are enough. Returns whether there were."""
        allowance = self.allowance
        if self._at is None or now > self._at:
            elapsed = 0.0 if self._at is None else now - self._at
            self._tokens = min(allowance.burst, self._tokens + elapsed * allowance.rate)
            self._at = now
        if amount > self._tokens:
            return False
        self._tokens -= amount
        return True


class PeerRates:
    """The token buckets of one peer."""

    __slots__ = ("_buckets", "_others")

    def __init__(self, allowances: Mapping[Kind, Allowance] = DEFAULT_ALLOWANCES) -> None:
        self._buckets = {kind: TokenBucket(allowed) for kind, allowed in allowances.items()}
        self._others = TokenBucket(OTHERS)

    def count_message(self, kind: Kind, size_bytes: int, now: float) -> str:
        """Count a control message; returns a description of the exceeded limit, or ''."""
        return self.count(kind, 1, now) or self.count(CONTROL_BYTES, size_bytes, now)

    def count(self, kind: Kind, amount: int, now: float) -> str:
        """Count `amount` of one kind; returns a description of the exceeded limit, or ''."""
        # Message classes without an allowance share one bucket. Names without one have no limit.
        is_message = isinstance(kind, type)
        bucket = self._buckets.get(kind, self._others if is_message else None)
        if bucket is None or bucket.take(amount, now):
            return ""
        name = kind.__name__ if isinstance(kind, type) else kind
        return f"more than {bucket.allowance.rate:.0f} {name} a second"


class RateTable:
    """The token buckets of all recently linked peers."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._rates: dict[str, PeerRates] = {}

    def of(self, peer: str) -> PeerRates:
        rates = self._rates.pop(peer, None) or PeerRates(self._limits.allowances)
        self._rates[peer] = rates  # the order is from least to most recently used
        if len(self._rates) > self._limits.peers:
            del self._rates[next(iter(self._rates))]
        return rates

    def __len__(self) -> int:
        return len(self._rates)
