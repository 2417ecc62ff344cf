"""Decides for each link when it is silent, when the two tables need a repair, and when to close it.

Rules kept here:
- a link is silent after an adaptive timeout, which depends on the intervals between its heartbeats.
  The timeout is shorter if others suspect the neighbour, and longer if heartbeats have been late or
  this peer seems to be at fault (`overlay.detection.local_health`);
- heartbeats contain the digest of the sender's member table. Two different tables need a repair if
  neither has changed between two heartbeats, or if they have differed for a long time. Otherwise,
  the missing news is probably still on its way;
- the peer that dialled a guest link closes it as soon as all its wanted links are up. The other
  peer waits longer, because a new peer may have no other link yet.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass

from overlay.addresses import Way
from overlay.detection.local_health import LocalHealth
from overlay.timing import Profile

# A guest may stay for this many heartbeats, to learn the members and open its own links. Without a
# limit, a guest whose table never matches would keep its slot for ever, and block new members.
GUEST_BEATS = 20
# Two tables that keep changing are repaired after they have differed for this many heartbeats.
DIFFERENT_BEATS = 5
# Each heartbeat multiplies the remembered delay `late_s` by this factor, which halves it in 14
# heartbeats. It decays slowly, because load comes in bursts.
LATE_DECAY = 0.95


@dataclass(slots=True)
class LinkState:
    pulse: Pulse  # the timing of its heartbeats
    up_since: float
    dialled: bool = False  # whether this peer has dialled the link
    instance: bytes = b""
    way: Way = "direct"  # or through a relay, or by hole punching
    relays: bool = False  # whether the neighbour offers to be a relay
    last_beat_at: float = math.inf  # when the last heartbeat arrived; infinity before the first
    late_s: float = 0.0  # the longest recent delay of a heartbeat
    # Since when the link is not wanted; infinity while it is.
    unwanted_since: float = math.inf
    # When others first suspected the neighbour after its last message; infinity if they have not.
    suspected_at: float = math.inf
    # The digests at the last comparison, this peer's and the neighbour's; None before the first
    # comparison, and after a repair was asked for.
    compared: tuple[int, int] | None = None
    compared_at: float = -math.inf
    # Since when the two digests have differed; infinity while the tables are equal.
    differs_since: float = math.inf


class Links:
    """The open links of this peer, by the neighbour's id."""

    def __init__(self, profile: Profile, health: LocalHealth) -> None:
        self._profile = profile
        self._health = health  # the signs that this peer itself is slow or cut off
        self._links: dict[str, LinkState] = {}
        self.look_at = math.inf  # no link is silent before this time
        self.drain_at = math.inf  # no unwanted link is closed before this time

    def __contains__(self, peer: object) -> bool:
        return peer in self._links

    def __iter__(self) -> Iterator[str]:
        return iter(self._links)

    def __len__(self) -> int:
        return len(self._links)

    def get(self, peer: str) -> LinkState | None:
        return self._links.get(peer)

    def up(
        self,
        peer: str,
        now: float,
        *,
        dialled: bool,
        instance: bytes,
        way: Way = "direct",
        relays: bool = False,
    ) -> None:
        """A link is ready; it may replace an older one."""
        interval_s = self._profile.heartbeat_s  # the first estimate of the gap
        pulse = Pulse(last_heard_s=now, mean_gap_s=interval_s, deviation_s=interval_s / 2)
        link = LinkState(pulse, now, dialled, instance, way, relays)
        self._links[peer] = link
        self._schedule_check(link)

    def drop(self, peer: str) -> LinkState | None:
        """A link has ended; returns its last state."""
        return self._links.pop(peer, None)

    # Silence.

    def heard(self, link: LinkState, now: float, *, beat: bool) -> None:
        """Note that a message has arrived on a link. `beat` is true for a heartbeat; only
        heartbeats change the adaptive timeout.
        """
        link.suspected_at = math.inf
        if beat:
            link.pulse.beat(now)
            # The first heartbeat gives −infinity, and so no delay.
            late_s = now - link.last_beat_at - self._profile.heartbeat_s
            link.last_beat_at = now
            link.late_s = max(late_s, LATE_DECAY * link.late_s)
        else:
            link.pulse.last_heard_s = now

    def ask(self, peer: str, now: float) -> None:
        """Shorten the timeout of a neighbour that others suspect: it must send a message within the
        next `probe_s`, unless it has sent one within the last `probe_s`.
        """
        link = self._links.get(peer)
        if link is not None and now - link.pulse.last_heard_s >= self._profile.probe_s:
            link.suspected_at = min(link.suspected_at, now)
            self._schedule_check(link)

    def silent(self, now: float) -> list[str]:
        """The peers whose links are silent."""
        if now < self.look_at:
            return []
        return [peer for peer, link in self._links.items() if now >= self._silent_at(link)]

    def wake_at(self, now: float) -> float:
        """When a link must be checked for silence next, at the latest.

        Received messages do not update `look_at`, although they postpone the timeout: an
        unnecessary check is cheaper than an update for every message.
        """
        if now >= self.look_at:
            self.look_at = math.inf
            for link in self._links.values():
                self._schedule_check(link)
        return self.look_at

    def look_again(self) -> None:
        """This peer's local health changed, and with it all timeouts: check every link."""
        self.look_at = -math.inf

    def excuse(self, stalled_s: float) -> None:
        """This process did not run for `stalled_s`, so do not count that time as silence."""
        for link in self._links.values():
            link.pulse.last_heard_s += stalled_s
            link.suspected_at += stalled_s
            link.last_beat_at += stalled_s

    def _silent_at(self, link: LinkState) -> float:
        """Return the time from which a link counts as silent. It is the latest of three times:
        - the normal timeout, multiplied by `patience`, which grows if this peer is slow;
        - the timeout for a longer round trip: the time that this process needs to answer
          (`health.trip_s`), or the delay of this link's heartbeats;
        - `hold_until`. If most neighbours fall silent together, this peer may be cut off itself,
          and so it waits until then.
        """
        observed = self._profile.observed(max(self._health.trip_s, link.late_s))
        return max(
            _timeout_at(link, self._profile, self._health.patience),
            _timeout_at(link, observed, patience=1),
            self._health.hold_until,
        )

    # Member tables.

    def differs(self, link: LinkState, their_digest: int, own_digest: int, now: float) -> bool:
        """Whether the other peer's table needs a repair; called with each heartbeat's digest."""
        heartbeat_s = self._profile.heartbeat_s
        if their_digest == own_digest:
            link.differs_since = math.inf
            return False
        link.differs_since = min(link.differs_since, now)
        # An accused neighbour sends an extra heartbeat. It comes too soon after the last one to
        # show that the tables have stopped changing.
        if now - link.compared_at < heartbeat_s / 2:
            return False
        unchanged = link.compared == (own_digest, their_digest)
        link.compared = (own_digest, their_digest)
        link.compared_at = now
        # After asking for a repair, forget the comparison, or the next heartbeat would ask again.
        if unchanged or now - link.differs_since > DIFFERENT_BEATS * heartbeat_s:
            link.compared = None
            link.differs_since = math.inf
            return True
        return False

    # Unwanted links.

    def guests(self, wanted: frozenset[str]) -> int:
        return sum(peer not in wanted for peer in self._links)

    def drained(self, wanted: frozenset[str], now: float) -> list[str]:
        """Return the peers whose links have been unwanted for long enough to be closed. Also set
        `drain_at` to the time at which the next link will be.
        """
        has_all_wanted = wanted <= self._links.keys()
        # While wanted links are missing, this peer's table may be out of date, so wait longer.
        wait_s = self._profile.settled_s if has_all_wanted else self._profile.drain_s
        longest_stay_s = GUEST_BEATS * self._profile.heartbeat_s
        drained = []
        self.drain_at = math.inf
        for peer, link in self._links.items():
            # Keep a guest while its table differs, because it may still be learning the members.
            tables_differ = link.differs_since < math.inf
            is_being_repaired = tables_differ and now - link.up_since < longest_stay_s
            if peer in wanted or is_being_repaired:
                link.unwanted_since = math.inf
                continue
            link.unwanted_since = min(link.unwanted_since, now)
            close_at = link.unwanted_since + wait_s
            # Only a dialler with all its wanted links knows that the guest link has done its job.
            if not (has_all_wanted and link.dialled):
                close_at = max(close_at, link.up_since + longest_stay_s)
            if now >= close_at:
                drained.append(peer)
            else:
                self.drain_at = min(self.drain_at, close_at)
        return drained

    def _schedule_check(self, link: LinkState) -> None:
        self.look_at = min(self.look_at, self._silent_at(link))


