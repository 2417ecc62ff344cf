"""Simulates peers that each have the learner's real exchange, for scripts and for fixed plans.

The peers decide with the daemons' functions (`learner.job.group_plan`, `learner.job.lags`) and with
their machine (`histories`). This module only carries their states and bytes.

All steps of a turn are taken in its last round, and so are the exchanges of a streamed turn.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from learner.algorithms import round_of
from learner.algorithms.base import Algorithm
from learner.algorithms.scaffold import damping_of
from learner.exchange.copies.top_k_copies import TopKCopies
from learner.exchange.interface import NO_PAYLOAD, Completed
from learner.exchange.rounds.peer import GossipExchange
from learner.job import damping
from learner.job.forms import MixingRow
from learner.job.group_plan import Decision, decide, group_digest
from learner.job.lags import Lags
from learner.job.member_state import MemberState
from learner.job.plans import UNPLANNED, has_joint_model, workload_of
from learner.lab.histories import Links, Member
from learner.lab.rounds import Lockstep
from learner.lab.weights import Round
from learner.protocol.rounds import Encode, Mix, RunLocal
from learner.protocol.shared_memory import Payload
from learner.script.trainer import ScriptTrainer
from learner.session.local_model import take_steps
from learner.slices import commands, events, training
from learner.slices.history import Head, Report
from learner.slices.phases import Outside, Resting, Training
from learner.slices.succession import Terms, first_head


class _Peer:
    """One simulated peer: its learner's exchange, and the state that its daemon would keep."""

    def __init__(self, number: int, algorithm: Algorithm, *, round: int = 0) -> None:
        """Begin after this round."""
        self.number = number
        self.name = f"{number:08}"  # sorts like the number, and `int` reads it
        self.algorithm = algorithm
        self.exchange = GossipExchange(algorithm, part=number)
        self.lags = Lags(algorithm.settings)
        self.decision = Decision()
        self.message = NO_PAYLOAD
        self.damping = damping.UNKNOWN  # as it announces it with its message
        self.has_turn = False  # whether it has trained a turn that is not mixed yet
        self.has_steps = False  # whether its last turn had any
        job = algorithm.settings
        self.workload = workload_of(job, algorithm.fragments.values, self.exchange.message_bytes)
        terms = Terms(job, self.workload, self.exchange.joint.view.weight_count)
        self.member = Member(self.name, terms, self.exchange, round=round)
        self.begin_turn(round + 1)

    def begin_turn(self, first_round: int) -> None:
        """Begin the turn that the last decision has named. It ends with `exchange_round`."""
        is_planned = self.algorithm.settings.plan.is_fixed
        self.turn = self.decision.next_turn if is_planned else UNPLANNED
        self.exchange_round = first_round + self.turn.span - 1

    def state(self, partners: Sequence[_Peer]) -> MemberState:
        """Return what this peer tells its partners before its next exchange."""
        return MemberState(
            self.exchange_round,
            self.turn.overlap,
            self.exchange.joint.digest,
            group_digest([peer.name for peer in (self, *partners)]),
            self.follows_plans,
            self.exchange.neighbours.names,
            self.decision.wants_copies,
            partners=frozenset(peer.name for peer in partners),
            latency_s=self.latency_s,
        )

    @property
    def latency_s(self) -> float | None:
        """As in `Report`."""
        trainer = self.algorithm.trainer
        can_stream = isinstance(trainer, ScriptTrainer) and trainer.attached.can_stream
        return 0.0 if can_stream and self.member.terms.can_stream else None

    @property
    def follows_plans(self) -> bool:
        trainer = self.algorithm.trainer
        return isinstance(trainer, ScriptTrainer) and trainer.attached.hello.follows_plans

    def first_head(self, states: Mapping[str, MemberState]) -> Head | None:
        """Plan a history with the members that have these states; None for whole models."""
        count = self.exchange.training
        return first_head(self.member.terms, states, me=self.name, turn=self.turn, training=count)

    def contribute(self, now: float, head: Head | None = None) -> None:
        """Begin a sliced exchange, with the first `head` of a new history if that is given."""
        report = Report(
            damping=self.damping, follows_plan=self.follows_plans, latency_s=self.latency_s
        )
        head = head and self.member.founded(head)
        state = self.exchange.joint.digest
        round = self.exchange_round
        trained = events.Trained(report, self.has_steps, round, head, state, self.turn.span)
        self.member.handle(trained, now)

    def served(self) -> memoryview:
        """Return the bytes for a receiver. With top-k that is the whole public copy, so that a
        receiver that has missed changes needs no repair."""
        gossip = self.exchange.gossip
        return (
            gossip.own()[1].numpy().data.cast("B")
            if isinstance(gossip, TopKCopies)
            else self.message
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
        self.local = None
        self.paces.before(self.round, self._sites)
        graph = self._weights.at(self.round)
        if self._job.plan.bits and has_joint_model(self._job, len(present)):
            due = self._run_histories(present)
        else:
            due = self._train_due(present)
        self.paces.after(self.round, self.present)
        if self._job.plan.is_fixed:
            self._plan(due, graph)
        graph = self._transfers(due, graph)
        messages = {peer.name: peer.served() for peer in due}
        lags = {peer.name: peer.lags.own(self.round) for peer in due}
        counts = {peer.name: peer.exchange.training for peer in due}
        for peer in due:
            self._mix(peer, graph, messages, lags, counts)
            self._rounds_done[peer.number] += peer.turn.span
            peer.message = NO_PAYLOAD
            peer.begin_turn(self.round + 1)
        self._take_losses()  # some algorithms take steps after the mixing

    def finish(self) -> bool:
        """Also end a history that streams, because the scripts have ended early."""
        for peer in self._peers:
            peer.exchange.end_streaming()
        return super().finish()

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """Also reset the state of a peer that joins or returns, as a new daemon would."""
        super()._bootstrap(peer, newcomers)
        donors = [self._peers[number] for number in self.present if number not in newcomers]
        count = max((donor.exchange.training for donor in donors), default=0)
        self._peers[peer] = _Peer(peer, self.peer_batches[peer], round=self.round - 1)
        self._peers[peer].exchange.on_model_replaced()
        self._peers[peer].exchange.training = count

    def _train_due(self, peers: Sequence[_Peer]) -> list[_Peer]:
        """Train those of the peers whose turns end by now, and return them."""
        due = [peer for peer in peers if peer.exchange_round <= self.round]
        list(self.for_each(self._train_turn, due))
        if self.keeps_local and self.local is None:
            self.local = self.x.clone()
        return due

    def _train_turn(self, peer: _Peer) -> None:
        """Take all steps of the peer's turn, and prepare its message."""
        round = peer.exchange_round
        self._sites.tell(peer.algorithm.trainer)
        exchange = peer.member.machine.exchange
        leg = None if exchange is None else commands.leg_of(exchange.head, self._job)
        command = RunLocal(
            round,
            rests=self._job.rests(round),
            turn=peer.turn,
            leg=leg,
            fixed_from=self._fixed_from,
        )
        message = take_steps(command, peer.algorithm, peer.exchange)
        progress = peer.algorithm.take_progress()
        peer.message = peer.exchange.hand_over(message, command, progress.steps)
        self.message_bytes = peer.exchange.message_bytes
        peer.damping = float(damping_of(peer.algorithm))
        peer.has_turn = True
        trainer = peer.algorithm.trainer
        has_fragment = isinstance(trainer, ScriptTrainer) and trainer.has_fragment
        peer.has_steps = has_fragment or (leg is None and progress.steps > 0)
        if progress.steps:
            peer.lags.on_steps(round)
        if progress.losses is not None:
            self.losses[peer.number] = float(progress.losses[0])

    # Sliced exchanges.

    def _run_histories(self, present: Sequence[_Peer]) -> list[_Peer]:
        """Let the peers train and exchange slices, until all have completed this round or wait.
        Return those that have trained their turn, and have no history for it."""
        links = Links(
            [peer.member for peer in present],
            self._linked(present),
            round=self.round,
            records_of=lambda name: self._sites.of(int(name)),
        )
        outside: list[_Peer] = []
        while True:
            links.settle()
            if any([self._follow_machine(peer, links.now) for peer in present]):
                continue
            may_train = [
                peer
                for peer in present
                if isinstance(peer.member.machine.phase, Outside | Training) and peer not in outside
            ]
            if due := self._train_due(may_train):
                outside += self._contribute(due, links.now)
            elif not links.wait():
                break
        for peer in present:
            self.bytes_sent[peer.number] += peer.member.sent_bytes
            peer.member.sent_bytes = 0
        return outside

    def _linked(self, present: Sequence[_Peer]) -> dict[str, set[str]]:
        """Draw this round's faults, and return each peer's neighbours."""
        rows = [
            {other: 0.0 for other in self.present if other != peer and peer in self.present}
            for peer in range(self.count)
        ]
        failed = self._faults.failed(Round(rows, [1.0] * self.count), self.round)
        return {
            peer.name: {
                self._peers[other].name
                for other in rows[peer.number]
                if failed.isdisjoint([(peer.number, other), (other, peer.number)])
            }
            for peer in present
        }

    def _follow_machine(self, peer: _Peer, now: float) -> bool:
        """Begin or end a turn, if the peer's machine is ready for that. Returns whether it was."""
        member = peer.member
        work = member.work
        member.work = None
        if isinstance(member.machine.phase, Resting):
            member.handle(events.Begin(), now)
        elif work is None:
            return False
        elif isinstance(work, events.Train):
            assert member.machine.head is not None
            peer.decision = Decision(next_turn=work.turn)
            peer.begin_turn(member.machine.head.round + 1)
        elif isinstance(work, events.Commit):
            command, payload = commands.mix_command(work.entry, me=peer.name)
            rejected = self._apply(peer, command, payload).rejected
            state = peer.exchange.joint.digest
            member.handle(
                commands.applied_event(work.entry.head, state=state, rejected=rejected), now
            )
            assert member.machine.head is not None
            self._rounds_done[peer.number] = command.round
            peer.decision = Decision(next_turn=member.machine.head.turn)
            peer.begin_turn(command.round + 1)
        elif isinstance(work, events.Left):
            alone = Mix.of_whole(peer.exchange_round, 1.0, [], training=peer.exchange.training)
            self._apply(peer, alone, [])
            peer.decision = Decision()
            peer.begin_turn(max(self.round, peer.exchange_round + 1))
        return True

    def _contribute(self, due: Sequence[_Peer], now: float) -> list[_Peer]:
        """Let each peer go on with its history, or join or found one. Return the other peers."""
        outside = [peer for peer in due if isinstance(peer.member.machine.phase, Outside)]
        states = self._states(outside, self._weights.at(self.round))
        without_history = []
        for peer in due:
            machine = peer.member.machine
            completed = peer.exchange_round - peer.turn.span
            if peer not in outside or machine.neighbours.to_join(after_round=completed):
                peer.contribute(now)
            elif head := peer.first_head(states[peer]):
                peer.contribute(now, head)
            else:
                without_history.append(peer)
        return without_history

    # Whole models, and changes of copies.

    def _states(
        self, peers: Collection[_Peer], graph: Round
    ) -> dict[_Peer, dict[str, MemberState]]:
        """Return the states that each of the peers has: its own, and those of its partners."""
        is_with_all = has_joint_model(self._job, len(self.present))
        # Within its side, a peer reaches all others, or else its neighbours in the graph.
        partners = {}
        for side in self._faults.sides(self.round):
            for number in side:
                linked = {*side} - {number} if is_with_all else {*side} & graph.rows[number].keys()
                partners[self._peers[number]] = [self._peers[other] for other in sorted(linked)]
        states = {peer: peer.state(others) for peer, others in partners.items()} if peers else {}
        return {
            peer: {member.name: states[member] for member in (peer, *partners[peer])}
            for peer in peers
        }

    def _plan(self, due: Sequence[_Peer], graph: Round) -> None:
        """Let each peer decide from the states that reach it, and encode its message."""
        rounds_left = self._job.training.rounds - self.round
        for peer, states in self._states(due, graph).items():
            decision = decide(
                self._job,
                peer.workload,
                states,
                me=peer.name,
                is_with_all=has_joint_model(self._job, len(self.present)),
                rounds_left=rounds_left,
                last=peer.decision,
            )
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
            if peer.decision.sits_out:
                graph.own[peer.number] = 1.0
                graph.rows[peer.number] = {}
            receivers = side_of[peer.number] & graph.rows[peer.number].keys()
            self.bytes_sent[peer.number] += len(receivers) * len(peer.message)
        missing = self._faults.failed(graph, self.round)
        for peer in due:
            for number in graph.rows[peer.number]:
                sender = self._peers[number]
                is_sent = sender in due and not sender.decision.sits_out
                if not (is_sent and peer.decision.can_mix(sender.name, sender.decision.form)):
                    missing.add((peer.number, number))
        return graph.without(missing, push=self._job.traits.pushes)

    def _mix(
        self,
        peer: _Peer,
        graph: Round,
        messages: Mapping[str, memoryview],
        lags: Mapping[str, int],
        counts: Mapping[str, int],
    ) -> None:
        """Let a peer mix the messages that have reached it. Its decision, and then the lags, may
        change the graph's weights. `counts` has the training in each model before the turn."""
        weights = graph.rows[peer.number]
        senders = [self._peers[number] for number in sorted(weights)]
        row = MixingRow(
            graph.own[peer.number],
            {sender.name: weights[sender.number] for sender in senders},
            forms={sender.name: sender.decision.form for sender in senders},
        )
        row = peer.lags.weigh(
            self.round,
            peer.decision.row(self._job, row),
            {name: lags[name] for name in row.weights},
            message=peer.message,
            period=self._weights.period,
            is_complete=self._is_complete,
        )
        received = {name: messages[name] for name in row.weights}
        agreed = damping.agreed(member.damping for member in (peer, *senders))
        count = counts[peer.name]
        if received:  # a daemon without partners would repeat its round
            members = [peer.name, *received]
            count = training.after_mean(
                (counts[name] for name in members),
                active=sum(not lags[name] for name in members),
                span=peer.turn.span,
                round=self.round,
            )
        command, payload = Mix.of_row(
            self.round, row, received, me=peer.name, damping=agreed, training=count
        )
        self._apply(peer, command, payload)

    def _apply(self, peer: _Peer, command: Mix, payload: Sequence[Payload]) -> Completed:
        """End a peer's turn with a mixing."""
        if peer.has_turn and self._job.runs_ahead(command.round):  # the steps of `training.delay`
            round_of(peer.algorithm).overlap()
        if command.entry is None:
            partners = [other.sender for other in command.others]
            trained_rounds = peer.turn.span if peer.has_steps else 0
            peer.member.handle(events.MixedOutside(partners, command.round, trained_rounds), 0.0)
        peer.has_turn = False
        return peer.exchange.apply(command, tuple(map(memoryview, payload)))

    def _is_complete(self) -> bool:
        """Whether all present peers are neighbours, and no cut divides them."""
        rows = self._weights.at(self.round).rows
        is_complete = all(len(rows[peer]) == len(self.present) - 1 for peer in self.present)
        return is_complete and len(self._faults.sides(self.round)) == 1
