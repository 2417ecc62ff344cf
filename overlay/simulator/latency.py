"""The latency and packet loss of the links in the overlay simulator.

Real links use TCP, so a lost packet is sent again after a retransmission timeout, and all later
messages on the same link wait for it. So `loss` delays messages here, and never drops them.

Source of the timeout: RFC 6298 sections 2.4 and 5.5, with Linux's bounds (TCP_RTO_MIN 0.2 s,
TCP_RTO_MAX 120 s).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

RTO_MIN_S = 0.2
RTO_MAX_S = 120.0
# The overhead of a message: websocket header and mask; per packet, TCP and IP headers with
# timestamps, and the same again for the acknowledgement.
FRAME_BYTES = 6
PACKET_BYTES = 52
SEGMENT_BYTES = 1448

# Draws a one-way latency in seconds.
Draw = Callable[[Random], float]


@dataclass(frozen=True, slots=True)
class Conditions:
    """The quality of all links. `loss` is the probability that a packet is lost."""

    latency: Draw
    loss: float = 0.0

    def delay_s(self, rng: Random) -> float:
        """Draw the seconds that one message needs to arrive, including retransmissions."""
        delay = self.latency(rng)
        if self.loss:
            timeout = max(RTO_MIN_S, 2 * delay)
            while rng.random() < self.loss:
                delay += timeout
                timeout = min(2 * timeout, RTO_MAX_S)
        return delay


def next_retransmission_s(held_s: float) -> float:
    """Return the seconds from the end of an interruption until TCP sends the lost packet again.

    The interruption has lasted `held_s` seconds. TCP retries 0.2, 0.6, 1.4, … s after the first
    loss.
    """
    retry_at = RTO_MIN_S
    timeout = RTO_MIN_S
    while retry_at < held_s:
        timeout = min(2 * timeout, RTO_MAX_S)
        retry_at += timeout
    return retry_at - held_s


def wire_bytes(message_bytes: int) -> int:
    """The bytes on the wire for a message, including headers and acknowledgements."""
    framed = message_bytes + FRAME_BYTES
    return framed + 2 * PACKET_BYTES * math.ceil(framed / SEGMENT_BYTES)


def parse_latency(text: str) -> Draw:
    """Parse the description of a latency distribution, and return a function that draws from it.

    The formats are `lan`, `wan`, `constant:S`, `uniform:LOW,HIGH` and `lognormal:MEDIAN,SIGMA`, in
    seconds. Raises ValueError for any other text.
    """
    name, _, numbers = NAMED.get(text, text).partition(":")
    try:
        values = [float(number) for number in numbers.split(",")]
        return _draw(name, values)
    except ValueError:
        raise ValueError(
            f"{text!r} is not a latency; write lan, wan, constant:0.01, uniform:0.001,0.02 or"
            " lognormal:MEDIAN,SIGMA (seconds, one way)"
        ) from None


# Estimates, not measurements: a switched network with busy hosts, and paths between continents.
NAMED = {"lan": "uniform:0.001,0.02", "wan": "lognormal:0.05,0.5"}


def _draw(name: str, values: list[float]) -> Draw:
    if any(not 0 <= value < 60 for value in values):
        raise ValueError
    match name, values:
        case "constant", [seconds]:
            return lambda rng: seconds
        case "uniform", [low, high] if low <= high:
            return lambda rng: low + (high - low) * rng.random()
        case "lognormal", [median, sigma] if median > 0:
            return lambda rng: median * math.exp(sigma * rng.gauss(0.0, 1.0))
    raise ValueError
