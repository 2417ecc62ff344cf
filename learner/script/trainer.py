"""Lets a script take the local steps, in place of the built-in trainer.

The messages of one turn:

    learner                      script
    turn     ------------------> takes its steps, on its own copy of the weights
             <------------------ done (steps, loss, and the size of the change)
    write    ------------------> copies its weights to `x`, and answers `written`
    or undo  ------------------> loads `x` again, and answers `undone` (the guard's decision)
    proceed  ------------------> only if `x` was edited before an overlap: loads it, says `loaded`

If a turn is streamed (`learner.job.streaming`), each leg has these messages. `x` is then the joint
model, and the script writes only one fragment, elsewhere (`learner.script.fragments`).

Rules kept here:
- the script's steps do not change `x`. So snapshots, exports and checkpoints during a turn give the
  model of the last exchange, and the script trains on meanwhile;
- a turn that fails before `write` changes nothing. If the script ends while it writes, only some
  tensors of `x` have this turn's values;
- a turn that is in a checkpoint is not repeated (`learner.script.unmixed_turn`);
- a script that has ended before the job leaves its last model, which further rounds mix. If
  that is streamed, the script counts as ended only when all fragments have left;
- a private script's turn is refused if it has more steps than the daemon has counted for it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import torch
from torch import Tensor, nn

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import Message
from learner.aggregation.mean import finite_rows, norm_of
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.plans import UNPLANNED
from learner.job.settings import Job
from learner.job.streaming import Fragment, Leg
from learner.model.fragments import Ranges, put
from learner.model.vector import ANOTHER_MODEL, Layout
from learner.protocol.scripts import ScriptTold
from learner.script.answers import evaluation_of, finite_metrics
from learner.script.attachment import NOT_FINITE, AttachedScript, OnWaiting
from learner.script.by_clock import Scaling, TurnClock
from learner.script.greeting import script_mu
from learner.script.legs import Legs
from learner.script.outliers import TurnGuard
from learner.script.personal import EarlierRuns
from learner.script.run_model import RunModel
from learner.script.server import NO_SCRIPT
from learner.script.shared_model import NamedTensors
from learner.script.unmixed_turn import UnmixedTurn
from learner.training.evaluation import Evaluation
from learner.training.local_training import Correction, EditResult, Progress, State

ONLY_MIXING = (
    "this peer only mixes now, because its privacy budget affords no more steps or the job's last"
    " rounds settle; the script waits. See gossipctl status"
)
TOO_MANY_STEPS = "the private script has taken {} steps where {} were counted; they are not sent"
NO_PARTNER_GRADIENT = (
    "a partner sends a model but no gradients, so the joint model may lose most of what scaffold"
    " gains. That partner's script says why"
)
# Warn after this many rounds in which a partner sent no gradient. A single such round may just
# follow an accident.
INCOMPLETE_ROUNDS = 3

# A checkpoint's tensors.
SAMPLES_KEY = "script.samples"
ENDED_KEY = "script.ended"
JOINT_KEY = "script.joint"  # missing in checkpoints before 0.7.0

NO_PLAN = 0  # the span that tells a script that its turn has no plan
EVALUATION_S = 600.0  # if the script's evaluation takes longer, the round has none


class ScriptTrainer:
    """Implements `LocalTraining` for one peer. Each round calls `begin`, then `run` for the turn,
    and then `put` with the mixed model.
    """

    fails_unchanged = True  # a `run` that fails leaves `x` as it was, unless it fails in `write`

    def __init__(
        self,
        job: Job,
        *,
        part: int,
        path: Path,
        run: Path,
        known: Layout | None,
        wait: OnWaiting,
        earlier: EarlierRuns = (),
    ) -> None:
        """Listen for scripts at the socket `path`. Raises LearnerError.

        `run` is the folder of the checkpoints. `known` is the layout of an earlier script. Without
        it, this blocks until a script attaches, and calls `wait` regularly with the reason.
        """
        self.model = RunModel(job, known)
        # In rounds by the clock, this scales each turn's update to the effective steps.
        self.clock = TurnClock() if job.training.round_s else None
        self.guard = TurnGuard(is_private=job.privacy.active) if job.training.guard else None
        # What the script's last evaluation has cost, without the steps for which it had to wait.
        self.evaluation_s = math.inf
        self.is_held_back = False  # whether the guard has discarded this round's turn
        # Called regularly during a turn, so that the learner can answer other commands.
        self.between_steps: Callable[[], None] = lambda: None
        self._edit: EditResult | None = None  # see `editing_result`
        self._job = job
        self._round = 0  # the first round of the turn
        self.turn = UNPLANNED  # the turn's span and overlap, which the caller sets before `begin`
        self.leg: Leg | None = None  # the same for a streamed turn's next steps
        self._legs: Legs | None = None  # only while the model is streamed
        self.has_fragment = False  # whether there is a change to send, even without steps
        # Whether `x` has the last weights of a script that has ended while it was streamed.
        self._has_last_weights = False
        self._norm = 0.0  # the norm of the parameters before the turn, for the guard
        # The norm of the parameters as `check` has computed it, which saves computing it again for
        # the next turn. None if `x` may have changed since.
        self._checked_norm: float | None = None
        self._drops_momentum = False  # whether the next turn must clear the optimizer's momentum
        self._drawn = 0
        self._progress = Progress(losses=None, steps=0)  # what is not reported yet
        # The last turn, if `x` has its result and has not been mixed since. Checkpoints include it.
        self._unmixed: UnmixedTurn | None = None
        self._is_working = False
        self._rests = False
        # A round usually has one call of `run`, and so one turn. A user's algorithm may make more.
        self._requested_steps = 0  # the sum of the arguments of `run` in this round
        self._finished_steps = 0  # the steps that the script took in this round's finished turns
        self._last_turn_s = 0.0
        self._noise = 0.0  # the noise multiplier of a private script
        self._scheduled_rate = 0.0  # the sampling rate for which the noise was chosen
        # Whether the shared memory has scaffold's correction for the next turn.
        self._has_correction = False
        # Whether the shared memory has the mean gradient of the last turn, which scaffold needs.
        self.has_gradient = False
        self._script = AttachedScript(
            job, self.model, part=part, path=path, run=run, earlier=earlier
        )
        self._server = self._script.server
        if known is None:
            with ExitStack() as on_failure:
                on_failure.callback(self.close)
                self.wait_for_script(wait)
                on_failure.pop_all()

    def __len__(self) -> int:
        return 1

    @property
    def x(self) -> Tensor:
        """The model, float32 [1, d], in shared memory."""
        return self.model.memory.x

    @property
    def layout(self) -> Layout:
        """The script's tensors."""
        return self.model.memory.layout

    @property
    def samples(self) -> tuple[int, ...]:
        """The size of the script's training set."""
        return (self._script.samples,)

    # The script.

    def wait_for_script(self, wait: OnWaiting) -> None:
        self._script.wait(wait, on_grown=self._reset_guard)

    def has_script(self) -> bool:
        self._server.read()
        return self._server.is_attached

    @property
    def has_ended(self) -> bool:
        """Whether the script has ended its training, so that rounds go on without it."""
        return self._script.has_ended

    @property
    def evaluates(self) -> bool:
        """Whether the script has given `attach` a function that evaluates."""
        return self._script.hello.evaluates

    def describe(self) -> ScriptTold:
        """Tell the daemon about the script, or about the last one while none is attached."""
        is_attached = self.has_script()
        hello = self._script.hello
        buffers = tuple(self.layout.names[self.layout.parameters :])
        return ScriptTold(
            is_attached,
            hello.optimizer,
            self.has_ended,
            hello.untrained_hashes,
            buffers,
            hello.best,
            hello.small_frozen_hashes,
        )

    def _reset_guard(self) -> None:
        self._checked_norm = None
        if self.guard is not None:
            self.guard.forget()

    @property
    def idle_sources(self) -> dict[Any, Callable[[], None]]:
        """Sockets to watch between commands, each with what to call when it is readable."""
        return {self._server.listener: self._script.accept}

    def tell(self, kind: str, reason: str) -> None:
        """Send the script `pause`, `resume`, `say`, `finish` or `refuse`. A script that attaches
        after `finish` gets that message at once."""
        if kind == "finish" and not self._is_working:
            # With a delay, the script has taken further steps since its last turn. It must end with
            # the shared model instead.
            self._script.reload_model()
            # Secure aggregation has undone any unfinished round, so `x` is the joint model.
            if self.model.is_all_or_nothing:
                self.mark_joint()
        self._script.tell(kind, reason)

    def close(self) -> None:
        """End the connection to the script, which looks for another learner then."""
        self._server.close()
        self.model.close()

    # Training.

    @property
    def round_steps(self) -> int:
        """Optimizer steps per round. With training.round_s, this is the expected number."""
        if self.clock is not None:
            # The turn ends by the clock, so expect at least one more step than is done.
            return max(self.steps_done + 1, self.clock.usual_steps)
        return self._job.training.local_steps * self.turn.span

    @property
    def steps_done(self) -> int:
        earlier = 0 if self.leg is None else self.leg.first_step
        return earlier + self._finished_steps + (self._server.steps if self._is_working else 0)

    @property
    def drawn(self) -> int:
        """How many samples this round's steps have drawn; 0 if that is not known."""
        return self._drawn

    @property
    def is_working(self) -> bool:
        """Whether a turn is under way, so that the script's weights are not `x`."""
        return self._is_working

    @property
    def steps_left(self) -> int:
        """How many of one round's `training.local_steps` remain to be passed to `run`.

        The steps of an interrupted turn remain too, because the script takes them again. In a turn
        of several rounds, the script itself multiplies the steps by the span.
        """
        return 0 if self._rests else max(0, self._job.training.local_steps - self._requested_steps)

    @property
    def rate(self) -> float:
        """In a private job, the probability that a record is in a step's batch; 0 if unknown."""
        return self._script.hello.sampling_rate

    def use_noise(self, noise: float) -> None:
        """Set the noise multiplier for a private script's next turns."""
        self._noise = noise
        self._scheduled_rate = self.rate

    @property
    def follows_plans(self) -> bool:
        """Whether the script can take a turn of several rounds, and an overlap that changes."""
        return self._script.hello.follows_plans

    @property
    def can_stream(self) -> bool:
        """Whether the script can take its next turn in legs."""
        return self._script.hello.can_stream and not self._script.grows

    @property
    def max_partners(self) -> int | None:
        """How many partners' whole models fit into the memory; None for any."""
        return self._script.max_partners

    @property
    def resumed_span(self) -> int:
        """The span of the unmixed turn in a restored checkpoint; 1 without such a turn."""
        return 1 if self._unmixed is None else self._unmixed.span

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start the turn that ends with round `round`. If it `rests`, the script waits."""
        if rests and not self._rests and not self._script.has_ended:
            self.tell("say", ONLY_MIXING)
        self._round = round - self.turn.span + 1
        self._rests = rests
        self._requested_steps = 0
        self._finished_steps = 0
        self.is_held_back = False
        self.has_fragment = False
        if self.clock is not None:
            self.clock.begin_round()

    def repeat(self) -> None:
        """Forget the unmixed turn, so that the script takes all steps of this round again."""
        self._unmixed = None

    def run(self, steps: int) -> None:
        """Let the script take one turn. Raises LearnerError (script) if it is absent or ends."""
        if steps:
            self._run_turn(steps)
            self._requested_steps += steps

    def _run_turn(self, steps: int) -> None:
        if not self.model.has_weights:
            raise LearnerError("script", NO_SCRIPT)
        if self._script.has_ended:
            self._wait_one_turn()  # a new script may attach meanwhile
        if self._script.has_ended:
            self._offer_last_weights()
        if self._rests or self._script.has_ended:
            return
        self.drop_last_weights()
        if self.leg is not None and not self._script.hello.can_stream:
            if not self.has_script():
                raise LearnerError("script", NO_SCRIPT)
            self._script.reload_model()
            return  # the next turn is not streamed, because this peer reports that it cannot be
        # The privacy noise was chosen for one sampling rate, and is not valid for another rate.
        if self._job.privacy.active and self.rate != self._scheduled_rate:
            raise LearnerError("script", "another script is attached, with other batches")
        self._script.send_warnings()
        if self._resume_turn():
            return
        try:
            self._give_turn(steps)
        except LearnerError:
            # A script that has sent `left` has ended on purpose, which is no error.
            if not self._server.take("left"):
                raise
            self._script.has_ended = True

    def _give_turn(self, steps: int) -> None:
        self._server.steps = 0
        self._send_turn(steps)
        began = time.monotonic()
        self._is_working = True
        try:
            done = self._server.receive("done", self.between_steps)
            self._check_turn(done, steps)
            if self.guard is not None:
                self.guard.note_finding(done)
            has_weights = done.get("writes", done["steps"])
            if has_weights and not self._accept_turn(done):
                self.is_held_back = True
                done |= {"steps": 0, "loss": None, "figures": {}}
            elif not has_weights:
                # The script's own guard has discarded all steps, or a new model has replaced them.
                self.is_held_back = not done["ends"]
                done["steps"] = 0
        finally:
            self._is_working = False
        self._last_turn_s = time.monotonic() - began
        self._note_progress(done)
        # Remember the turn for checkpoints. With secure aggregation, they have the model from
        # before the turn instead, so a restart must repeat it.
        is_in_checkpoints = self.leg is None and not self.model.is_all_or_nothing
        if done["steps"] and not self._script.has_ended and is_in_checkpoints:
            self._unmixed = UnmixedTurn(
                self._round, self._progress, self._drawn, span=self.turn.span
            )

    def _resume_turn(self) -> bool:
        """If the restored checkpoint already has this round's turn, use it and return True. Raises
        LearnerError (script) if no script is attached, because the round's evaluations need a
        script.
        """
        turn = self._unmixed
        if turn is None or not turn.is_restored or turn.round != self._round:
            return False
        if not self.has_script():
            raise LearnerError("script", NO_SCRIPT)
        self._unmixed = replace(turn, is_restored=False)
        self._progress = turn.progress
        self._drawn = turn.drawn
        return True

    def _send_turn(self, steps: int) -> None:
        """Send the message `turn`; `gossipd.script.transport.requests.Turn` explains its fields."""
        training = self._job.training
        first_round, span, overlap = self._extent_of_turn()
        # The script has a guard of its own, which may discard steps within the turn. A private job
        # does not use it.
        script_guards_steps = self.guard is not None and not self._job.privacy.active
        is_turn_new = self.leg is None or not self.leg.first_step or not self._norm
        if self.guard is not None and is_turn_new:
            self._norm = self._checked_norm or self._parameter_norm()
        self._checked_norm = None
        self._script.send_with_model(
            "turn",
            round=first_round,
            rounds=training.rounds,
            steps=steps,
            delay=overlap if self.leg is None else self.leg.overlap,
            span=span,
            noise=self._noise,
            clip=self._job.privacy.clip,
            mu=script_mu(self._job),  # the factor of quasi-global momentum, or 0
            corrected=self._has_correction,
            discards=self._drops_momentum,
            seconds=training.round_s,
            share=1.0 if self.clock is None else self.clock.rate_share,  # scales the learning rate
            judges=script_guards_steps,
            norm=self._norm,
            leg=self._announce_leg(),
        )
        self._drops_momentum = False
        self._script.is_streamed = self.is_streamed
        if self.is_streamed:  # from now on, each result brings the correction of its fragment
            self._has_correction = False

    def _announce_leg(self) -> Message | None:
        if self.leg is None or self._legs is None:
            return None
        is_fixed = self._job.plan.is_fixed
        return self._legs.announce(self.leg, is_fixed=is_fixed, is_joint=self.is_joint)

    def _extent_of_turn(self) -> tuple[int, int, int]:
        """Return the first round that the script trains, the turn's span, and its overlap."""
        # A private script takes no steps during the exchange.
        fixed_overlap = 0 if self._job.privacy.active else self._job.training.delay
        if self.turn.is_planned and self.follows_plans and not fixed_overlap:
            return self._round, self.turn.span, self.turn.overlap
        # The script trains one round. A longer turn may have been planned for an earlier script,
        # which could follow plans. This script then trains only the last round of that turn.
        last_round = self._round + self.turn.span - 1
        return last_round, NO_PLAN, fixed_overlap

    def _check_turn(self, done: Message, counted_steps: int) -> None:
        """Refuse a script that has diverged, or has taken private steps that were not counted.

        A divergence spoils the optimizer's state too, so only a new process can continue. But if
        the script has measured its change for the guard (`sizes`), the guard decides instead."""
        if not done["finite"] and not done["sizes"]:
            self._script.refuse(NOT_FINITE)
        if self._job.privacy.active and done["steps"] > counted_steps:
            self._script.refuse(TOO_MANY_STEPS.format(done["steps"], counted_steps))

    def _note_progress(self, done: Message) -> None:
        script = self._script
        script.has_ended = done["ends"]
        script.grows = bool(done.get("grows"))
        # Only clients of Flower report their size after a turn, and each turn uses all their data.
        if samples := done["samples"]:
            script.samples = samples
            self._drawn = samples
        elif script.hello.samples > 1:  # 1 stands for an unknown number
            self._drawn = done["steps"] * script.hello.batch_size
        else:
            self._drawn = 0
        has_loss = done["loss"] is not None and math.isfinite(done["loss"])
        losses = torch.tensor([done["loss"]]) if has_loss else None
        progress = Progress(
            losses,
            done["steps"],
            finite_metrics(done["figures"]),
            steps_s=done["steps_s"],
            step_s=done["step_s"],
        )
        # A user's own algorithm may call `run` several times in a round. Then add up the turns.
        self._progress = self._progress.followed_by(progress) if self._requested_steps else progress
        self._finished_steps += done["steps"]

    def _accept_turn(self, done: Message) -> bool:
        """Return False if the guard holds the turn back."""
        if self.guard is None:
            self._take_weights(done)
            return True
        if not self.guard.holds_back(done, self._norm):
            self._take_weights(done)
            return True
        if self.guard.has_diverged:
            # Drop the guard's pending warning, because the refusal says more.
            self.guard.take_warning(self._round)
            self._script.refuse(NOT_FINITE)
        self._script.reload_model()
        self._script.send_with_model("undo")
        self._server.receive("undone")  # the mixing must not change `x` while the script reads it
        return False

    def _take_weights(self, done: Message) -> None:
        """Let the script write its weights. With training.round_s, also scale the change of the
        parameters. Buffers are not scaled, because they are statistics and not a sum of steps.
        """
        if self.leg is not None:
            self._take_fragment(self.leg, ends=done["ends"])
            return
        scaling = Scaling() if self.clock is None else self.clock.end_turn(done)
        parameters = self.x[:, : self.layout.trained]
        start = None if scaling.stretch == 1 else parameters.clone()
        self.mark_joint(is_joint=False)
        # With `carry` and `counts`, the script scales its momentum to match `stretch`.
        # A script that ends may have loaded its best weights, which must arrive as they are.
        edit = None if done["ends"] else self._edit
        self._server.send(
            "write", carry=scaling.carry, counts=scaling.counts, is_edited=edit is not None
        )
        written = self._server.receive("written")
        self.has_gradient = bool(written.get("gradient"))
        if start is not None:
            # `parameters` is a view of `x`, so it has the new values now. This computes
            # start + stretch · (new − start), but keeps a value that the script has set to zero.
            stretched = start.lerp_(parameters, scaling.stretch).masked_fill_(parameters == 0, 0.0)
            self.put(stretched, (slice(0, self.layout.trained),))
        if edit is not None:
            edit(self.take_mean_gradient())
        if written.get("waits"):
            # The turn is complete. If the script has ended now, the next turn reports that.
            with suppress(LearnerError):
                self._script.send_with_model("proceed")
                self._server.receive("loaded")  # the mixing must not change `x` before that

    # Streaming.

    @property
    def is_streamed(self) -> bool:
        """Whether `x` is the joint model, beside the script's own weights."""
        return self._legs is not None

    def _take_fragment(self, leg: Leg, *, ends: bool) -> None:
        """Let the script write a fragment. A script that `ends` writes all of its weights."""
        assert self._legs is not None
        self._server.send("write")
        self.has_gradient = self._server.receive("written")["gradient"]
        self.has_fragment = True
        if ends:
            self._legs.on_script_ended()
            self._legs.on_sent(leg.fragment)

    def _offer_last_weights(self) -> None:
        """Offer what has not left yet of a script that has ended: in this leg, or all at once."""
        if self.leg is not None and self._legs is not None and self._legs.has_last_weights:
            self._legs.on_sent(self.leg.fragment)
        elif not self._has_last_weights:
            return
        self.has_fragment = True
        self.has_gradient = False

    def begin_streaming(self, *, sent: Fragment | None, has_joint_buffers: bool) -> None:
        """Call this before `x` gets the joint weights. If one fragment of the script's whole turn
        was `sent`, it keeps the others. Otherwise it loads the joint weights."""
        self._legs = Legs(self.layout, has_joint_buffers=has_joint_buffers)
        if sent is not None and self._script.has_ended:  # no script has the other fragments
            self.model.memory.sent.copy_(self.x)
            self._legs.on_script_ended()
            self._legs.on_sent(sent)
        self._has_last_weights = False
        self._script.is_streamed = True
        self._script.changed_ranges = ()
        self._unmixed = None
        self._checked_norm = None
        if sent is not None and self._script.hello.can_stream:
            self._has_correction = False
        else:
            self._script.reload_model()
        self.mark_joint()

    def on_result(self, ranges: tuple[slice, slice]) -> None:
        """Note that an entry has changed a fragment's weights and buffers in `x`."""
        assert self._legs is not None
        self._script.note_change(
            tuple(part for part in ranges if part not in self._script.changed_ranges)
        )
        self._legs.on_result(*ranges)
        self._has_correction = False
        self.mark_joint()

    def drop_last_weights(self) -> None:
        """Send nothing further of a script that has ended."""
        self._has_last_weights = False
        if self._legs is not None:
            self._legs.drop_last_weights()

    def stop_streaming(self) -> None:
        """Let `x` be this peer's own model again, as a merge or a whole turn needs."""
        has_last_weights = self._legs is not None and self._legs.has_last_weights
        self._legs = None
        if has_last_weights:
            self.put(self.model.memory.sent)
            self._has_last_weights = True

    # The correction.

    @contextmanager
    def editing_result(self, edit: EditResult | None) -> Iterator[None]:
        """See `CorrectsGradients`."""
        self._edit = edit
        try:
            yield
        finally:
            self._edit = None

    def correction_buffers(self) -> Correction:
        """Return the shared memory that the script reads, which is zero at first. Only the
        algorithm writes it, between turns. It is new after the script has brought more layers."""
        assert self.model.memory.correction is not None, "the job corrects no gradients"
        return self.model.memory.correction

    def correct_by(self, correction: Correction | None) -> None:
        """Make the script add this correction to its gradients in the next turn; None adds none."""
        shared = self.model.memory.correction
        self._has_correction = False
        self.has_gradient = False
        if shared is not None and correction is not None:
            shared.gradient.copy_(correction.gradient)  # torch skips a copy onto itself
            shared.lookahead.copy_(correction.lookahead)
            self._has_correction = True

    def take_mean_gradient(self) -> Tensor | None:
        """Return the last turn's mean gradient, or None. It is valid until the next `run`."""
        return self.model.memory.gradient if self.has_gradient else None

    def note_incomplete_rounds(self, count: int) -> None:
        """Take the number of successive rounds without a partner's gradient, and warn once."""
        if count == INCOMPLETE_ROUNDS:
            self._script.warnings.append(NO_PARTNER_GRADIENT)

    def _wait_one_turn(self) -> None:
        """In an async job, wait for as long as the last turn took. An async peer does not wait for
        its neighbours, so after its script has ended, it would use up all rounds at once."""
        if self._job.training.mode != "async":
            return
        until = time.monotonic() + self._last_turn_s
        while time.monotonic() < until and self._script.has_ended:
            self._server.serve()
            self.between_steps()

    @property
    def lr(self) -> float:
        self._refuse_gradients()

    def gradients(self, batches: int = 0) -> Tensor:
        self._refuse_gradients()

    def mean_gradients(self, batches: int) -> Tensor:
        self._refuse_gradients()

    def apply(self, gradients: Tensor, steps: int = 1) -> None:
        self._refuse_gradients()

    def _refuse_gradients(self) -> NoReturn:
        name = self._job.algorithm.name
        raise LearnerError(
            "job",
            OwnerMessage(
                f"{name} computes gradients itself, but a training script does its own steps",
                'write algorithm = "dpsgd"',
            ),
        )

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        """Replace the model, or `ranges` of it, by a copy of `x`, float32 [1, …]."""
        ranges = ranges or (slice(0, self.layout.dimension),)
        if x.data_ptr() != self.x.data_ptr():
            put(self.x, ranges, x)
        if self.is_streamed:  # the script only looks at `x`, or loads it whole after a reset
            return
        self._script.note_change(ranges)
        self._checked_norm = None
        self.model.has_weights = True
        self._has_last_weights = False
        self._unmixed = None

    @property
    def is_joint(self) -> bool:
        """Whether `x` is known to be an averaged model. Any change of `x` clears this flag."""
        return self._script.is_joint

    def mark_joint(self, is_joint: bool = True) -> None:
        """Set `is_joint`, which the script learns with its next model."""
        has_own_buffers = self._legs is not None and self._legs.has_own_buffers
        self._script.is_joint = is_joint and not has_own_buffers

    def reset_optimizer(self) -> None:
        """The model was replaced from outside. The optimizer is the script's and keeps its state,
        but the script drops the overlap: the steps that it has taken since its last turn.
        """
        self._script.drop_own_steps()
        if self.is_streamed:
            self.drop_last_weights()
            self._script.reload_model()

    def discard_steps(self) -> None:
        """Undo this round's steps in the script: it loads `x`, and drops their momentum."""
        self._script.reload_model()
        self._drops_momentum = True
        self._progress = Progress(losses=None, steps=0)
        self._requested_steps = 0
        self._finished_steps = 0

    def take_progress(self) -> Progress:
        """The loss and the metrics that the script reported in its last turn."""
        progress = self._progress
        self._progress = Progress(losses=None, steps=0)
        return replace(progress, ended=self._script.has_ended and not self.has_fragment)

    def losses_so_far(self) -> Tensor:
        """The mean loss of the turn, float32 [1], for weighting by quality, which is exp(−loss).

        It is infinite without steps. Raises LearnerError (job) if the script reports no loss."""
        if not self._progress.steps:
            return torch.tensor([math.inf])
        if self._progress.losses is None:
            raise LearnerError("job", "this job needs the losses: call peer.step(loss=loss)")
        return self._progress.losses

    def check(self) -> None:
        """Raise LearnerError (model) if a value from `put` is not finite. The script checks the
        values that it writes itself.
        """
        if self.is_streamed:  # a result lies within finite bounds
            return
        unchecked = self._script.changed_ranges
        # The guard needs the parameters' norm for the next turn anyway. If that norm is finite, so
        # are all parameters, and only the buffers after them remain to be checked.
        if unchecked and self.guard is not None:
            self._checked_norm = self._parameter_norm()
            if math.isfinite(self._checked_norm):
                unchecked = (slice(self.layout.trained, self.layout.dimension),)
        if not all(all(finite_rows(self.x[:, where])) for where in unchecked):
            raise LearnerError("model", NOT_FINITE)

    def _parameter_norm(self) -> float:
        return float(norm_of(self.x, self.layout.trained))

    def state(self, *, copy: bool = True) -> State:
        """The model or a copy of it, and what is known about the script and its last turns."""
        script_state = {
            SAMPLES_KEY: torch.tensor(self.samples),
            ENDED_KEY: torch.tensor(self._script.has_ended),
            JOINT_KEY: torch.tensor(self.is_joint),
        }
        if self.guard is not None:
            script_state |= self.guard.state()
        if self._unmixed is not None:
            script_state |= self._unmixed.state()
        return {**self.model.state(copy=copy), **script_state}

    def restore(self, state: State) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's state."""
        if "x" not in state or state["x"].shape != self.x.shape:
            raise LearnerError("checkpoint", ANOTHER_MODEL)
        self.put(state["x"])
        self._unmixed = UnmixedTurn.from_state(state)
        # Without the key, the model counts as joint unless it has an unmixed turn.
        self.mark_joint(bool(state.get(JOINT_KEY, self._unmixed is None)))
        self._script.drop_own_steps()
        if SAMPLES_KEY in state:
            self._script.samples = int(state[SAMPLES_KEY])
        self.model.restore(state)
        if self.guard is not None:
            self.guard.restore(state)
        self._script.has_ended = (
            ENDED_KEY in state and bool(state[ENDED_KEY]) and not self._server.is_attached
        )

    def module(self) -> nn.Module:
        """The model's tensors under the script's names."""
        return NamedTensors(self.layout, self.x[0])

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """What the script's `evaluate` returns for the current model; empty without a script.
        `data` and `keeps` are for the built-in trainer, and are ignored.
        """
        evaluation = self._evaluate()
        return [] if evaluation is None else [evaluation]

    def _evaluate(self, **fields: object) -> Evaluation | None:
        if not self._script.hello.evaluates or not self._server.is_attached:
            return None
        if self._is_working and self._script.hello.processes > 1:
            return None  # a script with several processes reads messages only between turns
        try:
            self._server.take("figures")  # drop the late answer to an evaluation that timed out
            self._script.send_with_model("evaluate", **fields)
            answer = self._server.receive("figures", limit_s=EVALUATION_S)
            self.evaluation_s = answer.get("seconds", math.inf)
            evaluation, problem = evaluation_of(answer, self._job.data.task)
            if problem:
                self._script.report_evaluation_problem(problem)
        except LearnerError:  # the script has ended; the next turn reports that
            return None
        return evaluation

    # Candidates for the owners' best model (`learner.protocol.candidates`).

    @property
    def best(self) -> str:
        """The script's argument `best`, with its sign; '' without one."""
        return self._script.hello.best

    def keep_personal(self, key: str, kept: Sequence[str]) -> None:
        """Let the script copy its personal tensors, because the model has become a candidate."""
        if self.best:
            with suppress(LearnerError):  # the script has ended
                self._server.send("keep", key=key, kept=kept)

    def evaluate_candidate(self, key: str, path: Path) -> Evaluation | None:
        """What the script's `evaluate` returns for the model in a file; `x` stays as it is."""
        if not self.best:
            return None
        with path.open("rb") as file:
            return self._evaluate(candidate=key, segments=[file.fileno()])
