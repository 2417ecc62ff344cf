"""Decides which peer founds the network when all peers were started with `--join`.

If several peers start together, each with the others' addresses as its seeds, then every peer finds
only homeless peers. The peer with the lowest id then founds the network. Peers tell each other the
lowest id that they know, in a `Candidacy`.

Rules kept here:
- a peer founds a network only if it has heard of no lower id for a while, and still has contact
  with other peers. A peer that reaches no other peer keeps dialling its seeds;
- a lower id is forgotten if the peer with that id has sent nothing for a while. A candidacy has the
  age of its information. The age grows with every hop, so other peers cannot keep it fresh by
  passing it around;
- while any of these peers has a seed that does not answer, no peer founds a network. An existing
  network may be behind that seed, and two networks can never be merged. So a peer with an
  unreachable seed tells the others to wait (`hold_s`). They forward the remaining time, reduced at
  every hop, so the waiting ends soon after the seed answers.
"""

from __future__ import annotations

import math

from overlay.wire.messages import MAX_SAID_S, Candidacy

# The age that each hop adds to a candidacy, as a fraction of `wait_s`. It must exceed the time of a
# transmission, or two peers would keep the information fresh for each other forever.
HOP_FRACTION = 1 / 10
# After this multiple of `wait_s` without a message, a peer counts as gone.
GONE_AFTER = 2.0


class Founding:
    """What a peer without a network knows about other such peers."""

    def __init__(self, my_id: str, wait_s: float) -> None:
        """`wait_s` is how long the lowest id must stay unchanged before its peer founds the
        network.
        """
        self._my_id = my_id
        self._wait_s = wait_s
        self._lowest = my_id
        self._lowest_sent_at = math.inf  # when the peer with the lowest id last sent its candidacy
        # The first contact, or the last change of the lowest id; infinity before any contact.
        self._stable_since = math.inf
        self._met_at = -math.inf  # the last contact with another homeless peer
        # No peer may found a network before this time.
        self._hold_until = -math.inf
        self._unreachable: set[str] = set()  # the seeds that do not answer

    def says(self, now: float) -> Candidacy:
        """The candidacy that this peer sends to others."""
        self._forget_gone(now)
        if self._unreachable:
            self._hold_until = now + self._wait_s
        age = 0.0 if self._lowest == self._my_id else now - self._lowest_sent_at
        hold = max(0.0, self._hold_until - now)
        return Candidacy(self._lowest, min(MAX_SAID_S, max(0.0, age)), min(MAX_SAID_S, hold))

    def meet(self, candidacy: Candidacy, now: float) -> None:
        """Take in the candidacy of another peer that has no network."""
        self._forget_gone(now)
        hop_s = HOP_FRACTION * self._wait_s
        self._met_at = now
        self._stable_since = min(self._stable_since, now)
        self._hold_until = max(self._hold_until, now + candidacy.hold_s - hop_s)
        sent_at = now - candidacy.age_s - hop_s
        if now - sent_at > GONE_AFTER * self._wait_s:
            return
        if candidacy.lowest < self._lowest:
            self._lowest = candidacy.lowest
            self._lowest_sent_at = sent_at
            self._stable_since = now
        elif candidacy.lowest == self._lowest:
            self._lowest_sent_at = max(self._lowest_sent_at, sent_at)

    def missed(self, seed: str) -> None:
        """A seed did not answer."""
        self._unreachable.add(seed)

    def reached(self, seed: str) -> None:
        """A seed answered."""
        self._unreachable.discard(seed)

    @property
    def follows(self) -> bool:
        """Whether this peer joins the network of a peer that dials it: it has had contact with
        other peers without a network, and all its seeds answer."""
        return self._stable_since < math.inf and not self._unreachable

    def due_at(self) -> float:
        """When this peer founds a network or forgets a lower id; infinity if neither."""
        if self._lowest != self._my_id:
            return self._lowest_sent_at + GONE_AFTER * self._wait_s
        if self._unreachable or self._stable_since == math.inf:
            return math.inf
        found_at = max(self._stable_since + self._wait_s, self._hold_until)
        has_contact = found_at <= self._met_at + GONE_AFTER * self._wait_s
        return found_at if has_contact else math.inf

    def take(self, now: float) -> bool:
        """Whether to found a network now."""
        self._forget_gone(now)
        return self._lowest == self._my_id and now >= self.due_at()

    def _forget_gone(self, now: float) -> None:
        if self._lowest != self._my_id and now >= self.due_at():
            self._lowest = self._my_id
            self._lowest_sent_at = math.inf
            self._stable_since = now
