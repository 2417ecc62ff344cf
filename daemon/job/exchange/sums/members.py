"""Tracks the other members for the `Agreement`: their last notes, and whether they are heard.

A member is heard until it has been silent for SILENT_S, or without a link for RETURN_S. A member
that is still training repeats its notes, so it is waited for however long its round takes.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from daemon.job.state.neighbours import RETURN_S
from daemon.job.state.sum_notes import GroupTerms, Joint, SumState
from daemon.job.state.waiting import SILENT_S

# A donor that did not give its model is avoided for RETURN_S, and each further time twice as long.
MAX_AVOIDED_S = 300.0


@dataclass(slots=True)
class Member:
    """What this peer knows about another member, since that member's learner last started."""

    terms: GroupTerms
    standing: SumState | None = None
    heard_until: float = -math.inf
    # True if the member has a link, and its standing has arrived over that link.
    is_linked: bool = True
    # For how long it was last avoided as a donor, and until when.
    avoided_s: float = 0.0
    avoided_until: float = -math.inf

    def on_standing(self, standing: SumState, now: float) -> None:
        """Record the member's newest standing."""
        self.standing = standing
        self.is_linked = True
        self.heard_until = now + SILENT_S

    def take_report(self, note: GroupTerms | SumState, now: float) -> bool:
        """Take a note as a heartbeat, if it only repeats the last one of a member that is linked
        and heard. Returns whether it did; the caller has to handle any other note.
        """
        if not self.is_linked or not self.is_heard(now):
            return False
        if note == self.standing:
            self.heard_until = now + SILENT_S
        return note in (self.terms, self.standing)

    def on_unlinked(self, now: float) -> None:
        """Record that the link to the member is lost."""
        self.is_linked = False
        self.heard_until = min(self.heard_until, now + RETURN_S)

    def avoid(self, now: float) -> None:
        """Do not ask the member for its model for a while, because it has failed to give it."""
        has_failed_recently = now < self.avoided_until + MAX_AVOIDED_S
        self.avoided_s = min(MAX_AVOIDED_S, 2 * self.avoided_s) if has_failed_recently else RETURN_S
        self.avoided_until = now + self.avoided_s

    def is_heard(self, now: float) -> bool:
        """Whether the member takes part, as far as this peer can tell."""
        return now < self.heard_until and self.standing is not None and self.standing.takes_part

    def later_model(self, own_joint: Joint) -> Joint | None:
        """Return the member's joint model if it is later than `own_joint`; otherwise None.

        If the digest of `own_joint` is not known yet, a model with the same rounds does not count
        as later.
        """
        if self.standing is None or (peer_joint := self.standing.joint) <= own_joint:
            return None
        # `round` counts the model's rounds in this run, and `earlier` those in earlier runs.
        has_same_rounds = (
            peer_joint.round == own_joint.round and peer_joint.earlier == own_joint.earlier
        )
        may_be_same_model = has_same_rounds and not own_joint.digest
        return None if may_be_same_model else peer_joint

    def can_give(self, now: float) -> bool:
        """Whether to ask the member for its model.

        A member that does not take part in sums does not repeat its notes, so its silence is not
        held against it.
        """
        if self.standing is None or not self.is_linked or now < self.avoided_until:
            return False
        return now < self.heard_until or not self.standing.takes_part
