"""Measures what a plan needs, and exchanges that with the partners of a sync job.

Theory of operation. Members with a joint model are all linked. Before each exchange, each tells the
others its `Conditions`: its measured times, and the digest of its joint model. From these notes all
find the same form of the messages, and the same next turn (`learner.job.group_plan`). The messages
then travel as in any sync round. A turn may span several rounds; its exchange has the number of the
last of these rounds. For example, a turn with span 4 that begins with round 9 ends with exchange
12. In a large network, or one with a named topology, the same happens among neighbours.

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

from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import replace
from statistics import median_low

import trio

from daemon.job.exchange.gathering import CHECK_S, Gathering
from daemon.job.exchange.interface import Setup
from daemon.job.exchange.line_rates import KEPT, LineRates
from daemon.job.exchange.work_time import WorkTime
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.messages import Conditions
from daemon.job.state.neighbours import tolerated_lead
from daemon.job.state.waiting import MIN_RATE, WaitsForAll
from gossipd.api.metrics import ExchangePlan
from learner.job.forms import ChangesOfCopy, ChangesOfJoint, Compressed, Form, Whole, WholeForJoint
from learner.job.group_plan import Decision, MemberState, decide, group_digest
from learner.job.planning import MIN_MESSAGE_BYTES, Owner
from learner.job.plans import (
    UNPLANNED,
    Turn,
    has_joint_model,
    max_span,
    may_have_plan,
    topology_for,
    workload_of,
)
from learner.job.sections.plan import DAMPING_SINCE, PLANS_SINCE
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    Encode,
    Encoded,
    KernelsLoaded,
    LoadKernels,
    LocalDone,
    Mixed,
    ScriptTold,
    TellScript,
)
from overlay.identity.ids import short

# How long a round waits for the further links that a plan needs.
LINKS_S = 5.0
# Two texts of `Announce.form`.
WHOLE = "whole"
OF_COPY = "copy "


def text_of(form: Form) -> str:
    """Write a form for `Announce.form`."""
    match form:
        case ChangesOfJoint(digest):
            return digest
        case ChangesOfCopy(name):
            return OF_COPY + name
    return WHOLE if form == WholeForJoint() else ""


def form_in(text: str) -> Form:
    """The inverse of `text_of`."""
    if text.startswith(OF_COPY):
        return ChangesOfCopy(text.removeprefix(OF_COPY))
    if text == WHOLE:
        return WholeForJoint()
    return ChangesOfJoint(text) if text else Whole()


class Planner:
    """The plan of one run. A turn calls `begin`, `encode` and `on_mixed`.

    Without a plan, `turn` and `decision` keep their defaults, and nothing is sent.
    """

    def __init__(self, setup: Setup, gathering: Gathering) -> None:
        configured = setup.configured
        size = configured.message_bytes
        self._setup = setup
        self._local = setup.local
        self._job = setup.job
        self._gathering = gathering
        self._may_have_plan = may_have_plan(setup.job)
        self._workload = workload_of(setup.job, configured.fragment_values, size)
        self.rates = LineRates(setup.local.overlay, run=setup.run, message_bytes=size)
        self.turn = UNPLANNED
        self.exchange_round = 0  # the last round of a planned turn, or 0
        # The first turn covers the rounds whose steps a checkpoint has not mixed yet.
        self.decision = Decision(next_turn=Turn(configured.resumed_span))
        self.waited_s = 0.0  # for the partners' conditions, in this turn
        self._is_with_all = True  # false if only neighbours in the graph exchange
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
        self._has_kernels: bool | None = None  # None until they are first needed

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart. That is more than 1 if the graph changes from
        round to round, and if round numbers jump by a span."""
        spans = [min(note.span, max_span(self._job)) for note in self._conditions_of.values()]
        of_graph = tolerated_lead(self._local.overlay.graph.topology.period)
        return max(of_graph, self.decision.next_turn.span, self.turn.span, *spans)

    @property
    def may_compress(self) -> bool:
        """Whether a message may be compressed, which it is only after conditions have travelled."""
        return bool(self._own_conditions or self._conditions_of)

    def is_ahead(self, peer: str) -> bool:
        """Whether a partner heads for a later exchange, so that it will not announce this one."""
        return self.turn.is_planned and self._exchange_of(peer) > self.exchange_round

    def metrics(self) -> ExchangePlan | None:
        """Describe this exchange's plan for the metrics; None if it is the same as
        without a plan.
        """
        decision = self.decision
        if decision.form == Whole() and self.turn in (Turn(), UNPLANNED):
            return None
        return {
            "bits": decision.bits,
            "rounds": self.turn.span,
            "overlap": self.turn.overlap,
            "slowest": decision.slowest or None,
        }

    def on_conditions(self, peer: str, note: Conditions) -> None:
        """Keep a neighbour's newest conditions."""
        if peer not in self._conditions_of:  # it may not have been listening before
            self.send_conditions([peer])
        if self._may_have_plan:
            self._conditions_of[peer] = note

    def forget(self, peer: str) -> None:
        """Forget the conditions of a neighbour that is gone or has restarted."""
        self._conditions_of.pop(peer, None)

    def begin_anew(self) -> None:
        """Forget the last decision and the base, because this peer's model or round has jumped."""
        self.decision = Decision()
        self._base = None
        self.exchange_round = 0

    # The steps of a turn.

    async def begin(self, number: int) -> None:
        """Begin the turn whose first round is `number`."""
        if not self._may_have_plan:
            return
        # Step 1: decide whether this turn is planned, and open the links that it needs.
        has_plan = self._setup.has_plan()
        self._is_with_all = has_joint_model(self._job, len(self._local.overlay.graph.learners()))
        # A tiny message is never compressed, but a round still waits for its sender's slow line.
        size = self._workload.whole_bytes
        is_planned = has_plan and (size >= MIN_MESSAGE_BYTES or self._job.plan.is_fixed)
        await self._link_with_all(
            (is_planned or self._setup.mixes_with_all()) and self._is_with_all
        )
        self._choose_graph()
        # All links share this peer's line, so each transfer needs only its part of MIN_RATE.
        shared_rate = MIN_RATE / max(1, len(self._local.overlay.links))
        waits_for_all = has_plan and self._all_speak(PLANS_SINCE)
        self._gathering.waits_for_all = WaitsForAll(shared_rate) if waits_for_all else None
        # Step 2: without a plan, run a normal round. `Turn()` is one round without overlap; any
        # other turn was agreed in the last exchange, and is still taken.
        turn = self.decision.next_turn
        if not is_planned and turn == Turn():
            self.turn = UNPLANNED
            self.waited_s = 0.0
            self.begin_anew()
            return

        # Step 3: begin the turn, but do not let it reach beyond the run's last round. Measure the
        # lines, and send the conditions now if the base is known, so that they travel during
        # training.
        self.turn = replace(turn, span=max(1, min(turn.span, self._last_round - number + 1)))
        self.exchange_round = number + self.turn.span - 1
        if not self._job.plan.is_fixed and self._all_speak(DAMPING_SINCE):
            await self.rates.probe(self._partners())
        if self._base is not None:
            self._publish_conditions(self._base)

    async def encode(self, done: LocalDone, message: Buffer) -> Buffer:
        """After a turn's steps, agree with the partners on the form of the messages, and return
        this peer's message in that form. Raises LearnerFailed, LearnerDied.
        """
        if not self.turn.is_planned:
            return message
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
        if self._base is None:  # `begin` could not send them without the base
            self._copy_names = done.copy_names
            self._publish_conditions(done.base)
        decision = self._decide(await self._await_conditions())
        self.waited_s = trio.current_time() - began

        # Step 3: let the learner encode the message. The form must say what was really encoded.
        if decision.needs_kernels(is_with_all=self._is_with_all) and not await self._load_kernels():
            decision = decision.as_plain_gossip()
        is_last = self.exchange_round == self._last_round
        me = self._local.overlay.my_id
        command = Encode(self.exchange_round, decision.form, decision.bits, is_last, me)
        encoded, message = await self._setup.learner.call(command, Encoded)
        self.decision = replace(decision, form=encoded.form)
        self._encode_s = encoded.seconds
        self._base = None  # the mixing will change the joint model
        return message

    async def _load_kernels(self) -> bool:
        """Return whether the learner can compress. If not, the next conditions say so."""
        if self._has_kernels is None:
            try:
                await self._setup.learner.call(LoadKernels(), KernelsLoaded)
            except LearnerFailed as error:
                self._has_kernels = False
                await self._setup.learner.call(TellScript("say", str(error)), ScriptTold)
            else:
                self._has_kernels = True
        return self._has_kernels

    def on_mixed(self, mixed: Mixed) -> None:
        """Keep what the next conditions say about this exchange."""
        if not self.turn.is_planned:
            return
        work_s = self._encode_s + mixed.seconds
        if isinstance(self.decision.form, Compressed):
            self._work.add(work_s)
            self._whole_work.on_unused()
        else:
            self._whole_work.add(work_s)
            self._work.on_unused()
        self._base = mixed.base
        self._copy_names = mixed.copy_names

    # The group.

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
        is_jobs_graph = overlay.graph.choice.name == self._job.gossip.topology
        if is_jobs_graph and others <= overlay.graph.topology.links(overlay.my_id):
            is_wanted = False
        if overlay.graph.choice.links_all == is_wanted:
            return
        overlay.set_topology(replace(overlay.graph.choice, links_all=is_wanted))
        # Wait until each member has reported its state, which shows that its link is up.
        with trio.move_on_after(LINKS_S):
            while is_wanted and not all(map(local.view.state, others)):
                await local.changed()

    def _choose_graph(self) -> None:
        """Mix all with all while the network is small, unless a member's release would not."""
        if not self._setup.mixes_with_all():
            return
        overlay = self._local.overlay
        learners = overlay.graph.learners()
        name = self._job.gossip.topology
        if all(
            overlay.version_of(peer) >= DAMPING_SINCE for peer in overlay.links.keys() & learners
        ):
            name = topology_for(self._job, len(learners))
        if overlay.graph.choice.name != name:
            overlay.set_topology(replace(overlay.graph.choice, name=name))

    def _partners(self) -> list[str]:
        """List the linked members that train with this peer, unless their lines are too slow."""
        local = self._local
        linked = set(local.overlay.links)
        if not self._is_with_all:
            linked &= local.overlay.graph.mixing(local.overlay.my_id, 0).keys()
        partners = local.view.partners(local.train_state(), linked, lead=self.lead)
        return [peer for peer in partners if not self._gathering.is_slow(peer)]

    def _all_speak(self, version: int) -> bool:
        """Whether all partners have this version of the protocol."""
        overlay = self._local.overlay
        return all(overlay.version_of(peer) >= version for peer in self._partners())

    def _publish_conditions(self, base: str) -> None:
        """Build this peer's conditions for the current exchange, and send them to all
        neighbours.
        """
        me = self._local.overlay.my_id
        partners = self._partners()
        self._own_conditions = Conditions(
            self._setup.run,
            self.exchange_round,
            self.turn.span,
            self.turn.overlap,
            base,
            group_digest([me, *partners]),
            median_low(self._steps_s or [0.0]),
            self._work.seconds,
            {short(peer): rate for peer, rate in self.rates.of(partners).items()},
            self._follows_plan,
            {short(peer): name for peer, name in self._copy_names.items()},
            self.decision.wants_copies,
            self._whole_work.seconds,
            lacks_kernels=self._has_kernels is False,
        )
        self.send_conditions(self._local.overlay.links)

    def send_conditions(self, peers: Collection[str]) -> None:
        """Send the conditions to those of `peers` that may train with this peer."""
        local = self._local
        if self._own_conditions is None:
            return
        learners = {*local.overlay.graph.learners(), *self._partners()}  # the graph may lag
        for peer in peers:
            may_train = peer in learners and not local.ignores(peer)
            if may_train and local.overlay.version_of(peer) >= DAMPING_SINCE:
                local.send(peer, self._own_conditions)

    async def _await_conditions(self) -> list[str]:
        """Wait for the partners' conditions, and return the partners to plan with. If one of them
        works without a plan, this peer plans as if it were alone."""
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
                if is_unplanned or not self._all_speak(DAMPING_SINCE):
                    # A partner that is ahead still counts, if this peer has to catch up with it.
                    return [peer for peer in partners if self.is_ahead(peer)]
                # Wait for the partners whose newest conditions are for an earlier exchange, as long
                # as they are still training.
                awaited = [
                    peer
                    for peer in partners
                    if self._exchange_of(peer) < self.exchange_round
                    and self._gathering.may_announce(peer, self.exchange_round, began)
                ]
                if not awaited:
                    return partners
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

    def _decide(self, partners: Collection[str]) -> Decision:
        """Decide on this exchange and the next turn, from the conditions of these partners."""
        assert self._own_conditions is not None
        me = self._local.overlay.my_id
        notes = {peer: self._conditions_of[peer] for peer in partners if self._exchange_of(peer)}
        notes = {me: self._own_conditions} | notes
        self._local.progress.time_use.without_kernels = sorted(
            member for member, note in notes.items() if note.lacks_kernels
        )
        members = [me, *self._local.overlay.links]
        return decide(
            self._job,
            self._workload,
            {member: _state_in(note, members) for member, note in notes.items()},
            me=me,
            is_with_all=self._is_with_all,
            rounds_left=max(0, self._last_round - self.exchange_round),
            last=self.decision,
        )


def _state_in(note: Conditions, members: Collection[str]) -> MemberState:
    """Read a note, which names the `members` only by the beginnings of their ids."""
    return MemberState(
        note.round,
        note.overlap,
        note.base,
        note.group,
        note.follows_plan,
        {member: note.copies[short(member)] for member in members if short(member) in note.copies},
        note.wants_copies,
        Owner(note.steps_s, note.work_s, whole_work_s=note.whole_work_s),
        {member: note.rates[short(member)] for member in members if short(member) in note.rates},
        note.lacks_kernels,
    )
