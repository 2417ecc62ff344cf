"""Simulates peers that each have the learner's real exchange, for scripts and for fixed plans.

The peers decide with the daemons' functions (`learner.job.group_plan`, `learner.job.lags`). This
module only carries their states and bytes. All steps of a turn are taken in its last round.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from learner.algorithms import round_of
from learner.algorithms.base import Algorithm
from learner.algorithms.scaffold import damping_of
from learner.exchange.copies import Copies
from learner.exchange.interface import NO_PAYLOAD
from learner.exchange.peer import GossipExchange
from learner.job import damping
from learner.job.agreement import Agreement, History
from learner.job.forms import MixingRow
from learner.job.group_plan import Decision, decide, group_digest
from learner.job.lags import Lags
from learner.job.member_state import MemberState
from learner.job.plans import UNPLANNED, has_joint_model, workload_of
from learner.lab.rounds import Lockstep
from learner.lab.weights import Round
from learner.protocol.rounds import Encode, Mix, RunLocal, TakeJointState
from learner.script.trainer import ScriptTrainer
from learner.session.local_model import take_steps


class _Peer:
    """One simulated peer: its learner's exchange, and the state that its daemon would keep."""

    def __init__(self, number: int, algorithm: Algorithm) -> None:
        self.number = number
        self.name = f"{number:08}"  # sorts like the number, and `int` reads it
        self.algorithm = algorithm
        self.exchange = GossipExchange(algorithm, part=number)
        self.lags = Lags(algorithm.settings)
        self.decision = Decision()
        self.message = NO_PAYLOAD
        self.damping = damping.UNKNOWN  # as it announces it with its message
        self.history = History(round=0)  # of earlier exchanges, for the rules on entrants
        self.in_reach: list[str] = []  # the members whose states it got before this exchange
        self.begin_turn(1)

    def begin_turn(self, first_round: int) -> None:
        """Begin the turn that the last decision has named. It ends with `exchange_round`."""
        is_planned = self.algorithm.settings.plan.is_fixed
        self.turn = self.decision.next_turn if is_planned else UNPLANNED
        self.exchange_round = first_round + self.turn.span - 1

    def state(self, partners: Sequence[_Peer]) -> MemberState:
        """Return what this peer tells its partners before its next exchange."""
        trainer = self.algorithm.trainer
        is_last = self.exchange_round == self.algorithm.settings.training.rounds
        return MemberState(
            self.exchange_round,
            self.turn.overlap,
            self.exchange.joint.digest,
            group_digest([peer.name for peer in (self, *partners)]),
            isinstance(trainer, ScriptTrainer) and trainer.follows_plans,
            self.exchange.neighbours.names,
            self.decision.wants_copies,
            partners=frozenset(peer.name for peer in partners),
            refused=self.history.refused(is_last=is_last),
        )

    def enter(self, agreement: Agreement, state: memoryview) -> None:
        """As an entrant, take the joint model from a holder's `state`. After a network split, this
        peer keeps a share of its own model."""
        completed = self.exchange_round - self.turn.span
        share = self.history.own_share(agreement.holders, round=completed)
        self.exchange.joint.take_state(TakeJointState(agreement.digest, share), state)

    def served(self) -> memoryview:
        """Return the bytes for a receiver. With top-k that is the whole public copy, so that a
        receiver that has missed changes needs no repair."""
        gossip = self.exchange.gossip
        return (
            gossip.own()[1].numpy().data.cast("B") if isinstance(gossip, Copies) else self.message
        )


