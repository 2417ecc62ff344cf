"""Runs the secure sum of each round, in place of the exchange of plain gossip.

After its steps, a peer *offers* its update: it sends the others a new public key. The `Agreement`
then decides, and its `Driver` holds the result: `mask` has the group, or `given_up` says why the
update is discarded. With a group, the learner masks the update and cuts it into shares. The members
exchange the shares (reduce-scatter), and then the slices (all-gather). So an undisturbed round
waits for three one-way trips through the network: key, share, slice.

Rules kept here:
- the update stays in the learner. Only shares, slices and the joint model are served;
- a sum that fails is discarded with its update, and the round is trained anew;
- without a group, a peer waits, with its update if it has one. It never continues training from a
  model that only it has;
- no command to the learner is cancelled, because that would kill the learner. So this module checks
  between the commands whether the agreement has given up (`driver.given_up`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

import trio

from daemon.job.exchange.inbox import MODEL, Gathered
from daemon.job.exchange.interface import Averaged, Exchange, Setup, Trained
from daemon.job.exchange.outbox import Outbox
from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.driver import Driver
from daemon.job.exchange.sums.events import Cause, MaskForGroup, Waiting
from daemon.job.exchange.sums.planner import SumPlanner
from daemon.job.exchange.sums.reporting import SumReporter
from daemon.job.exchange.sums.transfers import SHARE, SLICE, Incoming, Served, all_reduce
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import Note
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState
from daemon.storage.store import StoreFailed
from learner.job import damping
from learner.job.forms import MixingRow
from learner.job.plans import Turn
from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS
from learner.job.sizes import weighs_records
from learner.protocol import sums as commands
from learner.protocol.channel import Buffer
from learner.protocol.messages import Command, Reply
from learner.protocol.shared_memory import Payload
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want

R = TypeVar("R", bound=Reply)

# A wait is shown to the owner after this time, and the text is renewed at this interval. Shorter
# waits are normal.
SHOWN_S = 1.0
# This peer's state of training is sent at most once in this time. The agreement's own notes already
# carry each round; the state only shows it to owners and to joining peers.
STATE_S = 1.0
# If this peer finds a problem in successive sums, it waits twice as long after each. Otherwise all
# members would train in vain as fast as they can.
FIRST_DELAY_S = 0.5
MAX_DELAY_S = 60.0


class SumExchange(Exchange):
    """The `Exchange` of jobs with `privacy.secure_aggregation`.

    The training loop calls `take_up_model` whenever the learner gets a model from outside of a
    round. Each round calls `before_training`, trains, and calls `average`. `finish_run` comes last.
    """

    lockstep = True  # all members train the same round, and wait for each other
    is_all_or_nothing = True  # all members have the same model after each round
    # The only streams and notes that this exchange may send.
    allowed_messages = AllowedMessages((SHARE, SLICE, MODEL), (GroupTerms, SumState))
    lead = 0  # how many rounds a partner may be ahead: none, because it would have another model

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._local = setup.local
        self._job = setup.job
        self._driver = Driver(setup.local, run=setup.run, job=setup.job)
        self._planner = SumPlanner(setup)
        self._reporter = SumReporter(setup.local, setup.run)
        # What other members can fetch: the shares and the slice, and the joint model.
        self._served = Served()
        self._models = self._new_outbox()
        self._has_model = False  # true after the first `take_up_model`
        self._last_mask: MaskForGroup | None = None  # the last complete sum
        self._delay_s = 0.0  # the pause after the next sum in which this peer finds a problem
        self._next_state_at = 0.0  # the earliest time at which this peer's state is sent again
        self.epoch = 0  # a digest of the last group
        if not setup.configured.trained:
            # If an earlier run's updates repeated, `_close_approval` has stored its group as the
            # only one allowed. Sums of an untrained model reveal nothing about that run, so clear
            # the group. If the write fails, the limit stays, and the owner is asked.
            with suppress(StoreFailed):
                setup.local.approvals.keep_group(())
        setup.nursery.start_soon(self._driver.run)

    @property
    def turn(self) -> Turn:
        return self._planner.turn

    # The joint model.

    def peers_to_follow(self) -> tuple[str, ...]:
        """The members with a later joint model, which this peer must take before it trains."""
        return self._driver.agreement.donors if self._has_model else ()

    def on_not_given(self, peer: str) -> None:
        """Avoid one of the `peers_to_follow` for a while, because it did not give its model."""
        self._driver.handle(events.NotGiven(peer))

    async def take_up_model(self) -> None:
        """Tell the others which joint model the learner has."""
        self.on_model_replaced()
        self._driver.handle(events.Holds(await self._describe(self._local.progress.position.round)))
        self._has_model = True
        self._driver.has_rounds = self._local.progress.position.round < self._job.training.rounds
        self._driver.follow()

    def on_model_replaced(self) -> None:
        """Drop the copy of the model that is served to joining peers, because it is outdated."""
        self._models = self._new_outbox()

    def on_rounds_skipped(self, rounds: int) -> None:
        """No-op: a peer skips rounds only by taking another member's model."""

    # Messages and requests from members.

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return a share, a slice or the joint model to a member. Raises FetchFailed."""
        if want.stream.partition(" ")[0] in (SHARE, SLICE):
            return await self._served.find(peer, want)
        return await self._models.find(peer, want, completed=self._local.progress.position.round)

    def on_note(self, peer: str, note: Note) -> None:
        if isinstance(note, (GroupTerms, SumState)):
            self._driver.on_note(peer, note)

    def on_linked(self, peer: str) -> None:
        """Repeat the notes over a new link. Transfers resume by themselves."""
        self._driver.on_linked(peer)

    def on_lost(self, peer: str) -> None:
        """Forget a member that has left or was blocked, or whose learner has restarted."""
        self._driver.forget(peer)

    on_restarted = on_lost

    # The steps of a round.

    def why_wait(self) -> str:
        """Say why this peer has no group, if training would waste time and privacy budget;
        otherwise ''."""
        self._driver.follow()
        waiting = self._driver.agreement.waiting()
        return self._reporter.reason_of(waiting) if waiting.is_in_vain else ""

    async def before_training(self, number: int) -> bool:
        """Begin the turn whose first round is `number`. Always returns False: no algorithm of these
        jobs restarts when members change.
        """
        if (now := trio.current_time()) >= self._next_state_at:
            self._next_state_at = now + STATE_S
            self._local.send_state()
        self._driver.has_rounds = True
        self._driver.follow()
        self._planner.begin(number, self._driver.agreement.span)
        return False

    @asynccontextmanager
    async def gathering(self, trained: Trained) -> AsyncIterator[Gathered]:
        """Add this peer's update to a group's sum, or discard it."""
        driver = self._driver
        number = trained.round
        began = trio.current_time()
        # The learner makes a key for this update.
        offered, _ = await self._call(commands.OfferSum(number), commands.SumOffered)
        incoming = Incoming(
            self._local,
            self._setup.nursery,
            run=self._setup.run,
            number=number,
            key=offered.key,
            sizes={
                commands.slice_bytes(self._setup.configured.message_bytes, members)
                for members in range(MIN_MEMBERS, MAX_MEMBERS + 1)
            },
            on_event=driver.handle,
            wake=self._local.touch_round,
        )
        try:
            self._offer(trained, offered)
            # Request the shares and slices in advance, so that they leave as soon as they exist.
            incoming.ask(driver.agreement.proposed)
            with self._reporter.waiting():
                problem = await self._sum(trained, incoming, offered)
            if problem:
                driver.handle(events.Failed())  # makes the agreement give up
            if driver.given_up is None:
                yield self._described(trained, incoming, began=began)
                await self._complete(trained)
                return
        except BaseException:
            driver.has_rounds = False  # take no part until the learner has a model again
            driver.withdraw()
            raise
        finally:
            incoming.close()
            self._local.bytes_received += incoming.received_bytes
            self._served.end_sum()
        self._report_discarded(trained, problem, has_trained=offered.counts)
        yield Gathered(counts=False)
        if problem:
            await self._back_off(problem)

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        """No-op: the learner has had the sum before."""

    async def finish_run(self) -> bool:
        """Stop taking part, but wait until the slower members have completed the last sum. They
        need this peer's slice, and the daemon may end with the run.

        Always returns False, which means that no other peer's model was added meanwhile.
        """
        driver = self._driver
        last = self._last_mask
        driver.has_rounds = False
        driver.follow()
        while last is not None and driver.still_summing(last):
            with trio.move_on_after(SHOWN_S):
                await self._local.changed()
        return False

    # One sum.

    def _offer(self, trained: Trained, offered: commands.SumOffered) -> None:
        local = self._local
        weight = local.sizes.own if weighs_records(self._job) else 1
        ready = Ready(
            offered.key,
            float(weight),
            offered.exponents,
            offered.counts,
            round(trained.damping, 2),
            tensor_exponents=offered.tensor_exponents,
        )
        self._planner.on_steps(trained.local_s, is_idle=trained.is_idle)
        ready = self._planner.with_times(ready, offered.max_span)
        span = self._planner.turn.span
        joint = Joint(trained.round - span, local.progress.position.earlier, offered.digest)
        self._reporter.sums.repeats = offered.repeats
        self._driver.follow()
        self._driver.handle(events.Offered(joint, ready, repeats=bool(offered.repeats), span=span))

    async def _sum(self, trained: Trained, incoming: Incoming, offered: commands.SumOffered) -> str:
        """Agree on a group and run the sum, until the learner has the result or the agreement has
        given up. Returns the problem that this peer has found, or ''.
        """
        driver = self._driver
        number = trained.round

        def is_decided() -> bool:
            # If the guard has held back a harmful update, the learner offers zeros. If no group is
            # large enough without this peer's update, it trains the round again.
            must_train_again = offered.is_held_back and not driver.agreement.proposed
            return driver.mask is not None or must_train_again or trained.is_run_over()

        # If the wait ends without a decision of the agreement, take the offer back.
        await self._wait(is_decided)
        if driver.mask is None and driver.given_up is None:
            driver.withdraw()
            if offered.is_held_back:
                driver.follow()  # take part again, so that the others wait for the next update
        if (mask := driver.mask) is None or driver.given_up:
            return ""
        # Check the group against the owner's approval before anything is masked.
        if problem := self._close_approval(mask, repeats=bool(offered.repeats)):
            return problem
        message_bytes = self._setup.configured.message_bytes
        incoming.on_group(mask, commands.slice_bytes(message_bytes, len(mask.members)))
        masked_at = trio.current_time()

        # A `Term` describes one member's summand.
        group = tuple(
            commands.Term(peer, ready.key, ready.weight, ready.exponents, ready.tensor_exponents)
            for peer, ready in mask.members.items()
        )
        command = commands.Mask(number, self._setup.run, group)
        masked, shares = await self._call(command, commands.Masked)
        if masked.problem or driver.given_up:
            return masked.problem

        async def add(others: list[Payload]) -> Buffer:
            """Let the learner add the others' shares to its own share, and return the slice."""
            nonlocal problem
            added, own = await self._call(commands.AddShares(number), commands.SharesAdded, others)
            problem = added.problem
            return own

        async def wait(is_done: Callable[[], bool]) -> bool:
            """Return False, which ends `all_reduce`, if `add` has failed or the sum is given up."""
            return not problem and await self._wait(is_done, incoming.awaited)

        if await all_reduce(mask, shares, self._served, incoming, add=add, wait=wait) is None:
            return problem
        opening = commands.OpenSum(number)
        opened, _ = await self._call(opening, commands.SumOpened, incoming.take(SLICE))
        self._planner.on_sum(trio.current_time() - masked_at)
        return opened.problem

    def _close_approval(self, mask: MaskForGroup, *, repeats: bool) -> str:
        """Fix and store the approved members, and check the group against them. Returns why this
        peer may not mask, or ''.
        """
        approvals = self._local.approvals
        counting = [peer for peer, ready in mask.members.items() if ready.counts]
        try:
            # If the owner was never asked, each member that arrives counts as approved. `close`
            # ends that, and fixes the members that are there now.
            approved = approvals.close()
            if counting and not approved.admits(mask.members, counting, repeats=repeats):
                return "the approved members have changed meanwhile"
            # If updates repeat, store this group: a later sum in another group could reveal an
            # update.
            if counting:
                approvals.keep_group(mask.members if repeats else ())
        except StoreFailed as error:
            return f"the approved members cannot be stored: {error}"
        return ""

    def _described(self, trained: Trained, incoming: Incoming, *, began: float) -> Gathered:
        """Describe a complete sum. `began` is the time at which the local training ended."""
        driver = self._driver
        me = self._local.overlay.my_id
        mask = self._driver.mask
        assert mask is not None
        # The learner has the sum already, and the mixing adds it. `gathered` only describes the
        # round for the metrics. `idle_s` is the part of the wait in which this peer had no group.
        total = sum(ready.weight for ready in mask.members.values())
        weights = {peer: ready.weight / total for peer, ready in mask.members.items()}
        own_weight = weights.pop(me)
        others = tuple(weights)
        gathered = Gathered(
            row=MixingRow(own_weight, weights),
            partners=others,
            waited_s=trio.current_time() - began - self._reporter.idle_s,
            idle_s=self._reporter.idle_s,
            early_s=driver.times.early_s(began),
            summed=others,
            plan=self._planner.metrics(incoming.slowest()),
            damping=damping.agreed(ready.damping for ready in mask.members.values()),
        )
        self._local.progress.waits.add_wait(
            began + self._reporter.idle_s, driver.times.ready_times()
        )
        self._reporter.on_summed(mask, incoming.slow(trained.local_s))
        # Slower members may still need this peer's slice.
        self._served.keep_slice()
        return gathered

    async def _complete(self, trained: Trained) -> None:
        """After the mixing, tell the agreement the new joint model."""
        driver = self._driver
        mask = driver.mask
        assert mask is not None
        others = tuple(peer for peer in mask.members if peer != self._local.overlay.my_id)
        self.on_model_replaced()
        joint = await self._describe(trained.round)
        driver.handle(events.Summed(joint, self._planner.span_after(mask.members.values())))
        driver.follow()
        self._last_mask = mask
        self._delay_s = 0.0
        self.epoch = 1 + hash(others) % 2**48  # never 0, which is the value before the first sum

    def _report_discarded(self, trained: Trained, problem: str, *, has_trained: bool) -> None:
        """`has_trained` is false if the update has only zeros."""
        given_up = self._driver.given_up
        assert given_up is not None
        # An empty update that this peer has taken back itself is not worth a report.
        if has_trained or given_up.cause is not Cause.WITHDRAWN:
            self._reporter.on_discarded(trained.round, given_up, problem)

    async def _back_off(self, problem: str) -> None:
        """Wait, unless this is the first problem in a row. A pause or a later model ends that."""
        delay_s = self._delay_s
        self._delay_s = max(FIRST_DELAY_S, 2 * self._delay_s)
        with self._reporter.waiting(), trio.move_on_after(min(delay_s, MAX_DELAY_S)):
            while delay_s and not (self._local.pause or self.peers_to_follow()):
                reason = f"the last sums have failed: {problem}"
                self._reporter.show(Waiting(awaited={}, reason=reason))
                await self._local.changed()

    # Internals.

    async def _wait(
        self, is_done: Callable[[], bool], waiting: Callable[[], Waiting] | None = None
    ) -> bool:
        """Wait until `is_done()` is true, and show the owner for whom this peer waits. `waiting`
        says that; by default, the agreement does. Returns False if the update was given up.
        """
        driver = self._driver
        shown_at = trio.current_time() + SHOWN_S
        while driver.given_up is None and not is_done():
            if trio.current_time() >= shown_at:
                shown_at = trio.current_time() + SHOWN_S
                self._reporter.show((waiting or driver.agreement.waiting)())
            with trio.move_on_at(shown_at):
                await self._local.changed()
        self._reporter.show_nothing()
        return driver.given_up is None

    async def _call(
        self, command: Command, answer: type[R], payload: Sequence[Payload] = ()
    ) -> tuple[R, Buffer]:
        return await self._setup.learner.call(command, answer, payload)

    async def _describe(self, completed: int) -> Joint:
        """Ask the learner for the digest of its joint model, which has `completed` rounds."""
        described, _ = await self._call(commands.DescribeJoint(), commands.JointDescribed)
        return Joint(completed, self._local.progress.position.earlier, described.digest)

    def _new_outbox(self) -> Outbox:
        """Return an outbox for the joint model. It never gets a round's message."""
        configured = self._setup.configured
        take_model = self._setup.take_model
        return Outbox(
            layout=configured.layout,
            samples=configured.samples,
            take_model=take_model,
            rounds=lambda: 1,
        )
