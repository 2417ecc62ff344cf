"""Sets the averaging weights of a round in a sync job if some peers are *idle*: they have taken no
training step, for example because their training scripts have ended. The other peers are *active*.

In a sync job, all peers train the same round, and then average (*mix*) their *messages* (models)
with those of their neighbours. A *robust rule* is a way of mixing that tolerates Byzantine peers.
The graph of who mixes with whom may change in each round. It repeats after `period` rounds, which
is 1 for a fixed graph. `local.view` has what the neighbours have announced.

Theory of operation. An idle peer's message lacks the newest training steps, so averaging with it
undoes a part of these steps. But giving it the weight zero would disconnect a graph such as a ring.
So each peer announces its `lag`: how many of the last rounds have no step in its message. It is 0
at an active peer. At an idle peer, it becomes the number of edges to the nearest active peer. Then:

- a peer takes the mean of the messages with the smallest lag. At an idle peer, these are messages
  of other peers;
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
- peers before IDLE_SINCE announce no lag, and count as active;
- a round that sends only compressed changes (`gossip.wire` topk and sparse, or `planned`) has no
  earlier messages to compare with. Unless the graph is complete, idle peers take the mean of all
  their partners, and keep their usual weight.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

import trio

from daemon.job.exchange.gathering import CHECK_S
from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Trained
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import SILENT_S
from learner.job.fields import mixes_by_graph
from learner.job.settings import Job
from learner.protocol.shared_memory import Payload

# The limit for the sum of the weights of differences. Differences act one round late, so with a sum
# of 1 the models would oscillate for ever. Half of that leaves room for quasi-global momentum.
MAX_COMPARED = 0.5
# The same limit at an idle peer, which replaces its model by its neighbours' models. Two such
# neighbours oscillate if the sum is 1/2 or more.
MAX_COMPARED_IDLE = 0.25


def heeds_lags(job: Job, number: int) -> bool:
    """Whether the lags change the mixing weights in round `number` of a job.

    They do only if the algorithm averages the trained models by the graph's weights, and without a
    robust rule. Nor do they in the last rounds of a private job, in which no peer trains (`rests`).
    """
    return mixes_by_graph(job.message_fields) and not job.robust.active and not job.rests(number)


def newest_lag(local: LocalPeer, peer: str) -> int:
    """Return the lag that a neighbour has announced last, 0 if there is none."""
    view = local.view
    # A peer announces a round before it completes it, so look at the following round first.
    completed = view.round_of(peer)
    note = view.announced(peer, completed + 1) or view.announced(peer, completed)
    return 0 if note is None else note.lag


def is_complete(local: LocalPeer, number: int) -> bool:
    """Whether the graph is complete in round `number` (all peers mix with each other), and this
    peer has links to all of them.
    """
    graph = local.overlay.graph
    learners = graph.learners()
    # `graph.mixing` returns a peer's partners, and counts rounds from 0.
    return all(
        (peer == graph.me or peer in local.overlay.links)
        and len(graph.mixing(peer, number - 1)) == len(learners) - 1
        for peer in learners
    )


def scaled(weights: Mapping[str, float], total: float) -> dict[str, float]:
    """Scale weights so that their sum is `total`. Zeros stay zeros."""
    present = math.fsum(weights.values()) or 1.0
    return {peer: weight / present * total for peer, weight in weights.items()}


def capped(weights: Mapping[str, float], max_total: float) -> dict[str, float]:
    """Scale weights down if their sum is above `max_total`."""
    return scaled(weights, min(max_total, math.fsum(weights.values())))


def mean_of(gathered: Gathered, peers: Collection[str], *, with_own: bool) -> Gathered:
    """Return `gathered` with the weight 0 for all senders except `peers`, and the remaining weights
    scaled to a sum of 1. This peer's own model keeps a weight only if `with_own` is true.
    """
    weights = {peer: gathered.weights[peer] if peer in peers else 0.0 for peer in gathered.weights}
    own_weight = gathered.own_weight if with_own else 0.0
    total = math.fsum([own_weight, *weights.values()])
    if not total:
        return replace(gathered, weights=weights, own_weight=1.0)
    weights = {peer: weight / total for peer, weight in weights.items()}
    return replace(gathered, weights=weights, own_weight=own_weight / total)


@dataclass(frozen=True, slots=True)
class OwnMessage:
    """A message of this peer. `stepped` is the last round whose training steps are in it."""

    vectors: Payload
    stepped: int


class LockstepLags:
    """The lag of this peer in a sync job, and the weights that follow from its partners' lags.

    A round calls `on_trained` after its training, `own` for its announcement, and `weigh` before
    the mixing. `Gathered` holds the received messages and their usual weights.
    """

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        # By fragment (the part of the model that a round sends): the last round whose steps are in
        # the model, and this peer's last message.
        self._stepped = [0] * job.gossip.fragments
        self._previous: dict[int, OwnMessage] = {}
        # This peer's messages are kept until this round. So they take memory only while peers are
        # idle.
        self._keeps_until = 0

    def forget_messages(self) -> None:
        """Forget this peer's earlier messages. Call this when the model has changed without a call
        of `weigh`.
        """
        self._previous.clear()

    def on_trained(self, trained: Trained) -> None:
        """Note whether a round has taken steps."""
        if not trained.is_idle:
            self._stepped = [trained.round] * len(self._stepped)

    def own(self, number: int) -> int:
        """Return the lag of this peer's message of round `number`."""
        if not heeds_lags(self._job, number):
            return 0
        # Rounds send the fragments in turn, so `number % fragments` selects this round's fragment.
        return max(0, number - self._stepped[number % len(self._stepped)])

    async def keep_pace(self, trained: Trained, lead: int) -> None:
        """If this peer is idle, wait until its neighbours have trained the previous round.

        On a graph that changes each round, it would otherwise run ahead of them, and they would
        skip rounds to catch up.
        """
        local = self._local
        view = local.view
        if not self.own(trained.round) or local.overlay.graph.topology.period == 1:
            return

        def is_still_training(peer: str) -> bool:
            may_announce = view.may_announce(peer, local.progress.run, trained.round - 1)
            return may_announce and trio.current_time() < view.heard_at(peer) + SILENT_S

        while not (local.pause or trained.is_run_over()):
            partners = view.partners(local.train_state(), local.overlay.links, lead=lead)
            if not any(map(is_still_training, partners)):
                return
            with trio.move_on_after(CHECK_S):
                await local.changed()

    def weigh(self, trained: Trained, gathered: Gathered) -> Gathered:
        """Return `gathered` with changed weights if the round's messages have different lags."""
        number = trained.round
        if not heeds_lags(self._job, number) or trained.message is None:
            return gathered
        # Step 1: find for each message the last round whose steps are in it: its round minus its
        # lag. After the mixing, this peer's model has the newest of these steps.
        fragment = number % len(self._stepped)
        own_message = OwnMessage(trained.message.message, number - self.own(number))
        last_step_round_by_peer = {}
        for peer in gathered.received:
            note = self._local.view.announced(peer, number)
            last_step_round_by_peer[peer] = number if note is None else number - note.lag
        self._stepped[fragment] = max([own_message.stepped, *last_step_round_by_peer.values()])

        # Step 2: change the weights if the lags differ. From then on, keep this peer's messages
        # until each fragment has been exchanged over each graph of the period, because a later
        # round may need to subtract them.
        previous = self._previous.pop(fragment, None)
        if any(
            peer_stepped != own_message.stepped for peer_stepped in last_step_round_by_peer.values()
        ):
            period = self._local.overlay.graph.topology.period
            self._keeps_until = number + period * len(self._stepped)
            gathered = self._weighed(
                number,
                gathered,
                last_step_round_by_peer,
                own_message=own_message,
                previous=previous,
            )
        if number < self._keeps_until and not self._mixes_copies(gathered):
            self._previous[fragment] = own_message
        return gathered

    def _mixes_copies(self, gathered: Gathered) -> bool:
        """Whether the messages are compressed changes, so that the learner mixes its copies of the
        neighbours' models.
        """
        return self._job.gossip.sends_changes or gathered.bases is not None

    def _weighed(
        self,
        number: int,
        gathered: Gathered,
        stepped: Mapping[str, int],
        *,
        own_message: OwnMessage,
        previous: OwnMessage | None,
    ) -> Gathered:
        """Return `gathered` with the weights that the rules of this module give. `stepped` has, for
        each sender, the last round whose steps are in its message."""
        newest_step_round = max(own_message.stepped, *stepped.values())
        is_behind = own_message.stepped < newest_step_round
        # The usual weights of the senders whose messages have the newest steps.
        newest_weights = {
            peer: gathered.weights[peer] for peer in stepped if stepped[peer] == newest_step_round
        }
        # Two simple cases come first. On a complete graph, take only the mean of the newest
        # messages. With copies, no differences are possible: a peer that is behind takes the mean
        # of all senders, and any other peer keeps the usual weights.
        if is_complete(self._local, number):
            return mean_of(gathered, newest_weights, with_own=not is_behind)
        if self._mixes_copies(gathered):
            return mean_of(gathered, stepped, with_own=False) if is_behind else gathered

        # For each sender that lacks the newest steps, choose the own message that is subtracted
        # from its message: the current one if the sender is at least as new as this peer, and
        # otherwise the previous one. Without a previous message, the sender gets the weight 0.
        subtracted_messages: dict[str, Payload] = {}
        for peer in stepped:
            if own_message.stepped <= stepped[peer] < newest_step_round:
                subtracted_messages[peer] = own_message.vectors
            elif stepped[peer] < own_message.stepped and previous is not None:
                subtracted_messages[peer] = previous.vectors
        difference_weights = {peer: gathered.weights[peer] for peer in subtracted_messages}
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
        # The senders with a subtracted message must come last (see `Gathered.earlier`).
        senders = sorted(stepped, key=lambda peer: peer in subtracted_messages)
        return replace(
            gathered,
            received={peer: gathered.received[peer] for peer in senders},
            weights=dict.fromkeys(senders, 0.0) | newest_weights | difference_weights,
            own_weight=max(0.0, 1.0 - math.fsum(newest_weights.values())),
            earlier=tuple(subtracted_messages.values()),
        )
