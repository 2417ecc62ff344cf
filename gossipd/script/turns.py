"""A training script's side of its turns: when it hands in its weights, and takes in mixed ones.

Theory of operation. The learner gives the script turns (`gossipd.script.protocol`). After the steps
of a turn, the script writes its weights to shared memory and waits, while the learner exchanges
them with the neighbours and mixes. The next turn begins with the mixed weights. With
`training.delay`, the script does not wait: it trains on, and adds the change that the exchange made
when that many steps are done. `gossipd.script.step_counter` decides when a turn is over.

Rules kept here:
- between exchanges, a step is only counted, and polls for messages;
- several processes (`gossipd.script.ranks`) read messages at the same steps only;
- a script that has lost its learner trains on, and attaches again after each turn;
- a private script takes the steps of its turns and no others, because the daemon has counted these.
  So it has no delay, and waits for a learner that it has lost.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from typing import Protocol

from gossipd.script.by_clock import RateScaler, StepScaler
from gossipd.script.connection import Attachment, Connection
from gossipd.script.end_warnings import EndWarnings
from gossipd.script.evaluations import Evaluations
from gossipd.script.handover import Handover
from gossipd.script.losses import Losses, ReportedMetrics
from gossipd.script.momentum import QuasiGlobalMomentum
from gossipd.script.optimizer_state import drop_momentum
from gossipd.script.optimizers import Optimizers
from gossipd.script.preemption import is_preempted
from gossipd.script.private_steps import PrivateTraining
from gossipd.script.protocol import Message, Refused, RunRefused
from gossipd.script.ranks import Ranks
from gossipd.script.step_counter import StepCounter
from gossipd.script.tensors import Ranges
from gossipd.script.terminal import say

# The minimum time between two polls for messages. Each costs several microseconds.
POLL_S = 0.001


class ScriptPeer(Protocol):
    """The attributes of `gossipd.Peer` that `Turns` sets from the learner's messages."""

    finished: bool
    reason: str
    round: int
    rounds: int
    round_s: float
    steps: int
    part: int
    parts: int