def _timeout_at(link: LinkState, profile: Profile, patience: int) -> float:
    """Return when a link times out: after the adaptive timeout from its last message, or earlier if
    others suspect the neighbour (`suspected_at`). `patience` multiplies both timeouts.
    """
    timeout_s = link.pulse.longest_silence_s(
        shortest_s=profile.silence_shortest_s, longest_s=profile.silence_longest_s
    )
    return min(
        link.pulse.last_heard_s + timeout_s * patience,
        link.suspected_at + profile.probe_s * patience,
    )


# RFC 6298: alpha = 1/8 for the mean, beta = 1/4 for the deviation, timeout = mean + 4 deviations.
MEAN_GAIN = 1 / 8
DEVIATION_GAIN = 1 / 4
DEVIATIONS = 4.0


@dataclass(slots=True)
class Pulse:
    """The timing of one link's heartbeats, in seconds.

    - `last_heard_s`: the time of the last message;
    - `mean_gap_s`: the smoothed time from a message to the next heartbeat;
    - `deviation_s`: the smoothed deviation of that time.
    """

    last_heard_s: float
    mean_gap_s: float
    deviation_s: float

    def beat(self, now: float) -> None:
        """Update the estimates with a heartbeat that has arrived at `now`."""
        gap = max(0.0, now - self.last_heard_s)
        self.deviation_s += DEVIATION_GAIN * (abs(gap - self.mean_gap_s) - self.deviation_s)
        self.mean_gap_s += MEAN_GAIN * (gap - self.mean_gap_s)
        self.last_heard_s = now

    def longest_silence_s(self, *, shortest_s: float, longest_s: float) -> float:
        """The adaptive timeout: how long after its last message a peer counts as silent."""
        wait = self.mean_gap_s + DEVIATIONS * self.deviation_s
        return min(longest_s, max(shortest_s, wait))
