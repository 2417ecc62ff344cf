"""The overlay's timeouts and intervals, derived from the heartbeat interval and round-trip time.

The profile `lan` is the default. `local` is for many peers on one machine, as in tests, and `wan`
is for slow connections. The timeouts of each profile grow if a peer measures longer round trips.

Failure detection follows SWIM and its extension Lifeguard, which the library memberlist implements.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

# A measured round trip counts as at most this multiple of the profile's `trip_s`. Lifeguard also
# stretches the timeouts of a slow peer by at most this factor.
SLOWEST = 9


@dataclass(frozen=True, slots=True)
class Profile:
    """The overlay's two basic times, and the timeouts that follow from them, in seconds.

    - `heartbeat_s`, a *beat*: the interval between two heartbeats on a link. A shorter one detects
      silent peers earlier and costs more traffic. SWIM and memberlist use 1 s as well;
    - `trip_s`, a *trip*: the longest round trip between two healthy neighbours. On a LAN it is
      mostly scheduling delay, and on a WAN network latency. memberlist's ProbeTimeout has the same
      purpose, and is fixed at 0.5 s on a LAN and 3 s on a WAN.
    """

    heartbeat_s: float = 1.0
    trip_s: float = 0.1

    def observed(self, trip_s: float) -> Profile:
        """Return a profile for a measured round trip of `trip_s`. Its timeouts are never shorter
        than the timeouts of this profile.
        """
        if trip_s <= self.trip_s:
            return self
        return replace(self, trip_s=min(trip_s, SLOWEST * self.trip_s))

    # Detection.

    @property
    def silence_shortest_s(self) -> float:
        """2 beats + 2 trips: the lower bound of the adaptive timeout after which a link counts as
        silent. This bound still tolerates one lost heartbeat followed by a late one.
        """
        return 2 * self.heartbeat_s + 2 * self.trip_s

    @property
    def silence_longest_s(self) -> float:
        """3 beats + 5 trips: the upper bound of the adaptive timeout for silence. With a smaller
        value, peers on slow links would be suspected more often. With a larger one, their failure
        would be detected later.
        """
        return 3 * self.heartbeat_s + 5 * self.trip_s

    @property
    def probe_s(self) -> float:
        """5 trips: when an observer hears that another observer suspects a member, it waits this
        long for a message from the member before it agrees. This corresponds to SWIM's indirect
        probe: a round trip, with time for one TCP retransmission (at least 0.2 s: RFC 6298, Linux's
        TCP_RTO_MIN).
        """
        return 5 * self.trip_s

    @property
    def hard_wait_s(self) -> float:
        """10 trips: a member is dead at once if a majority of its observers report that its port
        refuses connections. With fewer such reports, peers wait this long for more, and then make
        the member suspect. All observers dial within one trip of each other. The rest of the time
        lets their accusations spread, even if half of the network dies at once.
        """
        return 10 * self.trip_s

    @property
    def suspicion_shortest_s(self) -> float:
        """8 trips: how long a member has to refute if a majority of its observers accuses it. The
        accusations and the refutation each cross the overlay. With 6 neighbours each, 10,000 peers
        are 6 hops apart, so both ways take 6 trips; 2 more are for queues. Lifeguard's minimum is
        also a multiple of log n (section IV-B).
        """
        return 8 * self.trip_s

    @property
    def suspicion_longest_s(self) -> float:
        """6 times the shortest, like memberlist's SuspicionMaxTimeoutMult: how long a member has to
        refute if only two observers accuse it."""
        return 6 * self.suspicion_shortest_s

    # Dialling.

    @property
    def dial_timeout_s(self) -> float:
        """2 beats + 10 trips: the timeout of a dial that gets no answer (a stopped process, or
        dropped packets)."""
        return 2 * self.heartbeat_s + 10 * self.trip_s

    @property
    def quick_dial_s(self) -> float:
        """3 trips: the timeout of the first dial after a lost link. It is short, because a dying
        process still accepts connections for some milliseconds, and never answers them. The second
        dial, half a trip later, is refused, which shows the death.
        """
        return 3 * self.trip_s

    @property
    def redial_first_s(self) -> float:
        """3 trips: the wait after the first failed dial; it doubles with each failure, ±50 %."""
        return 3 * self.trip_s

    @property
    def redial_last_s(self) -> float:
        """8 beats: the longest wait between two dials."""
        return 8 * self.heartbeat_s

    @property
    def courtesy_s(self) -> float:
        """5 trips: when two peers need a link, one of them (usually the higher id) waits this long
        for the other's dial before it dials itself. This avoids double links, and still works if
        only one of them can dial.
        """
        return 5 * self.trip_s

    @property
    def heal_s(self) -> float:
        """4 beats, ±50 %: how often each peer dials one or two absent members, so that a split
        network heals. If n peers are split into halves, the first link between them opens after
        about heal_s / n and one dial. A peer makes at most half a dial per second for this.
        """
        return 4 * self.heartbeat_s

    def redial_absent_s(self, absent_s: float) -> float:
        """The wait between two dials of an address that has not answered for `absent_s`. It grows
        with the fourth root, so that members meet within a minute even after a long outage: with
        `lan` it is 5 s after a minute, 11 s after an hour, 31 s after a weekend and 69 s after 60
        days. Serf, which builds on memberlist, redials every 30 s, but only for a day."""
        return self.heal_s * math.pow(1 + absent_s / 60, 1 / 4)

    @property
    def drain_s(self) -> float:
        """3 beats: how long a peer keeps a link that it does not need, because its table may be
        out of date."""
        return 3 * self.heartbeat_s

    @property
    def settled_s(self) -> float:
        """5 trips: replaces `drain_s` once all needed links are up. So a new peer soon closes the
        link through which it has joined, which makes room for the next one.
        """
        return 5 * self.trip_s

    @property
    def founding_s(self) -> float:
        """30 trips: peers that belong to no network yet let the peer with the lowest id found one.
        A peer waits this long to hear of a lower id before it founds the network itself. The peers
        repeat their dials every 3 trips, so an id travels 10 hops in this time.
        """
        return 30 * self.trip_s

    # Sending.

    @property
    def flush_s(self) -> float:
        """Half a trip: the shortest interval between two messages with news; after a pause, news is
        sent at once. A burst is delayed by up to half a trip per hop, but needs fewer messages."""
        return self.trip_s / 2

    @property
    def goodbye_s(self) -> float:
        """5 trips: how long a leaving peer waits until its last messages are sent."""
        return 5 * self.trip_s


PROFILES = {
    "lan": Profile(),
    "local": Profile(heartbeat_s=0.5),
    "wan": Profile(heartbeat_s=2.0, trip_s=0.5),
}