class Turns:
    """Answers the learner for one peer, which adds to `steps`, `losses` and `metrics`."""

    def __init__(
        self,
        peer: ScriptPeer,
        connection: Connection,
        *,
        handover: Handover,
        evaluations: Evaluations,
        ranks: Ranks,
        optimizers: Optimizers | None,
        privately: PrivateTraining | None,
        end_warnings: EndWarnings,
        on_left: Callable[[], None],
    ) -> None:
        """`on_left` is called when the job is finished, or the script has left it for good."""
        self.steps = StepCounter(optimizers, ranks)
        self.losses = Losses()
        self.metrics = ReportedMetrics()
        self.model_version = -1  # of the learner's model that these weights come from
        self._peer: ScriptPeer = weakref.proxy(peer)  # which owns this object
        self._connection = connection
        self._handover = handover
        self._evaluations = evaluations
        self._guard = handover.guard
        self._ranks = ranks
        self._optimizers = optimizers
        self._privately = privately
        self._end_warnings = end_warnings
        self._on_left = on_left
        self._momentum: QuasiGlobalMomentum | None = None  # if the job's algorithm replaces it
        self._run_steps = 0  # the last value of `steps_done`
        self._steps_at_last_loss = 0  # `steps.taken` when the guard last got a loss
        self._rate_scaler = RateScaler(optimizers)
        self._step_scaler = StepScaler(handover.writable)
        self._delay = 0
        self._awaits_turn = False
        self._is_new_turn = False
        self._is_paused = False
        self._deferred: Message | None = None  # a message that needs `delay` steps first
        self._polled_at = time.monotonic()

    def after_step(self) -> None:
        """Answer the learner, and hand in the weights at the end of a turn."""
        if self.steps.taken:
            self._handover.after_step()
            self._step_scaler.after_step()
        if self._awaits_turn and self.steps.taken >= self._delay:
            self._listen(wait=True)
        elif self._ranks.count == 1:
            if (now := time.monotonic()) - self._polled_at > POLL_S:
                self._polled_at = now
                self._listen(wait=False)
        else:
            self._connection.send_progress(self.steps.taken)
        is_done = self.has_done_turn()
        self._ask_guard(is_done=is_done)
        if is_done and self._guard.is_waiting:
            self.steps.is_extended = True
        elif is_done:
            self._hand_in()
            while self.steps.borrowed and self.has_done_turn():  # all its steps were borrowed
                self._hand_in()
        if self._is_new_turn:
            self._is_new_turn = False
            self._add_unfrozen_layers()

    @property
    def weights_version(self) -> tuple[int, int]:
        """Changes whenever the network or the guard changes the script's weights."""
        return self.model_version, self._guard.changes

    def has_done_turn(self) -> bool:
        """Check whether the turn's steps are done, without those that a scaler has skipped."""
        return not self._awaits_turn and not self._peer.finished and self.steps.is_turn_complete()

    @property
    def steps_done(self) -> int:
        """The steps of the run so far, which never fall. By the clock, peers take different numbers
        of steps, so all of them report the middle of their round."""
        if self._connection.attach is None and not self._peer.round:
            return self.steps.taken
        if self._peer.finished:
            return self._run_steps
        rounds = self._peer.round if self._awaits_turn else max(0, self._peer.round - 1)
        if self.steps.is_by_clock and not self._awaits_turn:
            in_turn = (self.steps.per_turn - 1) // 2
        else:
            in_turn = self.steps.position_in_turn()
        position = rounds * self.steps.per_turn + in_turn
        # A peer may have to repeat a round, but schedules must not go back.
        self._run_steps = min(self._peer.steps, max(self._run_steps, position))
        return self._run_steps

    def end_turn(self, samples: int) -> None:
        """Hand in a whole turn that was trained on so many samples, and wait for the next one."""
        self.steps.taken = self.steps.per_turn
        self._delay = 0
        self._handover.after_turn()
        self._hand_in(samples=samples)

    def wait(self) -> None:
        """End the training, and answer the learner until the job is finished."""
        if self.end_training():
            while not self._peer.finished and self._attachment is not None:
                if self._awaits_turn:
                    self._listen(wait=True)
                else:  # a new learner has given the script a turn
                    self._hand_in(ends=True)

    def end_training(self) -> bool:
        """Hand in the last steps. Returns False if the job is finished, or no daemon goes on."""
        if self._attachment is None:
            return False
        if not self._attachment.welcome.continues_after_end:
            say(
                f"this script has ended in round {self._peer.round} of {self._peer.rounds}. The"
                " daemon is older than the script's gossipd, and waits for another script:"
                " upgrade it"
            )
            self.close()
            return False
        while self._awaits_turn:  # with a delay
            self._listen(wait=True)
            if self._peer.finished:
                return False
        if self._ranks.count > 1:  # at its exit, a process cannot count on the others
            self.steps.taken = 0
            self._guard.end_turn()
        self._guard.conclude()
        if not is_preempted(waits=True):
            say(
                f"this script has ended in round {self._peer.round} of {self._peer.rounds}. Its"
                " model is mixed until the other scripts have ended as well"
            )
        self._hand_in(ends=True)
        return True

    def close(self) -> None:
        """Leave the learner, and do not attach again."""
        self._connection.attach = None
        self._disconnect()
        self._on_left()
        self._handover.leave()

    def warn_if_plan_is_longer(self, planned_steps: int) -> None:
        """Tell the owner at the beginning if the job ends before the script's own plan."""
        if planned_steps and not self._peer.finished:
            self._end_warnings.on_attached(
                planned_steps,
                steps_left=self._peer.steps - self.steps_done,
                is_by_clock=self.steps.is_by_clock,
            )

    def _ask_guard(self, *, is_done: bool) -> None:
        """Let the guard look at a new step. `is_done`: the turn has its planned steps."""
        if self._attachment is None or self.steps.taken == self._steps_at_last_loss:
            return
        guard = self._guard
        if (loss := self.losses.take_step()) is not None:
            self._steps_at_last_loss = self.steps.taken
            guard.add(loss)
        if self._awaits_turn:  # with a delay; the learner's model may be changing
            return
        later_rounds = self._peer.rounds - self._peer.round
        turn_left, run_left = self.steps.steps_left(later_rounds, is_complete=is_done)
        changes = guard.changes
        guard.after_step(self.steps.taken, turn_left=turn_left, run_left=run_left)
        if guard.changes != changes:  # the guard's change must not be scaled like a step
            self._step_scaler.begin_turn(self._step_scaler.end_turn())
        if guard.discarded == self.steps.taken:
            self.losses = Losses()

    # The exchange.

    def _hand_in(self, *, ends: bool = False, samples: int = 0) -> None:
        """Send `done`, because the turn is over or the script `ends`, and wait for the learner's
        answer. `samples`: as in `gossipd.script.protocol`."""
        if self._privately is not None:
            self._privately.check()
        if self._attachment is None:
            self._attach_again()
            return
        guard = self._guard
        steps = max(0, self.steps.taken - guard.discarded)
        first_loss = self.losses.first()
        loss, named_losses = self.losses.take()
        finite = not steps or self._handover.are_finite(self._attachment)
        sizes = self._handover.measure(self._attachment) if steps else None
        metrics = named_losses | self.metrics.take()
        self._connection.send(
            "done",
            steps=steps,
            loss=loss if steps else None,
            first_loss=first_loss,
            sizes=sizes,
            judged=guard.has_judged,
            finding=guard.finding,
            discarded=guard.discarded,
            figures=metrics,
            finite=finite,
            ends=ends,
            samples=samples,
            share=self._rate_scaler.end_turn() * self._step_scaler.end_turn(),
            momentum=0.0 if self._momentum is None else self._momentum.beta,
        )
        if guard.has_interfered:  # so the turn has no mean gradient
            self._handover.end_correction()
        guard.end_turn(self._ranks.share(sizes["change"]) if sizes else None)
        self.steps.end_turn()
        self._steps_at_last_loss = 0
        self._awaits_turn = True
        if steps:
            self._listen(wait=True)  # until the learner asks for the weights
        if self._awaits_turn and not self._delay and not self._peer.finished and not ends:
            self._listen(wait=True)

    def _add_unfrozen_layers(self) -> None:
        """After an exchange: if the script trains more layers by now, attach again with them."""
        if self._attachment is None or not self._handover.has_grown():
            return
        if not self._attachment.welcome.accepts_new_layers:
            say("this daemon is too old to exchange layers that are unfrozen later; upgrade it")
            return
        say(
            f"layers were unfrozen: all that is trained takes part from round {self._peer.round} on"
        )
        self._disconnect()
        self._attach_again()

    def _listen(self, *, wait: bool) -> None:
        """Answer the learner's messages. With `wait`, block until it sends a turn, asks for the
        weights, undoes the turn, or finishes."""
        while self._attachment is not None:
            message = self._deferred or self._connection.receive(wait=wait or self._is_paused)
            if message is None:
                self._connection.send_progress(self.steps.taken)
                return
            if not wait and self._is_early(message):
                self._deferred = message
                return
            self._deferred = None
            self._answer(message)
            if wait and message["kind"] in ("turn", "write", "undo", "finish"):
                return
        if wait:
            self._attach_again()

    def _is_early(self, message: Message) -> bool:
        """Whether a message needs a newer model, which is taken in after `delay` steps."""
        is_new = message.get("model", self.model_version) != self.model_version
        return is_new and not message["replace"] and self.steps.taken < self._delay

    def _answer(self, message: Message) -> None:
        if "model" in message:
            self._take_in(message["model"], None if message["replace"] else message["changed"])
        match message["kind"]:
            case "turn":
                self._begin_turn(message)
            case "write":
                assert self._attachment is not None
                if self.steps.is_by_clock and self._momentum is not None:
                    self._momentum.rescale(carry=message["carry"], counts=message["counts"])
                self._handover.write(self._attachment, self.steps.per_turn)
                has_gradient = self._handover.write_gradient(self._attachment)
                self._connection.send("written", gradient=has_gradient)
            case "undo":
                self._handover.undo()
                self._connection.send("undone")
            case "evaluate":
                self._connection.send("figures", **self._evaluations.answer_together())
            case "pause" | "resume":
                self._is_paused = message["kind"] == "pause"
            case "say":
                say(message["reason"])
            case "refuse":
                self._disconnect()
                raise Refused(message["reason"])
            case "finish":
                self._handover.finish()
                self._run_steps = self.steps_done
                self._peer.finished = True
                self._peer.reason = message["reason"]
                say(f"finished: {self._peer.reason}")
                self._disconnect()
                self._on_left()
            case "closed":
                self._disconnect()

    def _begin_turn(self, message: Message) -> None:
        self._peer.round = message["round"]
        self._peer.rounds = message["rounds"]
        self._peer.round_s = message.get("seconds", 0.0)
        self.steps.per_turn = message["steps"]
        self._delay = message["delay"]
        self._peer.steps = self._peer.rounds * self.steps.per_turn
        if self._peer.round == self._peer.rounds > 1:
            self._end_warnings.on_last_round(steps=self.steps.per_turn, seconds=self._peer.round_s)
        if message.get("discards") and self._optimizers is not None:
            drop_momentum(self._optimizers.all)
        self._begin_momentum(message.get("mu", 0.0))
        assert self._attachment is not None
        self._handover.take_correction(self._attachment, is_zero=not message.get("corrected"))
        if self._privately is not None:
            self._begin_private_turn(self._privately, message)
        if self._peer.round_s:  # after the momentum, whose hook has to see the script's own rate
            self._rate_scaler.begin_turn(message["share"], self._handover.exchanged())
            if self._optimizers is None:
                self._step_scaler.begin_turn(message["share"])
        if message.get("judges") and self._attachment is not None:
            self._guard.begin_turn(self._attachment, message["norm"])
        self.steps.start_clock(self._peer.round_s)
        self._awaits_turn = False
        self._is_new_turn = True

    def _take_in(self, model: int, changed: Ranges | None) -> None:
        """Continue from the learner's model of this version. If `changed` is None, take in the
        whole model, and drop the steps since `done`."""
        if model == self.model_version or self._attachment is None:
            return
        if changed is None and self._momentum is not None:
            self._momentum.forget()
        if changed is None:
            self._guard.end_turn()
        keeps_steps = changed is not None and self.steps.taken > 0
        self._handover.take_in(self._attachment, changed, keeps_steps=keeps_steps)
        self.model_version = model

    def _begin_private_turn(self, privately: PrivateTraining, turn: Message) -> None:
        """Leave the job and raise Refused if the job has no privacy."""
        self._delay = 0  # daemons of release 0.1.0 give private scripts a delay, too
        try:
            privately.on_turn(turn)
        except Refused:
            self.close()
            raise

    def _begin_momentum(self, mu: float) -> None:
        """With `mu`, the job's algorithm replaces the optimizer's momentum in each round."""
        if mu and self._momentum is None and self._optimizers is not None:
            self._momentum = QuasiGlobalMomentum(self._optimizers)
        if mu and self._momentum is not None:
            self._momentum.begin_round(mu)

    # The connection.

    @property
    def _attachment(self) -> Attachment | None:
        return self._connection.attachment

    def connect(self, attachment: Attachment) -> None:
        """Begin with the learner's first turn."""
        welcome = attachment.welcome
        self._connection.attachment = attachment
        self.model_version = -1
        self._peer.part = welcome.part
        self._peer.parts = welcome.parts
        self._handover.on_attached(attachment)
        if welcome.needs_initial_weights:
            self._handover.write_first(attachment)
            self._connection.send("ready")
        self.steps.taken = 0
        self.losses = Losses()
        self._awaits_turn = True
        self._is_paused = False
        self._deferred = None
        self._listen(wait=True)

    def _attach_again(self) -> None:
        """The connection was lost. Without a daemon, train alone until the next attempt."""
        try:
            attachment = self._connection.attach_again(waits=self._privately is not None)
            if attachment is not None:
                self.connect(attachment)
            else:
                self.steps.taken = 0
                self.losses = Losses()
                self._awaits_turn = False
                self.steps.start_clock(self._peer.round_s)
        except RunRefused:  # after the loop, the script would save its model as the run's
            self.close()
            raise
        except Refused as error:  # another job, which this script does not fit
            self._peer.finished = True
            self._peer.reason = str(error)
            say(f"finished: {error}")
            self.close()

    def _disconnect(self) -> None:
        self._connection.drop()
        self._guard.end_turn()
        self.steps.forget_borrowed()
        self._steps_at_last_loss = 0
        self._handover.end_correction()
        self._rate_scaler.end_turn()
        self._step_scaler.end_turn()
        self._deferred = None
        self._is_paused = False
