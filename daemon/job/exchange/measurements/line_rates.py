"""Measures the rate, in bytes per second, at which each partner's messages arrive.

The plan uses the rates to choose how strongly to compress.

Rules kept here:
- a rate includes the latency, and the other transfers that share the two lines. So a message of
  `rate` × t bytes takes about t, and a plan that follows the rates settles at that message size;
- the median of the last transfers counts, so a single slow transfer does not change the plan;
- before a partner's first message, the rate is measured with a *probe*, a download of zeros.
  Measuring with a whole model could take longer than a hundred training steps;
- a rate-limited line lets a short *burst* of data pass at once, so small messages can make it look
  fast. If a whole message then shows that the line is slow, the next transfers that look like
  bursts are not recorded. Their number doubles each time this happens;
- a change of a slice is timed from its offer on. A small one arrives together with its offer, on
  any line, so it is recorded only if it was slow all the same. If such changes seem to have room
  to spare, new probes tell whether the lines have become quick.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

import trio

from daemon.job.exchange.inbox import NEWEST
from daemon.job.state.group import Group
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer

PROBE = "probe"  # a probe is requested under the stream name "probe SIZE", with its size in bytes
KEPT = 3  # the number of transfers whose median is the rate
# The first probe has FIRST_PROBE_BYTES. Each further probe is GROWTH times as large, until a probe
# takes at least PROBE_S, which is long enough to tell the rate. A probe is given up after
# MAX_PROBE_S.
FIRST_PROBE_BYTES = 8192
MAX_PROBE_BYTES = 8 << 20
GROWTH = 4
PROBE_S = 0.25
MAX_PROBE_S = 5.0
SHORTEST_S = 1e-4  # the lower limit of a duration, because a clock may not tick during a transfer
FIRST_IGNORED_BURSTS = 20  # a guess
MIN_TIMED_BYTES = 65_536  # four records of TLS, each of which can be read only when it is complete


@dataclass(slots=True)
class _Line:
    """The measurements for one partner. After each whole message, the first `ignored_bursts` bursts
    are left out of `rates`, and later ones are recorded."""

    rates: deque[float]
    bursts: int = 0  # the number of bursts since the last whole message
    ignored_bursts: int = 0


class LineRates:
    """The rates of one run."""

    def __init__(self, overlay: Group, *, run: str, message_bytes: int) -> None:
        """`message_bytes` is the size of a whole message."""
        self._overlay = overlay
        self._run = run
        self._whole_bytes = message_bytes
        self._max_probe_bytes = min(message_bytes, MAX_PROBE_BYTES)
        self._lines: dict[str, _Line] = {}
        self._doubts = 0  # the calls of `doubt`

    def of(self, peers: Iterable[str]) -> dict[str, float]:
        """Return the rates of those peers that have one."""
        return {peer: median(self._lines[peer].rates) for peer in peers if peer in self._lines}

    def known(self) -> list[float]:
        """Return the rates of all peers that have one."""
        return list(self.of(self._lines).values())

    def add(self, peer: str, size_bytes: int, duration_s: float) -> None:
        """Record a transfer. A peer's first one counts KEPT times, as the start of its median."""
        rate = max(1.0, size_bytes / max(duration_s, SHORTEST_S))  # a message may be empty
        line = self._lines.setdefault(peer, _Line(deque([rate] * KEPT, maxlen=KEPT)))
        known_rate = median(line.rates)
        is_whole = size_bytes >= self._whole_bytes
        # A short transfer that is faster than the known rate may only have used the line's burst.
        is_burst = duration_s < PROBE_S and rate > known_rate
        if is_whole:
            # A whole message shows the true rate. If that is below half the known rate, the
            # recorded bursts have misled, so ignore more of them from now on.
            have_bursts_counted = line.bursts > line.ignored_bursts
            if have_bursts_counted and 2 * rate < known_rate:
                line.ignored_bursts = 2 * line.ignored_bursts or FIRST_IGNORED_BURSTS
            line.bursts = 0
        elif is_burst:
            line.bursts += 1
            if line.bursts <= line.ignored_bursts:
                return
        line.rates.append(rate)

    def add_change(self, peer: str, size_bytes: int, duration_s: float, *, share: float) -> None:
        """Record a change that went, in this size, to a `share` of the sender's partners."""
        if size_bytes >= MIN_TIMED_BYTES or duration_s >= PROBE_S:
            self.add(peer, size_bytes, duration_s / share)

    def forget(self, peer: str) -> None:
        """Forget the rate of a neighbour that has left. It may return over another line."""
        self._lines.pop(peer, None)

    async def probe(self, peers: Iterable[str]) -> None:
        """Measure the peers that have no rate yet, all at the same time."""
        async with trio.open_nursery() as nursery:
            for peer in peers:
                if peer not in self._lines:
                    nursery.start_soon(self._probe, peer)

    async def doubt(self, peers: Iterable[str]) -> None:
        """Measure the peers anew in the 1st, 2nd, 4th, 8th… call, because they may be faster."""
        self._doubts += 1
        if self._doubts.bit_count() == 1:
            async with trio.open_nursery() as nursery:
                for peer in peers:
                    nursery.start_soon(self._probe, peer)

    def provide(self, stream: str) -> Blob:
        """Return the probe that a neighbour requests. Raises FetchFailed."""
        size = stream.removeprefix(f"{PROBE} ")
        if not size.isdecimal() or len(size) > 10 or int(size) > self._max_probe_bytes:
            raise FetchFailed(f"there is no stream {stream[:20]!r}")
        return Blob(0, "", 0, bytes(int(size)))  # zeros, without a round, a layout or a weight

    async def _probe(self, peer: str) -> None:
        """Download probes of growing size from a peer, and begin its rates with the last one."""
        size = min(FIRST_PROBE_BYTES, self._max_probe_bytes)
        try:
            while (took_s := await self._time_of(peer, size)) < PROBE_S:
                if size == self._max_probe_bytes:
                    break
                size = min(GROWTH * size, self._max_probe_bytes)
            # Measure twice: a busy machine can look like a slow line in a single probe.
            if PROBE_S <= took_s < MAX_PROBE_S:
                took_s = min(took_s, await self._time_of(peer, size))
        except FetchFailed:
            return  # the next round tries again
        self.forget(peer)
        self.add(peer, size, took_s)

    async def _time_of(self, peer: str, size: int) -> float:
        """Download a probe of `size` bytes, and return how many seconds that took."""

        def check(offer: Offer) -> None:
            if offer.size_bytes != size:
                raise FetchFailed(f"a probe of {offer.size_bytes} bytes instead of {size}")

        began = trio.current_time()
        with trio.move_on_after(MAX_PROBE_S):
            await self._overlay.fetch(peer, self._run, f"{PROBE} {size}", NEWEST, check=check)
        return trio.current_time() - began
