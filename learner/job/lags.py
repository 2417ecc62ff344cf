"""The mixing weights of a sync round with idle peers, for daemons and the laboratory.

Theory of operation. An idle peer's message lacks the newest training steps, so averaging with it
undoes a part of these steps. But giving it the weight zero would disconnect a graph such as a ring.
So each peer announces its lag. It is 0 at an active peer. At an idle peer, it becomes the number of
edges to the nearest active peer. Then:

- a peer takes the mean of the messages with the smallest lag;
- for each remaining message, the peer adds w × (that message − its own message of the same lag),
  where w comes from the sender's usual weight. This difference holds what other peers have learnt,
  and undoes no steps. On a complete graph it holds nothing new, and is left out.

Example: in the ring A-B-C-D, only A trains. The lags are A 0, B 1, C 2 and D 1. B takes A's
message, which has the smallest lag, and adds w × (C's message − B's own message of the round
before), because both of these lack the last two rounds' steps.

Rules kept here:
- if all lags are equal, the usual weights apply;
- jobs with a robust rule ignore lags. Without its idle honest partners, or without its own model, a
  peer could have a majority of Byzantine messages;
- a round that sends only compressed changes (`gossip.wire` topk and sparse, or a plan) has no
  earlier messages to compare with. Unless the graph is complete, idle peers take the mean of all
  their partners, and keep their usual weight.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from learner.job.fields import mixes_by_graph
from learner.job.forms import MixingRow, Whole
from learner.job.settings import Job

# The limit for the sum of all w. Differences act one round late, so with a sum of 1 the models
# would oscillate for ever. The limit is half of that, to leave room for quasi-global momentum.
MAX_COMPARED = 0.5
# The same limit at an idle peer, which replaces its model by its neighbours' models. Two such
# neighbours oscillate if the sum is 1/2 or more.
MAX_COMPARED_IDLE = 0.25


def heeds_lags(job: Job, number: int) -> bool:
    """Whether the lags change the mixing weights in round `number` of a job."""
    return mixes_by_graph(job.message_fields) and not job.robust.active and not job.rests(number)


def scaled(weights: Mapping[str, float], total: float) -> dict[str, float]:
    """Scale weights so that their sum is `total`. Zeros stay zeros."""
    present = math.fsum(weights.values()) or 1.0
    return {peer: weight / present * total for peer, weight in weights.items()}


def capped(weights: Mapping[str, float], max_total: float) -> dict[str, float]:
    return scaled(weights, min(max_total, math.fsum(weights.values())))


@dataclass(frozen=True, slots=True)
class OwnMessage:
    """A message of this peer. `stepped` is the last round whose training steps are in it."""

    vectors: bytearray | memoryview
    stepped: int


class Lags:
    """The lag of one peer, and the weights that follow from its partners' lags."""

    def __init__(self, job: Job) -> None:
        self._job = job
        # For each fragment, the last round whose steps are in it. Round r sends fragment r % count.
        self._stepped = [0] * job.gossip.fragments
        # This peer's last message of each fragment. To save memory, it is kept only in the rounds
        # before `_keeps_until`.
        self._previous: dict[int, OwnMessage] = {}
        self._keeps_until = 0

    def forget_messages(self) -> None:
        """Forget this peer's earlier messages. Call this when the model has changed without a call
        of `weigh`.
        """
        self._previous.clear()

    def on_steps(self, number: int) -> None:
        self._stepped = [number] * len(self._stepped)

    def own(self, number: int) -> int:
        """Return the lag of this peer's message of round `number`."""
        if not heeds_lags(self._job, number):
            return 0
        return max(0, number - self._stepped[number % len(self._stepped)])

    def weigh(
        self,
        number: int,
        row: MixingRow,
        lags: Mapping[str, int],
        *,
        message: bytearray | memoryview,
        period: int,
        is_complete: Callable[[], bool],
    ) -> MixingRow:
        """Return the row of round `number`, with changed weights if the senders' `lags` differ from
        that of this peer's `message`. `period` and `is_complete` describe the graph."""
        if not heeds_lags(self._job, number):
            return row
        fragment = number % len(self._stepped)
        own_message = OwnMessage(message, number - self.own(number))
        stepped = {peer: number - lag for peer, lag in lags.items()}
        self._stepped[fragment] = max([own_message.stepped, *stepped.values()])  # after the mixing

        # If the lags differ, keep this peer's messages until each fragment has been exchanged over
        # each graph of the period, because a later round may need to subtract them.
        previous = self._previous.pop(fragment, None)
        if any(round != own_message.stepped for round in stepped.values()):
            self._keeps_until = number + period * len(self._stepped)
            row = _weighed_by_lags(row, stepped, own_message, previous, is_complete=is_complete())
        if number < self._keeps_until and row.own_form == Whole():
            self._previous[fragment] = own_message
        return row


def _weighed_by_lags(
    row: MixingRow,
    stepped: Mapping[str, int],
    own_message: OwnMessage,
    previous: OwnMessage | None,
    *,
    is_complete: bool,
) -> MixingRow:
    """Apply the rules of this module. `stepped` has, for each sender, the last round whose steps
    are in its message."""
    newest_step_round = max(own_message.stepped, *stepped.values())
    is_behind = own_message.stepped < newest_step_round
    newest_weights = {
        peer: row.weights[peer] for peer in stepped if stepped[peer] == newest_step_round
    }
    if is_complete:
        return row.mean_of(newest_weights, with_own=not is_behind)
    if row.own_form != Whole():  # compressed changes
        return row.mean_of(stepped, with_own=False) if is_behind else row

    # For each sender that lacks the newest steps, choose the own message that is subtracted
    # from its message: the current one if the sender is at least as new as this peer, and
    # otherwise the previous one. Without a previous message, the sender gets the weight 0.
    subtracted_messages = {}
    for peer in stepped:
        if own_message.stepped <= stepped[peer] < newest_step_round:
            subtracted_messages[peer] = own_message.vectors
        elif stepped[peer] < own_message.stepped and previous is not None:
            subtracted_messages[peer] = previous.vectors
    difference_weights = {peer: row.weights[peer] for peer in subtracted_messages}
    # A peer that is behind replaces its model by the mean of the newest messages. So scale
    # their weights to a sum of 1, and the differences' weights by the same factor.
    if is_behind:
        newest_total = math.fsum(newest_weights.values()) or 1.0
        difference_weights = {
            peer: weight / newest_total for peer, weight in difference_weights.items()
        }
        newest_weights = scaled(newest_weights, 1.0)
    difference_weights = capped(
        difference_weights, MAX_COMPARED_IDLE if is_behind else MAX_COMPARED
    )
    # A difference subtracts as much weight as it adds, so it does not lower `own_weight`.
    return replace(
        row,
        weights=dict.fromkeys(stepped, 0.0) | newest_weights | difference_weights,
        own_weight=max(0.0, 1.0 - math.fsum(newest_weights.values())),
        earlier=subtracted_messages,
    )
