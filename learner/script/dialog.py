"""Gives a script one turn or leg, and takes its weights.

    learner                      script
    turn     ------------------> takes its steps, on its own copy of the weights
             <------------------ done (steps, loss, and the size of the change)
    write    ------------------> hands over its range of the weights, and answers `written`
    or undo  ------------------> loads the model again, and answers `undone` (the guard's decision)
    proceed  ------------------> only if the model was edited before an overlap: says `loaded`

A whole turn's range replaces the shared model, on which every algorithm works in place. A leg's
range is one fragment, which leaves the model as it is (`learner.script.legs`).

Rules kept here:
- a private script's turn is refused if it has more steps than the daemon has counted for it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from gossipd.script.protocol import Message
from learner.aggregation.mean import norm_of
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.job.streaming import Leg
from learner.script.attachment import NOT_FINITE, AttachedScript
from learner.script.by_clock import Scaling, TurnClock
from learner.script.greeting import script_mu
from learner.script.legs import Legs
from learner.script.outliers import TurnGuard
from learner.script.run_model import RunModel
from learner.training.local_training import EditResult

TOO_MANY_STEPS = "the private script has taken {} steps where {} were counted; they are not sent"
NO_PLAN = 0  # the span that tells a script that its turn has no plan


@dataclass(frozen=True, slots=True)
class Request:
    """The extent of a turn, as in `gossipd.script.transport.requests.Turn`."""

    round: int
    steps: int
    span: int
    overlap: int
    fixed_from: int


class Dialog:
    """The turns of one run. The caller sets the attributes that describe the next one."""

    def __init__(self, job: Job, model: RunModel, script: AttachedScript, legs: Legs) -> None:
        # In rounds by the clock, this scales each turn's update to the effective steps.
        self.clock = TurnClock() if job.training.round_s else None
        self.guard = TurnGuard(is_private=job.privacy.active) if job.training.guard else None
        self.noise = 0.0  # the noise multiplier of a private script
        self.edit: EditResult | None = None  # as in `CorrectsGradients.editing_result`
        self.drops_momentum = False  # whether the script must clear its optimizer's momentum
        self.has_correction = False  # whether the shared memory has scaffold's correction
        self.has_gradient = False  # whether it has the mean gradient of the last turn
        # The norm of the model's parameters, if the trainer has computed it since they changed.
        self.checked_norm: float | None = None
        self.is_working = False  # true during a turn, when the script's weights are not the model
        self._job = job
        self._model = model
        self._script = script
        self._server = script.server
        self._legs = legs
        self._norm = 0.0  # the norm of the parameters before the turn, for the guard

    def reset_guard(self) -> None:
        """Forget the earlier turns, because the model has grown."""
        self.checked_norm = None
        if self.guard is not None:
            self.guard.forget()

    def parameter_norm(self) -> float:
        memory = self._model.memory
        return float(norm_of(memory.x, memory.layout.trained))

    def take_turn(self, request: Request, leg: Leg | None, between: Callable[[], None]) -> Message:
        """Return the script's `done`, with `is_undone`, and without steps that were not taken in.
        `between` is called regularly meanwhile. Raises LearnerError (script)."""
        self._server.steps = 0
        self._send_turn(request, leg)
        self.is_working = True
        try:
            done = self._server.receive("done", between)
            self._check(done, request.steps)
            done["is_undone"] = bool(done["writes"]) and self._undo_if_harmful(done, request.round)
            if done["is_undone"]:
                done |= {"writes": False, "loss": None, "figures": {}}
            if not done["writes"]:  # a guard has discarded the steps, or a model has replaced them
                done["steps"] = 0
            elif leg is None:
                self._take_model(done)
            else:
                self._write()
                if done["ends"]:
                    self._legs.on_script_ended(leg.fragment)
        finally:
            self.is_working = False
        return done

    def _send_turn(self, request: Request, leg: Leg | None) -> None:
        """Send the message `turn`; `gossipd.script.transport.requests.Turn` explains its fields."""
        job = self._job
        is_turn_new = leg is None or not leg.first_step or not self._norm
        if self.guard is not None and is_turn_new:
            self._norm = self.checked_norm or self.parameter_norm()
        self.checked_norm = None
        self._script.send_with_model(
            "turn",
            round=request.round,
            rounds=job.training.rounds,
            steps=request.steps,
            delay=request.overlap,
            span=request.span,
            fixed_from=request.fixed_from,
            noise=self.noise,
            clip=job.privacy.clip,
            mu=script_mu(job),  # the factor of quasi-global momentum, or 0
            corrected=self.has_correction,
            discards=self.drops_momentum,
            seconds=job.training.round_s,
            share=1.0 if self.clock is None else self.clock.rate_share,  # scales the learning rate
            # The script's own guard may discard steps within the turn. A private job has none.
            judges=self.guard is not None and not job.privacy.active,
            norm=self._norm,
            leg=None if leg is None else self._legs.announce(leg),
        )
        self.drops_momentum = False
        self._script.is_streamed = leg is not None
        if leg is not None:  # from now on, each result brings the correction of its fragment
            self.has_correction = False

    def _check(self, done: Message, counted_steps: int) -> None:
        """Refuse a script that has diverged, or has taken private steps that were not counted.

        A divergence spoils the optimizer's state too, so only a new process can continue. But if
        the script has measured its change for the guard (`sizes`), the guard decides instead."""
        if not done["finite"] and not done["sizes"]:
            self._script.refuse(NOT_FINITE)
        if self._job.privacy.active and done["steps"] > counted_steps:
            self._script.refuse(TOO_MANY_STEPS.format(done["steps"], counted_steps))
        if self.guard is not None:
            self.guard.note_finding(done)

    def _undo_if_harmful(self, done: Message, round: int) -> bool:
        """Return whether the guard holds the turn back."""
        if self.guard is None or not self.guard.holds_back(done, self._norm):
            return False
        if self.guard.has_diverged:
            # Drop the guard's pending warning, because the refusal says more.
            self.guard.take_warning(round)
            self._script.refuse(NOT_FINITE)
        self._script.reload_model()
        self._script.send_with_model("undo")
        self._server.receive("undone")  # the mixing must not change the model while it is read
        return True

    def _write(self, **fields: object) -> Message:
        self._server.send("write", **fields)
        written = self._server.receive("written")
        self.has_gradient = written["gradient"]
        return written

    def _take_model(self, done: Message) -> None:
        """Let the script write all its weights. With training.round_s, also scale the change of the
        parameters. Buffers are not scaled, because they are statistics and not a sum of steps.
        """
        memory = self._model.memory
        scaling = Scaling() if self.clock is None else self.clock.end_turn(done)
        trained = slice(0, memory.layout.trained)
        parameters = memory.x[:, trained]
        start = None if scaling.stretch == 1 else parameters.clone()
        self._script.is_joint = False
        # With `carry` and `counts`, the script scales its momentum to match `stretch`.
        # A script that ends may have loaded its best weights, which must arrive as they are.
        edit = None if done["ends"] else self.edit
        written = self._write(carry=scaling.carry, counts=scaling.counts, is_edited=bool(edit))
        if start is not None:
            # `parameters` has the new values now. This computes start + stretch · (new − start),
            # but keeps a value that the script has set to zero.
            stretched = start.lerp_(parameters, scaling.stretch).masked_fill_(parameters == 0, 0.0)
            parameters.copy_(stretched)
            self._script.note_change((trained,))
        if edit is not None:
            edit(memory.gradient if self.has_gradient else None)
        if written["waits"]:
            # The turn is complete. If the script has ended now, the next turn reports that.
            with suppress(LearnerError):
                self._script.send_with_model("proceed")
                self._server.receive("loaded")  # the mixing must not change the model before that
