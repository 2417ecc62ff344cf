"""How many messages a neighbour may send: a token bucket per peer and kind of message.

Rules kept here:
- an honest peer stays far below every limit. Each rate is a multiple of the most that an honest
  peer sends. Each burst covers what an honest peer may have sent while this process was stopped;
- a peer that sends ten thousand messages per second exceeds a limit within half a second;
- messages are counted per peer, not per link: reconnecting does not refill the buckets.

Source: the token bucket of RFC 2697, section 3, with one colour.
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

# What a bucket counts: a message class, or one of the names STRAY, CONTROL_BYTES, PUNCH and CALL.
Kind = type[Any] | str

CONTROL_BYTES = "bytes"
PUNCH = "punches"
CALL = "calls"

MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Allowance:
    """`rate` per second on average, and `burst` at once."""

    rate: float
    burst: float


# A link survives at most silence_longest_s without a message, which is 8.5 s with the profile `wan`
# of `overlay.timing`. A process that was stopped for that time then receives all its messages at
# once.
BACKLOG_S = 10
# The most rounds per second of an honest peer: 40 were measured with tiny models (14,500 in 6
# minutes), and a round between two processes takes 5 ms even without any computation.
MAX_ROUNDS_PER_S = 200
# In a round, a partner sends 2 notes and 2 requests for blobs. Each request that is
# declined or cancelled can cause one stray message, which arrives after its transfer has ended. So
# each of these three kinds gets 2 per round, and 2.5 is a safety factor.
ROUND_ALLOWANCE = Allowance(rate=2.5 * 2 * MAX_ROUNDS_PER_S, burst=2 * MAX_ROUNDS_PER_S * BACKLOG_S)

DEFAULT_ALLOWANCES: Mapping[Kind, Allowance] = MappingProxyType(
    {
        # Honest: 1 or 2 per second, and up to 20 more per second during a suspicion.
        Heartbeat: Allowance(rate=50, burst=22 * BACKLOG_S),
        # Honest: 20 batches per second, with up to 4 messages on average. The burst is 1.5 times
        # the sum of two worst cases. If half of 10,000 peers die, each with a dozen accusations and
        # two changes of state, that is 550 messages. If all of them change their entries, of the
        # largest size, that is 710 messages.
        News: Allowance(rate=200, burst=2000),
        # Honest: one per round trip (0.1 s). The rate is only twice that, because the answer may be
        # this peer's whole table.
        SyncRequest: Allowance(rate=20, burst=10 * BACKLOG_S),
        # A table of 10,000 members has 79 pages with one address per member, and 710 pages with the
        # largest entries. Tables that remain different are requested again, so the burst is about
        # five times 710.
        SyncPage: Allowance(rate=400, burst=4000),
        # Honest: one per minute and link, and a peer may reconnect a few times per second.
        Clock: Allowance(rate=20, burst=20 * BACKLOG_S),
        # Each neighbour behind a relay needs two connections, and failed dials are repeated with
        # growing pauses.
        Ring: Allowance(rate=5, burst=100),
        CALL: Allowance(rate=2, burst=50),  # one member's requests to this peer as a relay
        # Rings for hole punching. The rate is low, because each makes this peer dial an address of
        # the neighbour's choice several times.
        PUNCH: Allowance(rate=0.1, burst=20),
        Note: ROUND_ALLOWANCE,
        # On the data link.
        Want: ROUND_ALLOWANCE,
        STRAY: ROUND_ALLOWANCE,
        # The bytes of all control messages. A table of 10,000 members has 1.3 MB (20 MB with the
        # largest entries), and 30 peers that are all neighbours send notes of 0.4 MB per second at
        # MAX_ROUNDS_PER_S.
        CONTROL_BYTES: Allowance(rate=8 * MIB, burst=64 * MIB),
    }
)
# All other kinds together, for example the revocations of a whole network at once.
OTHERS = Allowance(rate=200, burst=4000)


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits for all peers.

    - `allowances`: the allowance for each kind of message. The remaining kinds share OTHERS;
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
        self._at: float | None = None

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
        """The peer's token buckets, which its earlier links used too."""
        rates = self._rates.pop(peer, None) or PeerRates(self._limits.allowances)
        self._rates[peer] = rates  # the order is from least to most recently used
        if len(self._rates) > self._limits.peers:
            del self._rates[next(iter(self._rates))]
        return rates

    def __len__(self) -> int:
        return len(self._rates)
