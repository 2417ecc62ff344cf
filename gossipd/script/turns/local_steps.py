"""Follows a turn's steps: their count, times and losses, learning rate, momentum and guard."""

from __future__ import annotations

from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.metrics.losses import Losses, ReportedMetrics
from gossipd.script.optimization.by_clock import RateScaler, StepScaler
from gossipd.script.optimization.momentum import QuasiGlobalMomentum
from gossipd.script.optimization.optimizer_state import drop_momentum
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Message
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.requests import Snapshot, Turn
from gossipd.script.turns.handover import Handover
from gossipd.script.turns.step_counter import StepCounter
from gossipd.script.turns.step_times import StepTimes


class LocalSteps:
    """The steps of one script. `Peer` adds to `steps`, `losses` and `metrics`."""

    def __init__(self, handover: Handover, optimizers: Optimizers | None, ranks: Ranks) -> None:
        self.steps = StepCounter(optimizers, ranks)
        self.times = StepTimes()
        self.losses = Losses()
        self.metrics = ReportedMetrics()
        self._handover = handover
        self._guard = handover.guard
        self._optimizers = optimizers
        self._ranks = ranks
        self._momentum: QuasiGlobalMomentum | None = None  # only with the algorithm `qg-dsgdm`
        self._steps_at_last_loss = 0  # `steps.taken` when the guard last got a loss
        # Rounds by the clock multiply the learning rate by a factor: within the optimizer's step
        # or, if gossipd knows no optimizer, by scaling the change of the weights after each step.
        self._rate_scaler = RateScaler(optimizers)
        self._step_scaler = StepScaler(handover.writable)

    def begin_turn(self, attachment: Attachment, turn: Turn) -> None:
        """Prepare the optimizers and the guard for a turn. The script has the mixed weights."""
        self.steps.begin_turn(turn)
        self._handover.begin_turn(attachment, turn)
        if turn.discards and self._optimizers is not None:  # the learner has undone the last turn
            drop_momentum(self._optimizers.all)
        if turn.mu and self._optimizers is not None:  # the μ of `qg-dsgdm`
            self._momentum = self._momentum or QuasiGlobalMomentum(self._optimizers)
            self._momentum.begin_round(turn.mu)
        self._handover.take_correction(attachment, turn)
        # A turn by the clock lasts `seconds`, and `share` is its factor for the learning rate.
        if turn.seconds:
            self._rate_scaler.begin_turn(turn.share, self._handover.exchanged())
            if self._optimizers is None:
                self._step_scaler.begin_turn(turn.share)
        if turn.judges:
            self._guard.begin_turn(attachment, turn.norm)  # the norm of the model's parameters
        self._handover.schedule_statistics(attachment, turn)
        self.steps.start_clock(turn.seconds)

    def after_step(self) -> None:
        """Complete a step, before anything reads its weights."""
        self.times.end_step()
        if self.steps.taken:
            self._handover.after_step()
            self._step_scaler.after_step()

    def ask_guard(self, *, later_rounds: int, is_done: bool) -> None:
        """Let the guard check the latest step.

        `later_rounds` is the number of rounds after this turn, and `is_done` is true if the turn
        has its regular steps. During an overlap, the guard judges nothing, and only keeps the loss.
        """
        if self.steps.taken == self._steps_at_last_loss:  # the guard has seen this step already
            return
        guard = self._guard
        if (loss := self.losses.take_step()) is not None:
            self._steps_at_last_loss = self.steps.taken
            guard.add(loss)
        turn_left, run_left = self.steps.steps_left(later_rounds, is_complete=is_done)
        changes_before = guard.changes
        guard.after_step(self.steps.taken, turn_left=turn_left, run_left=run_left)
        # If the guard has overwritten the weights, that change must not be scaled like a step. So
        # restart the scaler from the current weights, with the same factor.
        if guard.changes != changes_before:
            self._handover.on_guard_change()
            factor = self._step_scaler.end_turn()
            self._step_scaler.begin_turn(factor)
        # If all steps so far were discarded, their losses must not count in the turn's mean.
        if guard.discarded == self.steps.taken:
            self.losses = Losses()

    def conclude(self) -> None:
        """Make the guard decide now, because the script takes no further step."""
        # At its exit, a process cannot rely on the other processes for collective operations. So
        # the steps of the unfinished turn are dropped.
        if self._ranks.count > 1:
            self.steps.taken = 0
            self._guard.end_turn()
        self._guard.conclude()
        self._handover.forget_measurements()  # the script may have changed the weights since

    def end_turn(self, attachment: Attachment, *, ends: bool, has_unsent: bool) -> Message:
        """Return the fields of `done` (`gossipd.script.protocol`), and reset the counters. `ends`
        is true if the script trains no further, and `has_unsent` if streaming has left a change."""
        guard = self._guard
        steps = max(0, self.steps.taken - guard.discarded)
        first_loss = self.losses.first()
        loss, named_losses = self.losses.take()
        is_leg = self._handover.leg is not None
        if ends or not guard.is_finite:
            self._handover.judge_whole_model()
        has_weights = has_unsent or (steps > 0 and not is_leg)
        finite = not has_weights or self._handover.are_finite(attachment)
        sizes = self._handover.measure(attachment) if has_weights else None  # norms for the guard
        steps_s, step_s = self.times.take(self.steps.taken)
        done = {
            "steps": steps,
            "writes": has_weights,
            "grows": self._handover.needs_whole_turn,
            "batch_norm": self._handover.statistics.has_training_layer,
            "offset": self._handover.statistics.has_offset(),
            "loss": loss if steps else None,
            "steps_s": steps_s,
            "step_s": step_s,
            "first_loss": first_loss,
            "sizes": sizes,
            "judged": guard.has_judged,
            "finding": guard.finding,
            "discarded": guard.discarded,
            "figures": named_losses | self.metrics.take(),
            "finite": finite,
            # Each scaler returns the factor that it has applied, or 1.
            "share": self._rate_scaler.end_turn() * self._step_scaler.end_turn(),
            "momentum": 0.0 if self._momentum is None else self._momentum.beta,
        }
        # If the guard has switched models or changed the optimizer, the turn's mean gradient is not
        # valid for `scaffold`.
        if guard.has_interfered:
            self._handover.end_correction()
        # Only the first process can measure how far the turn has moved the weights.
        guard.end_turn(self._ranks.share(sizes["change"]) if sizes else None)
        self.steps.end_turn(is_leg=is_leg)
        self._steps_at_last_loss = 0
        return done

    def before_snapshot(self, snapshot: Snapshot) -> None:
        """In a turn by the clock, make the momentum's part of the update equal at all peers."""
        if self.steps.is_by_clock and self._momentum is not None:
            self._momentum.rescale(carry=snapshot.carry, counts=snapshot.counts)

    def forget_model(self) -> None:
        """Drop what was learnt about the weights, because another model replaces them."""
        if self._momentum is not None:
            self._momentum.forget()
        self._guard.end_turn()
        self._handover.end_correction()

    def forget_steps(self) -> None:
        """Count steps and losses from zero, because the script attaches or goes on alone."""
        self.times.take(0)  # resets the times
        self.steps.taken = 0
        self.losses = Losses()

    def drop_turn(self) -> None:
        """Stop scaling, correcting and judging steps, because the script has lost its learner."""
        self._guard.end_turn()
        self.steps.forget_borrowed()
        self._steps_at_last_loss = 0
        self._handover.end_correction()
        self._handover.forget_flight()
        self._rate_scaler.end_turn()
        self._step_scaler.end_turn()
