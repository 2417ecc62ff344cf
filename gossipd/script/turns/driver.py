"""Drives the machine of `turn_state` with the learner's messages and the script's steps.

Start reading at `Turns.after_step`. All happens within the script's calls, except that a thread
awaits a fragment from a device. `_handle` gives an event to the machine, and `_perform` carries out
its effects.

Rules kept here:
- between exchanges, a step only updates counters and polls for messages;
- the first process broadcasts each message. So several processes read messages only at points that
  all of them reach together;
- a script that has lost its learner trains on, and tries to attach again after each turn;
- a script with differential privacy takes only the steps of its turns, because the daemon has
  counted only these in the privacy budget. So it has no overlap, and waits for a learner that it
  has lost.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import assert_never

from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.private_steps import PrivateTraining
from gossipd.script.metrics.best_model import BestModel, Candidates
from gossipd.script.metrics.evaluations import Evaluations
from gossipd.script.model.buckets import Downloads
from gossipd.script.processes.preemption import is_preempted
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Message, Refused, RunRefused
from gossipd.script.runs.end_warnings import EndWarnings
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment, Connection
from gossipd.script.transport.requests import (
    Best,
    Evaluate,
    Finish,
    Keep,
    Proceed,
    Received,
    Refuse,
    Say,
    Snapshot,
    Turn,
    Undo,
    read_request,
)
from gossipd.script.turns.handover import Handover
from gossipd.script.turns.held_model import HeldModel
from gossipd.script.turns.local_steps import LocalSteps
from gossipd.script.turns.position import Position, ScriptPeer
from gossipd.script.turns.turn_state import (
    Apply,
    Do,
    Effect,
    Event,
    Phase,
    Script,
    State,
    TurnDone,
    handle,
)

# The minimum time between two polls for messages. Each costs several microseconds.
POLL_S = 0.001


class Turns:
    """Answers the learner for one peer."""

    def __init__(
        self,
        peer: ScriptPeer,
        connection: Connection,
        *,
        handover: Handover,
        evaluations: Evaluations,
        candidates: Candidates,
        ranks: Ranks,
        optimizers: Optimizers | None,
        privately: PrivateTraining | None,
        end_warnings: EndWarnings,
        on_left: Callable[[], None],
    ) -> None:
        """`on_left` is called when the job is finished, or the script has left it for good."""
        self.local = LocalSteps(handover, optimizers, ranks)  # the turn's losses, times and guard
        # `steps.taken` counts the steps since the last offer, including those of an overlap.
        self.steps = self.local.steps
        self._state = State()
        self._peer: ScriptPeer = weakref.proxy(peer)  # which owns this object
        self._connection = connection
        self._handover = handover
        self._candidates = candidates
        self._ranks = ranks
        self._privately = privately  # None without differential privacy
        self._end_warnings = end_warnings
        self._on_left = on_left
        self.held = HeldModel(
            connection,
            self.local,
            handover=handover,
            evaluations=evaluations,
            candidates=candidates,
        )
        self._position = Position(self._peer, self.steps)
        self._is_ending = False  # true once the script has said that it trains no further
        self._polled_at = time.monotonic()

    # What the script does.

    def connect(self, attachment: Attachment) -> None:
        """Take a new connection to the learner, and block until its first turn or the job's end."""
        welcome = attachment.welcome
        self._candidates.on_attached(attachment)
        self._connection.attachment = attachment
        self._peer.part = welcome.part
        self._peer.parts = welcome.parts
        self._handover.on_attached(attachment)
        if welcome.needs_initial_weights:
            self._handover.write_first(attachment)
            self._connection.send("ready")
        self.local.forget_steps()
        self._handle(Script.ATTACHED)
        self._wait_for_learner()

    def after_step(self) -> None:
        """Answer the learner, and offer the weights at the end of a turn."""
        self._is_ending = False
        self.local.after_step()
        if self._state.must_wait(self.steps.taken):
            self._wait_for_learner()
        else:
            self._poll()
            self._poll_between_rounds()
        is_done = self.has_done_turn()
        if self._is_attached:
            self.local.ask_guard(later_rounds=self._later_rounds, is_done=is_done)
        if is_done and self._handover.guard.is_waiting:  # it needs further steps to decide
            self.steps.is_extended = True
        elif is_done:
            # No later turn could bring layers that were unfrozen in the last one.
            if self._later_rounds or not self._is_attached or not self._add_unfrozen_layers():
                self._offer()
            # If the extension has borrowed all steps of the next turn, that turn is done at once.
            # So is a leg without steps.
            while (self.steps.borrowed or self._state.is_leg) and self.has_done_turn():
                self._offer()
        self._update_round()
        self._handle(Script.STEPPED)

    def end_turn(self, samples: int) -> None:
        """Offer a turn that was trained in one call on `samples` records, and wait for the next."""
        self.steps.taken = self.steps.per_turn
        self._handle(Script.WAITS)  # no overlap, so `_offer` blocks until the next turn
        self._handover.after_turn()
        self._offer(samples=samples)

    def wait(self) -> None:
        """End the training, and answer the learner until the job is finished."""
        if self.end_training():
            # A further turn comes from a learner that has restarted. It does not know that this
            # script has ended, so tell it again.
            while self._wait_for_turn():
                self._offer(ends=True)

    def end_training(self, *, leaves: bool = False) -> bool:
        """Offer the last steps, and tell the learner that the script trains no further. Returns
        whether a daemon goes on mixing the model, so False if the job is finished. `leaves` is true
        if the script closes its connection next.
        """
        if not self._is_attached:
            return False
        self._is_ending = True
        # The steps of an overlap belong to the next turn, so the script waits for that turn to
        # offer them. A script of several processes drops them instead if it exits. The next turn
        # would load the mixed model by a collective operation, and some processes may be gone.
        is_overlapping = self._position.is_planned_turn and self._state.phase is Phase.EXCHANGING
        skips_last_turn = leaves and is_overlapping and self._ranks.count > 1
        if not skips_last_turn and not self._wait_for_turn():
            return False
        self.local.conclude()
        # If a scheduler such as Slurm has stopped the script, it will come back. The connection
        # then drops the message with `ends`, so print nothing either.
        if not is_preempted(waits=True):
            say(
                f"this script has ended in round {self._peer.round} of {self._peer.rounds}. Its"
                " model is mixed until the other scripts have ended as well"
            )
            self._handover.statistics.on_script_ended()
        self._handover.statistics.leave()  # the script may use its model in any mode now
        if skips_last_turn:
            self._connection.send("left", ends=True)
        else:
            self._offer(ends=True)
        return True

    def close(self) -> None:
        """Leave the learner, and do not attach again."""
        self._connection.attach = None
        self._handle(Script.LEAVES)

    # What the script asks.

    @contextmanager
    def showing_shared_model(self) -> Iterator[None]:
        """The learner may change that model until it sends its next request, so wait for that."""
        if self.held.is_shown:
            yield
            return
        while self._state.phase is Phase.EXCHANGING and self._state.held is None:
            self._receive(wait=True)
            self._wait_for_learner()
        if not self._is_attached:
            yield
            return
        if (message := self._state.held) is not None and message.model is not None:
            self.held.is_shared_joint = message.model.is_joint
        with self.local.times.paused(), self.held.showing_shared(self._attachment):
            yield

    def has_done_turn(self) -> bool:
        """Check whether the script is in a turn, and has taken all its steps. Without a learner
        (DETACHED), it still counts turns, to know when to attach again.
        """
        has_turn = self._state.phase in (Phase.TRAINING, Phase.DETACHED)
        return has_turn and self.steps.is_turn_complete()

    def ends_turn_next(self) -> bool:
        """Check whether `after_step` will end a turn, and not only one of its legs. A leg's steps
        are the overlap of the leg before it, so its `turn` arrives only in that call."""
        state = self._state
        if not state.is_leg:
            return self.has_done_turn()
        if state.phase is Phase.TRAINING:
            return self.has_done_turn() and not self.steps.in_later_legs
        is_last_leg = 0 < self.steps.in_later_legs <= state.overlap
        return is_last_leg and state.must_wait(self.steps.taken)

    @property
    def steps_done(self) -> int:
        return self._position.steps_done(
            self._state, will_attach=self._connection.attach is not None
        )

    @property
    def _later_rounds(self) -> int:
        """The number of rounds after the current turn."""
        return self._peer.rounds - self._state.round

    def warn_if_run_is_shorter(self, wanted_steps: int) -> None:
        """Warn at the beginning if the job ends before the script's `wanted_steps`."""
        if wanted_steps and not self._peer.finished:
            self._end_warnings.on_attached(
                wanted_steps,
                run_steps=self._peer.steps,
                steps_left=self._peer.steps - self.steps_done,
                is_by_clock=self.steps.is_by_clock,
            )

    # Events.

    def _offer(self, *, ends: bool = False, samples: int = 0) -> None:
        """Send `done`, and answer the learner until the script may take its next step. Without a
        learner, try to attach again instead.

        `ends` is true if the script trains no further. `samples` is its new number of training
        records, or 0 if that is unchanged.
        """
        if self._privately is not None:
            self._privately.check()  # raises Refused if a tensor has changed without noise
        if self._is_attached and not ends:
            with self._leaving_if_refused():
                self._handover.check_masks(self._attachment)
        has_unsent = self._has_unsent_change(ends=ends)
        self.held.on_offer()
        has_steps = False
        if self._is_attached:
            done = self.local.end_turn(self._attachment, ends=ends, has_unsent=has_unsent)
            self._connection.send("done", ends=ends, samples=samples, **done)
            has_steps = done["writes"]
        if self.steps.taken or has_steps:
            self._candidates.store.after_turn(is_last=ends)
        self._handle(TurnDone(has_steps, ends, self.steps.borrowed))
        self._wait_for_learner()

    def _has_unsent_change(self, *, ends: bool) -> bool:
        """Check whether the weights may have training of earlier legs, or of this one."""
        if ends and self._ranks.count > 1:
            return False  # `LocalSteps.conclude` says why
        if not self._state.is_leg:
            return self.held.has_unsent_legs
        # A fragment that is only the loaded model would look as if the script held it still.
        return ends or not self.held.is_just_replaced

    def _wait_for_turn(self) -> bool:
        """Take no step until the script has a turn. Returns False if none comes."""
        self._handle(Script.WAITS)
        self._wait_for_learner()
        return self._state.phase is Phase.TRAINING

    def _wait_for_learner(self) -> None:
        """Handle the learner's messages until the script may take its next step."""
        while self._state.must_wait(self.steps.taken):
            self._receive(wait=True)

    def _poll(self) -> None:
        """Report the progress. A script of one process also handles the messages that have
        arrived."""
        if (now := time.monotonic()) - self._polled_at <= POLL_S:
            return
        self._polled_at = now
        while self._ranks.count == 1 and self._is_attached and self._receive(wait=False):
            # The message may have paused the training. Then block until the pause ends.
            self._wait_for_learner()
        self._connection.send_progress(self.steps.taken)

    def _poll_between_rounds(self) -> None:
        """Within a turn of several rounds, read messages in all processes after each round's last
        step. So they need not finish a long turn to see a pause, or a stop by a scheduler.
        """
        steps = self.steps
        if not 0 < steps.taken < steps.per_turn or steps.taken % steps.per_round:
            return
        while self._state.phase is Phase.TRAINING and self._receive(wait=False, together=True):
            self._wait_for_learner()

    def _receive(self, *, wait: bool, together: bool = False) -> bool:
        """Handle the next message, and return whether there was one that could be handled.

        The machine holds back a mixed model that arrives during the overlap (`held`). That message
        is tried again before any other is read. With `wait` or `together`, all processes must call
        this, and all get the message.
        """
        with self.local.times.paused():
            if (event := self._state.held) is None:
                if (message := self._connection.receive(wait=wait, together=together)) is None:
                    return False
                event = read_request(message)
            self._handle(event)
        return self._state.held is None

    def _handle(self, event: Event) -> None:
        self._state, effects = handle(self._state, event, self.steps.taken)
        # A message's model is loaded by the effects below, unless the machine has held it back.
        if isinstance(event, Received) and event.model and self._state.held is None:
            self.held.is_shared_joint = event.model.is_joint
        for effect in effects:
            self._perform(effect)

    # Effects.

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Turn():
                self._begin_turn(effect)
            case Snapshot():
                self._write_snapshot(effect)
            case Proceed():
                self._handover.mistakes.forget_mixing()
                self._connection.send("loaded")
            case Apply():
                self.held.apply(self._attachment, effect, is_ending=self._is_ending)
            case Undo():
                self._handover.undo()
                self._connection.send("undone")
            case Evaluate(candidate):
                began = time.monotonic()
                answer = self._evaluate(candidate)
                self._connection.send("figures", **answer, seconds=time.monotonic() - began)
            case Keep(key, kept):
                self._candidates.keep(key, kept)
            case Best(key, round, metric, score, owners):
                self._candidates.take_best(
                    BestModel(round, metric, score, tuple(owners)),
                    key,
                    self._connection.take_vector(),
                    has_buffers=self._attachment.welcome.exchanges_buffers,
                )
            case Say(reason):
                say(reason)
            case Refuse(reason):
                raise Refused(reason)
            case Finish(reason):
                self._handover.finish(self._connection.attachment)
                self._finish(reason)
            case Do.CHECK_LAYERS:
                self._add_unfrozen_layers()
            case Do.DISCONNECT:
                if self._state.phase is Phase.DETACHED:  # the script may train on by itself
                    self.held.is_shared_joint = False
                self._connection.drop()
                self.local.drop_turn()
            case Do.ATTACH:
                self._attach_again()
            case Do.LEAVE:
                self._candidates.store.on_left()
                self._on_left()
                self._handover.leave()
            case _:
                assert_never(effect)

    def _write_snapshot(self, snapshot: Snapshot) -> None:
        handover = self._handover
        self.local.before_snapshot(snapshot)
        ends = self._state.phase is Phase.ENDED
        downloads = Downloads()
        has_gradient = handover.snapshot(
            self._attachment, self.steps.per_turn, downloads, ends=ends
        )
        self.held.has_unsent_legs = self._state.is_leg
        waits = self._state.phase is Phase.OFFERING
        steps_on = self._state.phase is Phase.EXCHANGING and self._state.overlap > 0
        # Several processes have to tell each other that they are done, which only this thread may.
        if downloads.is_pending and steps_on and self._ranks.count == 1:
            self._connection.send_after(
                downloads.finish, "written", gradient=has_gradient, waits=waits
            )
        else:
            handover.finish_snapshot(downloads)
            self._connection.send("written", gradient=has_gradient, waits=waits)

    def _evaluate(self, candidate: str) -> Message:
        if candidate:
            return self.held.evaluate_candidate(self._attachment, candidate)
        is_overlapping = self._state.phase is Phase.EXCHANGING and self.steps.taken > 0
        return self.held.evaluate(self._attachment, is_overlapping=is_overlapping)

    def _begin_turn(self, turn: Turn) -> None:
        """Leaves the job and raises Refused if the script is private and the job is not."""
        self._position.begin_turn(turn)
        is_last_turn = turn.last_round == turn.rounds
        if is_last_turn and turn.rounds > 1 and not (turn.leg and turn.leg.first_step):
            steps_left = turn.total_steps - (self.steps.taken if turn.has_plan else 0)
            self._end_warnings.on_last_round(steps=steps_left, seconds=turn.seconds)
        self.local.begin_turn(self._attachment, turn)
        self._update_round()
        if self._privately is not None:
            # A private script takes no step before the daemon has counted it.
            self._handle(Script.WAITS)
            with self._leaving_if_refused():
                self._privately.on_turn(asdict(turn))

    @contextmanager
    def _leaving_if_refused(self) -> Iterator[None]:
        try:
            yield
        except Refused:
            self.close()
            raise

    def _update_round(self) -> None:
        self._position.update_round(self._state)
        self._handover.statistics.follow(self._peer.round)

    def _finish(self, reason: str) -> None:
        # A script that gets the final model without a turn has no step left to take.
        has_ended_earlier = self._state.round == 0 and self.held.is_shared_joint
        steps_done = self._peer.steps if has_ended_earlier else self.steps_done
        self._position.finish(reason, steps_done=steps_done)
        say(f"finished: {reason}")

    def _add_unfrozen_layers(self) -> bool:
        """If the script trains more layers by now, attach again with them, and return True."""
        if not self._handover.has_grown():
            return False
        say(
            f"layers were unfrozen: all that is trained takes part from round {self._peer.round} on"
        )
        # Attaching begins the turn anew, from the script's weights. Count the steps that it has
        # taken in this turn as borrowed, or they would be taken twice. With secure aggregation, the
        # weights lose these steps.
        is_turn_done = self.has_done_turn() and not self._attachment.welcome.has_secure_aggregation
        has_steps = self._position.is_planned_turn or is_turn_done
        steps = self.steps.position_in_turn() if has_steps else 0
        self._handle(Script.GREW)  # disconnects and attaches again, with a longer shared vector
        if self._is_attached:
            self.steps.borrowed = steps
            self._update_round()
        return True

    def _attach_again(self) -> None:
        """Try to attach. If no daemon answers, train alone until the next attempt."""
        try:
            attachment = self._connection.attach_again(waits=self._privately is not None)
            if attachment is not None:
                self.connect(attachment)
            else:
                self.local.forget_steps()
                self.steps.start_clock(self._peer.round_s)
        # The script may not continue its run. Raise that: if the peer only finished, the script
        # would leave its loop, and save an incomplete model as the result.
        except RunRefused:
            self.close()
            raise
        except Refused as error:  # another job, which this script does not fit
            self._finish(str(error))
            self.close()

    @property
    def _is_attached(self) -> bool:
        return self._connection.attachment is not None

    @property
    def _attachment(self) -> Attachment:
        assert self._connection.attachment is not None
        return self._connection.attachment
