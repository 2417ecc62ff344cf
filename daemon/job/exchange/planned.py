"""Implements `PlannedExchange`: how a sync job averages models over slow connections. It sends
compressed changes in place of whole models, and goes on training while they travel.

Terms:
- the *plan* is the compression and timing that the members compute from their measured speeds;
- an *exchange* is one sending and averaging (*mixing*) of the members' *messages*. A message's
  *form* says whether it is a *whole* (uncompressed) model or compressed changes, and to what the
  changes refer;
- a *turn* is the local training between two exchanges. Its *span* is the number of rounds that it
  covers, and its *overlap* the number of steps that are taken while messages travel;
- the *joint model* is a model of which all members hold an identical copy. Its digest is called the
  *base*;
- a *note* is a small message to a neighbour, and a *line* is a peer's internet connection;
- the *learner* is the child process that holds the model.

A message has one of four forms (`group_plan`): GOSSIP (whole, mixed with the neighbours as without
a plan), WHOLE (whole, sent to all members to make a new joint model), a base (changes to that joint
model), or OF_COPY and a name (changes to a *copy* of the sender's model that the receiver keeps;
for networks without a joint model).

Theory of operation. Members with a joint model are all linked. Before each exchange, each tells the
others its `Conditions`: its measured times, and the digest of its joint model. From these notes all
find the same form of the messages, and the same next turn (`group_plan`). The messages then travel
as in any sync round. A turn may span several rounds; its exchange has the number of the last of
these rounds. For example, a turn with span 4 that begins with round 9 ends with exchange 12. In a
large network, or one with a named topology, the same happens among neighbours in the graph.

Rules kept here:
- the plan costs no wait of its own, except for the partners' notes. A note is sent when a turn
  begins. If the base is not known yet then, the note is sent after the turn's steps;
- only messages whose form fits are mixed. What a lost exchange leaves unsent is sent later;
- a member whose partner heads for a later exchange, as after a join, exchanges nothing. It takes
  the shortest turns until it has reached that number, and the partner waits for it;
- a round waits for every line of at least MIN_RATE, so a slow line does not reduce a member's
  weight in the average;
- with a partner that plans nothing, such as an older release, all rounds run as without a plan.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from statistics import median_low
from typing import ClassVar

import trio

from daemon.job.exchange.gathering import CHECK_S
from daemon.job.exchange.group_plan import (
    GOSSIP,
    OF_COPY,
    WHOLE,
    Decision,
    copy_in,
    copy_name,
    decide,
    decide_among_neighbours,
    group_digest,
)
from daemon.job.exchange.inbox import Gathered, Unfit, check_fit
from daemon.job.exchange.interface import Averaged, Mixer, Setup, Trained
from daemon.job.exchange.line_rates import KEPT, PROBE, LineRates
from daemon.job.exchange.rounds import RoundExchange
from daemon.job.exchange.work_time import WorkTime
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import Conditions, Note
from daemon.job.state.trust import SIZE
from daemon.job.state.waiting import MIN_RATE, WaitsForAll
from gossipd.api.metrics import ExchangePlan
from learner.job.planning import MIN_MESSAGE_BYTES, Plan, Workload
from learner.job.plans import Turn, has_joint_model, max_span, next_turn
from learner.job.sections.plan import PLANS_SINCE
from learner.job.sizes import weighs_records
from learner.protocol.channel import Buffer
from learner.protocol.messages import Encode, Encoded, LocalDone
from learner.protocol.rounds import OWN_COPY
from overlay.identity.ids import short
from overlay.topology.mixing_graph import Row
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Offer, Want

# How long a round waits for the further links that a plan needs.
LINKS_S = 5.0
# Compressed changes are smaller than a whole message, unless a tiny model has many tensors. They
# may exceed its size by this much.
MAX_EXTRA_BYTES = 1 << 16


class PlannedExchange(RoundExchange):
    """The `Exchange` of jobs that may have a plan. Without one, it is a `RoundExchange`.

    A turn calls `before_training`, takes its steps, and then calls `encode` and `average`. While
    `turn` is None, the round is a normal one, and `encode` is not called.

    The base class sends and receives the messages. Its `_inbox` downloads them, its `_gathering`
    decides how long to wait for them, and its `_lags` sets the weights of peers without new steps.
    `_local.view` has what the neighbours have announced.
    """

    # Besides a round's messages, a peer may send probes (test downloads) and its conditions.
    allowed_messages: ClassVar[AllowedMessages] = RoundExchange.allowed_messages + AllowedMessages(
        streams=(PROBE,), notes=(Conditions,)
    )

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        training = setup.job.training
        size = setup.configured.message_bytes
        self.turn: Turn | None = None
        """The turn that has begun; None without a plan."""
        self._learner = setup.learner
        self._has_plan = setup.has_plan  # a function: whether the run uses a plan now
        # The sizes from which a plan is computed. `group_plan` sets `can_overlap` for each plan.
        self._workload = Workload(
            setup.configured.fragment_values,
            size,
            training.local_steps,
            training.rounds,
            can_overlap=False,
            counts_steps=not (training.round_s or training.local_epochs),
        )
        # Measures how fast each partner's messages arrive.
        self._rates = LineRates(setup.local.overlay, run=setup.run, message_bytes=size)
        # The current turn's last round, which is also the number of its exchange.
        self._exchange_round = 0
        # True if the exchange is among all members; false if only among the neighbours in the
        # graph.
        self._is_with_all = True
        # The last decision: the `form` of its exchange's messages, their `bits` per weight, and the
        # turn that follows. `is_joint` says that the mean of these messages is the joint model. At
        # the start, the first turn covers the rounds whose steps a checkpoint has not mixed yet.
        self._decision = Decision(next_turn=Turn(setup.configured.resumed_span))
        # The other members that have taken part in the decision.
        self._members: Collection[str] = ()
        self._is_behind = False  # True if a partner is heading for a later exchange than this peer
        self._conditions_of: dict[str, Conditions] = {}  # the newest ones, by neighbour
        self._own_conditions: Conditions | None = None  # as they were sent last
        # The next six attributes are the values for this peer's next conditions.
        #
        # The digest of the joint model: '' if there is none, None while only the learner knows it.
        self._base: str | None = None
        # By peer: the name of the copy of its model that the learner keeps.
        self._copy_names: Mapping[str, str] = {}
        self._follows_plan = False  # whether the learner can take turns with a span and an overlap
        self._steps_s: deque[float] = deque(maxlen=KEPT)  # recent training times per round
        # The time for encoding and mixing, in exchanges with compressed changes.
        self._work = WorkTime()
        self._whole_work = WorkTime()  # the same time in exchanges with whole messages
        # How long the learner took to encode the last message.
        self._encode_s = 0.0
        # How long this peer has waited for the partners' conditions in the last exchange.
        self._conditions_wait_s = 0.0

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart: at least the longest span of this peer or of a
        neighbour, because a peer's round number jumps by a whole span.
        """
        spans = [min(note.span, max_span(self._job)) for note in self._conditions_of.values()]
        return max(super().lead, self._decision.next_turn.span, self._span, *spans)

    @property
    def _span(self) -> int:
        """The number of rounds in the current turn."""
        return 1 if self.turn is None else self.turn.span

    @property
    def _next_number(self) -> int:
        """The round whose messages this peer mixes next; in a turn, that is its last round."""
        return max(super()._next_number, self._exchange_round)

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: Note) -> None:
        """Keep a neighbour's newest conditions. The base class handles all other notes."""
        if not isinstance(note, Conditions):
            super().on_note(peer, note)
            return
        is_first = peer not in self._conditions_of
        self._conditions_of[peer] = note
        if is_first:  # the neighbour may not have been listening when the conditions were sent
            self._send_conditions([peer])

    def on_linked(self, peer: str) -> None:
        """Repeat the conditions over a new link. They must come before the announcement, or the
        neighbour would conclude that this peer has no plan (`_await_conditions`).
        """
        self._send_conditions([peer])
        super().on_linked(peer)

    def on_lost(self, peer: str) -> None:
        """Forget a neighbour that is gone, with its conditions and its measured speed."""
        super().on_lost(peer)
        self._conditions_of.pop(peer, None)
        self._rates.forget(peer)

    def on_restarted(self, peer: str) -> None:
        """Forget the messages and conditions of a neighbour whose learner has restarted."""
        super().on_restarted(peer)
        self._conditions_of.pop(peer, None)

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return what a neighbour requests: a probe, by which it measures the line, or else a
        message or model. Raises FetchFailed.
        """
        if want.stream.startswith(PROBE):
            return self._rates.provide(want.stream)
        return await super().provide(peer, want)

    # The steps of a round.

    async def before_training(self, number: int) -> bool:
        """Begin the turn whose first round is `number`. Returns whether the participating peers
        have changed since the last round.
        """
        # Step 1: decide whether this turn is planned, and open the links that it needs.
        has_plan = self._has_plan()
        self._is_with_all = has_joint_model(self._job, len(self._local.overlay.graph.learners()))
        # A tiny message is never compressed, but a round still waits for its sender's slow line.
        size = self._workload.whole_bytes
        is_planned = has_plan and (size >= MIN_MESSAGE_BYTES or self._job.plan.is_fixed)
        await self._link_with_all(is_planned and self._is_with_all)
        # All links share this peer's line, so each transfer needs only its part of MIN_RATE.
        shared_rate = MIN_RATE / max(1, len(self._local.overlay.links))
        waits_for_all = has_plan and self._all_have_plans()
        self._gathering.waits_for_all = WaitsForAll(shared_rate) if waits_for_all else None
        # Step 2: without a plan, run a normal round. `Turn()` is one round without overlap; any
        # other turn was agreed in the last exchange, and is still taken.
        turn = self._decision.next_turn
        if not is_planned and turn == Turn():
            self.turn = None
            self._decision = Decision()
            self._base = None
            self._exchange_round = number
            return await super().before_training(number)

        # Step 3: begin the turn, but do not let it reach beyond the run's last round. Measure the
        # lines, and send the conditions now if the base is known, so that they travel during
        # training.
        self.turn = replace(turn, span=max(1, min(turn.span, self._last_round - number + 1)))
        self._exchange_round = number + self.turn.span - 1
        if not self._job.plan.is_fixed and self._all_have_plans():
            await self._rates.probe(self._partners())
        if self._base is not None:
            self._publish_conditions(self._base)
        return await super().before_training(self._exchange_round)

    async def encode(self, done: LocalDone) -> Buffer:
        """Agree with the partners on the form of the messages, and return this peer's message in
        that form. Called after a turn's steps. Raises LearnerFailed, LearnerDied.
        """
        assert self.turn is not None
        began = trio.current_time()
        self._follows_plan = done.follows_plan
        # Step 1: record the training time per round. A script that has ended takes no time any
        # more.
        if done.steps:
            self._steps_s.append((done.step_s * done.steps or done.seconds) / self.turn.span)
        elif done.ended:
            self._steps_s.clear()
        # Step 2: send this peer's conditions if that has not happened yet, wait for the partners'
        # conditions, and decide.
        if self._base is None:  # `before_training` could not send them without the base
            self._copy_names = done.copy_names
            self._publish_conditions(done.base)
        decision = self._decide(await self._await_conditions())
        self._conditions_wait_s = trio.current_time() - began

        # Step 3: let the learner encode the message. `encoded.base` names the model to which the
        # changes refer, and is '' for a whole message. The form must say what was really encoded.
        is_last = self._exchange_round == self._last_round
        command = Encode(self._exchange_round, decision.bits, is_last, copy_in(decision.form))
        encoded, message = await self._learner.call(command, Encoded)
        if decision.is_joint:
            decision = replace(decision, form=encoded.base or WHOLE)
        elif not encoded.base:
            decision = replace(decision, form=GOSSIP)
        self._decision = decision
        self._encode_s = encoded.seconds
        self._base = None  # the mixing will change the joint model
        return message

    async def average(self, trained: Trained, mix: Mixer) -> Averaged:
        """Exchange and mix the messages as in a normal round, and measure the times that the next
        plan needs.
        """
        if self.turn is None:
            return await super().average(trained, mix)

        async def mix_in_form(gathered: Gathered, *, counts: bool) -> Averaged:
            """Record the speeds of the transfers, and call `mix` with the messages' forms added."""
            now = trio.current_time()
            for peer, message in gathered.received.items():
                if (transfer := self._inbox.transfer(peer)) is not None:
                    self._rates.add(peer, len(message.vectors), transfer.duration_s(now))
            gathered = replace(
                gathered,
                waited_s=gathered.waited_s + self._conditions_wait_s,
                plan=self._plan_for_metrics(),
            )
            return await mix(self._with_forms(gathered), counts=counts)

        averaged = await super().average(trained, mix_in_form)
        # Whole and compressed messages take different times to encode and mix. The plan compares
        # the two, so they are measured separately.
        work_s = self._encode_s + averaged.mixed.seconds
        if self._form in (GOSSIP, WHOLE):
            self._whole_work.add(work_s)
            self._work.on_unused()
        else:
            self._work.add(work_s)
            self._whole_work.on_unused()
        self._base = averaged.mixed.base
        self._copy_names = averaged.mixed.copy_names
        return averaged

    def on_model_replaced(self) -> None:
        """Discard the earlier messages and the plan, because this peer's model was replaced."""
        super().on_model_replaced()
        self._begin_anew()

    def on_rounds_skipped(self, rounds: int) -> None:
        """Discard the earlier messages and the plan, because this peer has jumped ahead."""
        super().on_rounds_skipped(rounds)
        self._begin_anew()

    # The group.

    def _begin_anew(self) -> None:
        """Forget the last decision and the base, because this peer's model or round has jumped."""
        self._decision = Decision()
        self._base = None
        self._exchange_round = 0

    @property
    def _last_round(self) -> int:
        """The run's last round: that of the job, unless the peers agree to end early."""
        return self._local.progress.ending.last_round or self._job.training.rounds

    async def _link_with_all(self, is_wanted: bool) -> None:
        """Ask the overlay for links to all members if `is_wanted` is true, and otherwise withdraw
        that request.

        Without these links, the first exchange would leave the members with different joint models.
        """
        local = self._local
        overlay = local.overlay
        others = set(overlay.graph.learners()) - {overlay.my_id}
        # No request is needed if the topology links this peer with all members anyway.
        is_wanted = is_wanted and not others <= overlay.graph.topology.links(overlay.my_id)
        if overlay.graph.choice.links_all == is_wanted:
            return
        overlay.set_topology(replace(overlay.graph.choice, links_all=is_wanted))
        # Wait until each member has reported its state, which shows that its link is up.
        with trio.move_on_after(LINKS_S):
            while is_wanted and not all(map(local.view.state, others)):
                await local.changed()

    def _partners(self) -> list[str]:
        """List the linked members that train with this peer, unless their lines are too slow."""
        local = self._local
        linked = set(local.overlay.links)
        if not self._is_with_all:
            linked &= local.overlay.graph.mixing(local.overlay.my_id, 0).keys()
        partners = local.view.partners(local.train_state(), linked, lead=self.lead)
        return [peer for peer in partners if not self._gathering.is_slow(peer)]

    def _all_have_plans(self) -> bool:
        """Whether all partners run a release that knows plans."""
        overlay = self._local.overlay
        return all(overlay.version_of(peer) >= PLANS_SINCE for peer in self._partners())

    def _publish_conditions(self, base: str) -> None:
        """Build this peer's conditions for the current exchange, and send them to all
        neighbours.
        """
        assert self.turn is not None
        me = self._local.overlay.my_id
        partners = self._partners()
        copies = {me if peer == OWN_COPY else peer: name for peer, name in self._copy_names.items()}
        self._own_conditions = Conditions(
            self._run,
            self._exchange_round,
            self.turn.span,
            self.turn.overlap,
            base,
            group_digest([me, *partners]),
            median_low(self._steps_s or [0.0]),
            self._work.seconds,
            {short(peer): rate for peer, rate in self._rates.of(partners).items()},
            self._follows_plan,
            {short(peer): name for peer, name in copies.items()},
            self._decision.wants_copies,
            self._whole_work.seconds,
        )
        self._send_conditions(self._local.overlay.links)

    def _send_conditions(self, peers: Collection[str]) -> None:
        """Send the conditions to those of `peers` that may train with this peer."""
        local = self._local
        if self._own_conditions is None:
            return
        learners = {*local.overlay.graph.learners(), *self._partners()}  # the graph may lag
        for peer in peers:
            may_train = peer in learners and not local.ignores(peer)
            if may_train and local.overlay.version_of(peer) >= PLANS_SINCE:
                local.send(peer, self._own_conditions)

    async def _await_conditions(self) -> dict[str, Conditions] | None:
        """Wait for the partners' conditions for this exchange, and return them by partner. Returns
        None if a partner works without a plan. Partners that are at another exchange are left out.
        """
        local = self._local
        began = trio.current_time()
        try:
            while True:
                partners = self._partners()
                # A partner with a plan sends conditions before it announces a message. So a partner
                # that has announced without any conditions has no plan.
                is_unplanned = any(
                    peer not in self._conditions_of and local.view.has_announced(peer)
                    for peer in partners
                )
                if is_unplanned or not self._all_have_plans():
                    return None
                # Wait for the partners whose newest conditions are for an earlier exchange, as long
                # as they are still training.
                awaited = [
                    peer
                    for peer in partners
                    if self._exchange_of(peer) < self._exchange_round
                    and self._gathering.may_announce(peer, self._exchange_round, began)
                ]
                if not awaited:
                    in_step = [
                        peer for peer in partners if self._exchange_of(peer) == self._exchange_round
                    ]
                    return {peer: self._conditions_of[peer] for peer in in_step}
                local.progress.waits.wait_for(awaited, trio.current_time())
                with trio.move_on_after(CHECK_S):
                    await local.changed()
        finally:
            local.progress.waits.wait_for((), trio.current_time())

    def _exchange_of(self, peer: str) -> int:
        """Return the number of the exchange in a neighbour's newest conditions; 0 if it has sent no
        conditions.
        """
        return self._conditions_of[peer].round if peer in self._conditions_of else 0

    def _decide(self, conditions: dict[str, Conditions] | None) -> Decision:
        """Decide on this exchange and the next turn, from the partners' conditions and
        this peer's.
        """
        assert self._own_conditions is not None
        me = self._local.overlay.my_id
        rounds_left = max(0, self._last_round - self._exchange_round)
        self._members = tuple(conditions or ())
        is_any_ahead = any(
            self._exchange_of(peer) > self._exchange_round for peer in self._partners()
        )
        self._is_behind = is_any_ahead and self._is_with_all
        # No common plan is possible: send an uncompressed message, and take the shortest turn.
        if conditions is None or self._is_behind:
            turn = next_turn(
                self._job, Plan(), overlap=self._own_conditions.overlap, rounds_left=rounds_left
            )
            return Decision(next_turn=turn)
        conditions = {me: self._own_conditions, **conditions}
        if not self._is_with_all:
            return decide_among_neighbours(
                self._job, self._workload, conditions, me=me, rounds_left=rounds_left
            )
        return decide(
            self._job,
            self._workload,
            conditions,
            me=me,
            rounds_left=rounds_left,
            last=self._decision,
        )

    def _with_forms(self, gathered: Gathered) -> Gathered:
        """Add to `gathered` what the learner has to know about the messages' forms."""
        # With a joint model, all members must add the messages in the same order (that of their
        # ids) to get the same bits. `own_place` is this peer's position in that order.
        if self._decision.is_joint:
            me = self._local.overlay.my_id
            return replace(gathered, own_place=sum(peer < me for peer in gathered.received))
        # Otherwise, name for each message the copy to which its changes refer; '' if it is whole.
        notes = [
            self._local.view.announced(peer, self._exchange_round) for peer in gathered.received
        ]
        bases = tuple(copy_in(note.form) if note else "" for note in notes)
        keeps_copies = self._decision.keeps_copies or any(bases)
        return replace(gathered, bases=bases if keeps_copies else None)

    def _plan_for_metrics(self) -> ExchangePlan | None:
        """Describe this exchange's plan for the metrics; None if it is the same as
        without a plan.
        """
        assert self.turn is not None
        decision = self._decision
        if decision.form == GOSSIP and self.turn == Turn():
            return None
        return {
            "bits": decision.bits,
            "rounds": self.turn.span,
            "overlap": self.turn.overlap,
            "slowest": decision.slowest or None,
        }

    # What differs from a round without a plan.

    @property
    def _form(self) -> str:
        """The form of this peer's message, which its announcement tells the partners."""
        return self._decision.form

    def _check_offer(self, stream: str, offer: Offer) -> None:
        """Raise Unfit if an offered message cannot be used. Compressed changes can have any size up
        to a limit, and only the announcement tells a message's form.
        """
        whole_bytes = self._workload.whole_bytes
        if offer.size_bytes > whole_bytes + MAX_EXTRA_BYTES:
            raise Unfit(SIZE, f"{offer.size_bytes} bytes offered instead of {whole_bytes}")
        # As long as no conditions were sent or received, no message can be compressed, so the size
        # must be exact. Later, any size up to the limit passes.
        must_be_whole = self._own_conditions is None and not self._conditions_of
        size = whole_bytes if must_be_whole else offer.size_bytes
        check_fit(offer, self._configured.layout, size)

    def _must_ignore(self, peer: str, number: int) -> bool:
        """Whether a partner's message for exchange `number` must be ignored, because the partner is
        at a later exchange, or the message's form or size does not fit.
        """
        note = self._local.view.announced(peer, number)
        # A partner that heads for a later exchange will never announce this one.
        if note is None:
            return self.turn is not None and self._exchange_of(peer) > number
        if note.form not in self._fitting_forms(peer):
            return True
        # `_check_offer` could not check the size of a whole message, so do that here.
        message = self._inbox.got(peer, number)
        if message is None or note.form not in (GOSSIP, WHOLE):
            return False
        return len(message.vectors) != self._workload.whole_bytes

    def _fitting_forms(self, peer: str) -> Collection[str]:
        """Return the forms in which this peer can mix a partner's message. Whole messages can
        always be mixed with each other, even if their senders disagree on whether the mean is a
        joint model.
        """
        # This peer's message is whole, so it can be mixed only with whole messages.
        if self._form == WHOLE:
            return GOSSIP, WHOLE
        # Changes to a joint model fit only changes to the same joint model.
        if self._decision.is_joint:
            return (self._form,)
        # Without a joint model, whole messages fit, and so do changes to this peer's copy of the
        # partner's model.
        kept_copy = ""
        if self.turn is not None and self._own_conditions is not None:
            kept_copy = copy_name(self._own_conditions, peer)
        return (GOSSIP, WHOLE, OF_COPY + kept_copy) if kept_copy else (GOSSIP, WHOLE)

    def _find_partners(self, number: int) -> tuple[Row, tuple[str, ...], tuple[str, ...]]:
        """Return the row of the mixing matrix, the senders and the receivers, as the base class
        does. With a joint model, the graph does not count: the partners are the linked members that
        took part in the decision, and those on slow lines. A peer that is behind has no partners.
        """
        row, partners, receivers = super()._find_partners(number)
        if self.turn is None:
            return row, partners, receivers
        if self._is_behind:
            partners = ()
        elif self._decision.is_joint:
            slow = filter(self._gathering.is_slow, partners)
            partners = tuple(sorted({*self._members, *slow} & self._local.overlay.links.keys()))
            row = dict.fromkeys(partners)
        return row, partners, partners

    def _expected_senders(self, number: int) -> Collection[str]:
        """Return the peers whose messages are requested in advance: with a joint model, the members
        of the last decision, and otherwise the neighbours in the graph.
        """
        return self._members if self._decision.is_joint else super()._expected_senders(number)

    def _ask_early(self, number: int, partners: Sequence[str]) -> None:
        """Request the next round's messages early, but only if the next turn has one round. A link
        serves two requests of a stream at a time only for successive rounds.
        """
        if self._decision.next_turn.span == 1:
            super()._ask_early(number, partners)

    def _weigh(self, trained: Trained, gathered: Gathered) -> Gathered:
        """Set the mixing weights. If the mean becomes the joint model, all members must compute the
        same weights. Members that took no steps then get the weight 0.
        """
        if self.turn is None:
            return super()._weigh(trained, gathered)
        if not self._decision.is_joint:
            return super()._weigh(trained, self._with_forms(gathered))
        self._lags.forget_messages()
        local = self._local
        me = local.overlay.my_id
        notes = {peer: local.view.announced(peer, trained.round) for peer in gathered.received}
        # `lag` is not 0 if the sender has added no training steps to its message.
        active = [peer for peer, note in notes.items() if note is None or not note.lag]
        if not trained.is_idle:
            active.append(me)
        # Each active member counts by its number of records, or all count equally. If no member is
        # active, all members count. Then scale the weights so that their sum is 1.
        raw_weights = dict.fromkeys([me, *notes], 0.0)
        for peer in active or list(raw_weights):
            raw_weights[peer] = local.sizes.of(peer) if weighs_records(self._job) else 1.0
        total = math.fsum(raw_weights.values())
        weights = {peer: raw_weight / total for peer, raw_weight in raw_weights.items()}
        own_weight = weights.pop(me)
        return replace(gathered, weights=weights, own_weight=own_weight)

    def _newest(self, peer: str) -> Blob | None:
        """Return this peer's last message for a background exchange; None if it is compressed."""
        return super()._newest(peer) if self._form in (GOSSIP, WHOLE) else None