class RealExchanges(Lockstep):
    """Sync peers without liars and slow lines. Each must be its own peer batch."""

    @cached_property
    def _peers(self) -> list[_Peer]:
        return [_Peer(number, batch) for number, batch in enumerate(self.peer_batches)]

    def step(self) -> None:
        """Do one round. A peer trains and exchanges only if its turn ends with this round."""
        self.round += 1
        self._apply_churn()
        present = [self._peers[number] for number in self.present]
        due = [peer for peer in present if peer.exchange_round == self.round]
        self.paces.before(self.round, self._sites)
        list(self.for_each(self._train_turn, due))
        self.paces.after(self.round, self.present)
        self.local = self.x.clone() if self.keeps_local else None

        graph = self._weights.at(self.round)
        if self._job.plan.is_fixed:
            self._plan(due, graph)
        graph = self._transfers(due, graph)
        messages = {peer.name: peer.served() for peer in due}
        lags = {peer.name: peer.lags.own(self.round) for peer in due}
        for peer in due:
            self._mix(peer, graph, messages, lags)
            self._rounds_done[peer.number] += peer.turn.span
            peer.message = NO_PAYLOAD
            peer.begin_turn(self.round + 1)
        self._take_losses()  # some algorithms take steps after the mixing

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """Also reset the state of a peer that joins or returns, as a new daemon would."""
        super()._bootstrap(peer, newcomers)
        self._peers[peer] = _Peer(peer, self.peer_batches[peer])
        self._peers[peer].exchange.on_model_replaced()
        self._peers[peer].history.on_model_replaced(self.round - 1)
        self._peers[peer].begin_turn(self.round)
        for other in self._peers:
            other.history.on_restarted(self._peers[peer].name)

    def _train_turn(self, peer: _Peer) -> None:
        """Take all steps of the peer's turn, and prepare its message."""
        self._sites.tell(peer.algorithm.trainer)
        command = RunLocal(self.round, rests=self._job.rests(self.round), turn=peer.turn)
        message = take_steps(command, peer.algorithm, peer.exchange)
        progress = peer.algorithm.take_progress()
        peer.message = peer.exchange.hand_over(message, command, progress.steps)
        self.message_bytes = peer.exchange.message_bytes
        peer.damping = float(damping_of(peer.algorithm))
        if progress.steps:
            peer.lags.on_steps(self.round)
        if progress.losses is not None:
            self.losses[peer.number] = float(progress.losses[0])

    def _plan(self, due: Sequence[_Peer], graph: Round) -> None:
        """Let each peer decide from the states that reach it, and encode its message."""
        is_with_all = has_joint_model(self._job, len(self.present))
        # Within its side, a peer reaches all others, or else its neighbours in the graph.
        partners = {}
        for side in self._faults.sides(self.round):
            for number in side:
                linked = {*side} - {number} if is_with_all else {*side} & graph.rows[number].keys()
                partners[self._peers[number]] = [self._peers[other] for other in sorted(linked)]
        states = {peer: peer.state(others) for peer, others in partners.items()}
        rounds_left = self._job.training.rounds - self.round
        for peer in due:
            decision = decide(
                self._job,
                workload_of(self._job, peer.algorithm.fragments.values, self.message_bytes),
                {member.name: states[member] for member in (peer, *partners[peer])},
                me=peer.name,
                is_with_all=is_with_all,
                rounds_left=rounds_left,
                last=peer.decision,
            )
            peer.in_reach = [other.name for other in partners[peer]]
            if (agreement := decision.agreement) and peer.name in agreement.entrants:
                holder = self._peers[int(min(agreement.holders))]
                state = holder.exchange.joint.give_state(agreement.digest)
                self.bytes_sent[holder.number] += len(state)
                peer.enter(agreement, state)
            command = Encode(self.round, decision.form, decision.bits, not rounds_left, peer.name)
            form, peer.message = peer.exchange.encode(command)
            peer.decision = replace(decision, form=form)

    def _transfers(self, due: Sequence[_Peer], graph: Round) -> Round:
        """Return the graph of the messages that arrive in a form that their receiver can mix.
        Counts the sent bytes."""
        graph = Round(list(graph.rows), list(graph.own))  # a copy, because the original is cached
        side_of = {
            number: side for side in map(set, self._faults.sides(self.round)) for number in side
        }
        for peer in due:
            # A plan's partners replace the graph's. `Decision.row` later gives them their weights.
            if peer.decision.partners is not None:
                graph.own[peer.number] = 1.0
                graph.rows[peer.number] = dict.fromkeys(map(int, peer.decision.partners), 0.0)
            receivers = side_of[peer.number] & graph.rows[peer.number].keys()
            self.bytes_sent[peer.number] += len(receivers) * len(peer.message)
        missing = self._faults.failed(graph, self.round)
        for peer in due:
            for number in graph.rows[peer.number]:
                sender = self._peers[number]
                is_sent = sender.exchange_round == self.round and not sender.decision.sits_out
                if not (is_sent and peer.decision.can_mix(sender.name, sender.decision.form)):
                    missing.add((peer.number, number))
        return graph.without(missing, push=self._job.traits.pushes)

    def _mix(
        self, peer: _Peer, graph: Round, messages: Mapping[str, memoryview], lags: Mapping[str, int]
    ) -> None:
        """Let a peer mix the messages that have reached it. Its decision, and then the lags, may
        change the graph's weights."""
        weights = graph.rows[peer.number]
        senders = [self._peers[number] for number in sorted(weights)]
        row = MixingRow(
            graph.own[peer.number],
            {sender.name: weights[sender.number] for sender in senders},
            forms={sender.name: sender.decision.form for sender in senders},
        )
        row = peer.lags.weigh(
            self.round,
            peer.decision.row(
                self._job, row, me=peer.name, records_of=lambda name: self._sites.of(int(name))
            ),
            {name: lags[name] for name in row.weights},
            message=peer.message,
            period=self._weights.period,
            is_complete=self._is_complete,
        )
        if self._job.runs_ahead(self.round):  # the steps of `training.delay`
            round_of(peer.algorithm).overlap()
        received = {name: messages[name] for name in row.weights}
        agreed = damping.agreed(member.damping for member in (peer, *senders))
        command, payload = Mix.of_row(self.round, row, received, me=peer.name, damping=agreed)
        peer.exchange.apply(command, tuple(map(memoryview, payload)))
        peer.history.after_exchange(
            peer.decision.agreement,
            round=self.round,
            trained_rounds=0 if lags[peer.name] else peer.turn.span,
            in_reach=peer.in_reach,
            mixed=received,
        )

    def _is_complete(self) -> bool:
        """Whether all present peers are neighbours, and no cut divides them."""
        rows = self._weights.at(self.round).rows
        is_complete = all(len(rows[peer]) == len(self.present) - 1 for peer in self.present)
        return is_complete and len(self._faults.sides(self.round)) == 1
