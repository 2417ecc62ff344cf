"""Lets a script take the local steps, in place of the built-in trainer.

`dialog` has the messages of a turn, `legs` what streaming adds, and `scores` the evaluations.

Rules kept here:
- the script's steps do not change `x`. So snapshots, exports and checkpoints during a turn give the
  model of the last exchange, and the script trains on meanwhile;
- a turn that fails before `write` changes nothing. If the script ends while it writes, only some
  tensors of `x` have this turn's values;
- a turn that is in a checkpoint is not repeated (`learner.script.unmixed_turn`);
- a script that has ended before the job leaves its last model, which further rounds mix.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import torch
from torch import Tensor, nn

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import Message
from learner.aggregation.mean import finite_rows
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.plans import UNPLANNED
from learner.job.settings import Job
from learner.job.streaming import WHOLE, Fragment, Leg
from learner.model.fragments import Ranges, put
from learner.model.vector import ANOTHER_MODEL, Layout
from learner.script.answers import finite_metrics
from learner.script.attachment import NOT_FINITE, AttachedScript, OnWaiting
from learner.script.dialog import NO_PLAN, Dialog, Request
from learner.script.legs import Legs
from learner.script.personal import EarlierRuns
from learner.script.run_model import RunModel
from learner.script.scores import Scores
from learner.script.server import NO_SCRIPT
from learner.script.shared_model import NamedTensors
from learner.script.unmixed_turn import UnmixedTurn
from learner.training.evaluation import Evaluation
from learner.training.local_training import (
    Correction,
    EditResult,
    Progress,
    State,
    remembered_offset,
)

ONLY_MIXING = (
    "this peer only mixes now, because its privacy budget affords no more steps or the job's last"
    " rounds settle; the script waits. See gossipctl status"
)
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
OFFSET_KEY = "script.offset_round"  # only if there is one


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
        has_private_steps: bool = False,
    ) -> None:
        """Listen for scripts at the socket `path`. Raises LearnerError.

        `run` is the folder of the checkpoints. `known` is the layout of an earlier script. Without
        it, this blocks until a script attaches, and calls `wait` regularly with the reason.
        """
        self.model = RunModel(job, known, has_private_steps=has_private_steps)
        self.is_held_back = False  # whether the guard has discarded this round's turn
        # Called regularly during a turn, so that the learner can answer other commands.
        self.between_steps: Callable[[], None] = lambda: None
        self._job = job
        self._round = 0  # the first round of the turn
        self.turn = UNPLANNED  # the turn's span and overlap, which the caller sets before `begin`
        self.leg: Leg | None = None  # the same for a streamed turn's next steps
        self.has_fragment = False  # whether there is a change to send, even without steps
        self.fixed_from = 0
        self.offset_round = 0
        self.has_batch_norm = False
        self._incomplete_rounds = 0
        self._drawn = 0
        self._progress = Progress(losses=None, steps=0)  # what is not reported yet
        # The last turn, if `x` has its result and has not been mixed since. Checkpoints include it.
        self._unmixed: UnmixedTurn | None = None
        self._rests = False
        # A round usually has one call of `run`, and so one turn. A user's algorithm may make more.
        self._requested_steps = 0  # the sum of the arguments of `run` in this round
        self._finished_steps = 0  # the steps that the script took in this round's finished turns
        self._last_turn_s = 0.0
        self._scheduled_rate = 0.0  # the sampling rate for which the noise was chosen
        self.attached = AttachedScript(
            job, self.model, part=part, path=path, run=run, earlier=earlier
        )
        self.legs = Legs(self.model, self.attached, is_fixed=job.plan.is_fixed)
        self.dialog = Dialog(job, self.model, self.attached, self.legs)
        self.scores = Scores(job, self.attached, self.dialog)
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
        return (self.attached.samples,)

    # The script.

    def wait_for_script(self, wait: OnWaiting) -> None:
        self.attached.wait(wait, on_grown=self.dialog.reset_guard)

    def tell(self, kind: str, reason: str) -> None:
        """Send the script `pause`, `resume`, `say`, `finish` or `refuse`. A script that attaches
        after `finish` gets that message at once."""
        if kind == "finish" and not self.dialog.is_working:
            # With a delay, the script has taken further steps since its last turn. It must end with
            # the shared model instead.
            self.attached.reload_model()
            # Secure aggregation has undone any unfinished round, so `x` is the joint model.
            if self.model.is_all_or_nothing:
                self.mark_joint()
        self.attached.tell(kind, reason)

    def close(self) -> None:
        """End the connection to the script, which looks for another learner then."""
        self.attached.server.close()
        self.model.close()

    # Training.

    @property
    def round_steps(self) -> int:
        """Optimizer steps per round. With training.round_s, this is the expected number."""
        if self.dialog.clock is not None:
            # The turn ends by the clock, so expect at least one more step than is done.
            return max(self.steps_done + 1, self.dialog.clock.usual_steps)
        return self._job.training.local_steps * self.turn.span

    @property
    def steps_done(self) -> int:
        earlier = 0 if self.leg is None else self.leg.first_step
        return (
            earlier
            + self._finished_steps
            + (self.attached.server.steps if self.dialog.is_working else 0)
        )

    @property
    def drawn(self) -> int:
        """How many samples this round's steps have drawn; 0 if that is not known."""
        return self._drawn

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
        return self.attached.hello.sampling_rate

    def use_noise(self, noise: float) -> None:
        """Set the noise multiplier for a private script's next turns."""
        self.dialog.noise = noise
        self._scheduled_rate = self.rate

    @property
    def resumed_span(self) -> int:
        """The span of the unmixed turn in a restored checkpoint; 1 without such a turn."""
        return 1 if self._unmixed is None else self._unmixed.span

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start the turn that ends with round `round`. If it `rests`, the script waits."""
        if rests and not self._rests and not self.attached.has_ended:
            self.tell("say", ONLY_MIXING)
        self._round = round - self.turn.span + 1
        self._rests = rests
        self._requested_steps = 0
        self._finished_steps = 0
        self.is_held_back = False
        self.has_fragment = False
        if self.dialog.clock is not None:
            self.dialog.clock.begin_round()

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
        if self.attached.has_ended:
            self._wait_one_turn()  # a new script may attach meanwhile
        if self.attached.has_ended:
            self.has_fragment |= self.legs.offer_last_weights(
                self.leg.fragment if self.leg else WHOLE
            )
            self.dialog.has_gradient = False
        if self._rests or self.attached.has_ended:
            return
        self.legs.drop_last_weights()
        if self.leg is not None and not self.attached.hello.can_stream:
            if not self.attached.is_attached():
                raise LearnerError("script", NO_SCRIPT)
            self.attached.reload_model()
            return  # the next turn is not streamed, because this peer reports that it cannot be
        # The privacy noise was chosen for one sampling rate, and is not valid for another rate.
        if self._job.privacy.active and self.rate != self._scheduled_rate:
            raise LearnerError("script", "another script is attached, with other batches")
        self.attached.send_warnings()
        if self._resume_turn():
            return
        try:
            self._give_turn(steps)
        except LearnerError:
            # A script that has sent `left` has ended on purpose, which is no error.
            if not self.attached.server.take("left"):
                raise
            self.attached.has_ended = True

    def _give_turn(self, steps: int) -> None:
        began = time.monotonic()
        done = self.dialog.take_turn(self._request(steps), self.leg, self.between_steps)
        self.is_held_back = done["is_undone"] or not (done["writes"] or done["ends"])
        self.has_fragment = self.leg is not None and done["writes"]
        self._last_turn_s = time.monotonic() - began
        self._note_progress(done)
        # Remember the turn for checkpoints. With secure aggregation, they have the model from
        # before the turn instead, so a restart must repeat it.
        is_in_checkpoints = self.leg is None and not self.model.is_all_or_nothing
        if done["steps"] and not self.attached.has_ended and is_in_checkpoints:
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
        if not self.attached.is_attached():
            raise LearnerError("script", NO_SCRIPT)
        self._unmixed = replace(turn, is_restored=False)
        self._progress = turn.progress
        self._drawn = turn.drawn
        return True

    def _request(self, steps: int) -> Request:
        """Say which rounds the script trains, and which overlap follows."""
        # A private script takes no steps during the exchange.
        fixed_overlap = 0 if self._job.privacy.active else self._job.training.delay
        if self.turn.is_planned and self.attached.hello.follows_plans and not fixed_overlap:
            overlap = self.turn.overlap if self.leg is None else self.leg.overlap
            return Request(self._round, steps, self.turn.span, overlap, self.fixed_from)
        # The script trains one round. A longer turn may have been planned for an earlier script,
        # which could follow plans. This script then trains only the last round of that turn.
        last_round = self._round + self.turn.span - 1
        return Request(last_round, steps, NO_PLAN, fixed_overlap, self.fixed_from)

    def _note_progress(self, done: Message) -> None:
        script = self.attached
        script.has_ended = done["ends"]
        script.needs_whole_turn = done["grows"]
        self.has_batch_norm |= bool(done.get("batch_norm"))
        if done.get("offset") and not self.offset_round:
            # The others may begin their next turn before they hear of it.
            self.offset_round = self._round + 2 * self.turn.span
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

    def begin_streaming(self, *, sent: Fragment | None, has_joint_buffers: bool) -> None:
        """See `Legs.begin`."""
        self.legs.begin(sent=sent, has_joint_buffers=has_joint_buffers)
        self._unmixed = None
        self.dialog.checked_norm = None

    # The correction.

    @contextmanager
    def editing_result(self, edit: EditResult | None) -> Iterator[None]:
        """See `CorrectsGradients`."""
        self.dialog.edit = edit
        try:
            yield
        finally:
            self.dialog.edit = None

    def correction_buffers(self) -> Correction:
        """Return the shared memory that the script reads, which is zero at first. Only the
        algorithm writes it, between turns. It is new after the script has brought more layers."""
        assert self.model.memory.correction is not None, "the job corrects no gradients"
        return self.model.memory.correction

    def correct_by(self, correction: Correction | None) -> None:
        """Make the script add this correction to its gradients in the next turn; None adds none."""
        shared = self.model.memory.correction
        self.dialog.has_correction = False
        self.dialog.has_gradient = False
        if shared is not None and correction is not None:
            shared.gradient.copy_(correction.gradient)  # torch skips a copy onto itself
            shared.lookahead.copy_(correction.lookahead)
            self.dialog.has_correction = True

    def take_mean_gradient(self) -> Tensor | None:
        """Return the last turn's mean gradient, or None. It is valid until the next `run`."""
        return self.model.memory.gradient if self.dialog.has_gradient else None

    def note_incomplete_rounds(self, count: int) -> None:
        """Take the number of successive rounds without a partner's gradient, and warn once."""
        if count == INCOMPLETE_ROUNDS != self._incomplete_rounds:
            self.attached.warnings.append(NO_PARTNER_GRADIENT)
        self._incomplete_rounds = count

    def _wait_one_turn(self) -> None:
        """In an async job, wait for as long as the last turn took. An async peer does not wait for
        its neighbours, so after its script has ended, it would use up all rounds at once."""
        if self._job.training.mode != "async":
            return
        until = time.monotonic() + self._last_turn_s
        while time.monotonic() < until and self.attached.has_ended:
            self.attached.server.serve()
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
        if self.legs.is_streamed:  # the script only looks at `x`, or loads it whole after a reset
            return
        self.attached.note_change(ranges)
        self.dialog.checked_norm = None
        self.model.has_weights = True
        self.legs.drop_last_weights()
        self._unmixed = None

    def mark_joint(self, is_joint: bool = True) -> None:
        """Say whether `x` is an averaged model. The script learns that with its next model, and any
        change of `x` clears it."""
        self.attached.is_joint = is_joint and not self.legs.has_own_buffers

    def reset_optimizer(self) -> None:
        """The model was replaced from outside. The optimizer is the script's and keeps its state,
        but the script drops the overlap: the steps that it has taken since its last turn.
        """
        self.legs.drop_last_weights()
        self.attached.reload_model()

    def discard_steps(self) -> None:
        """Undo this round's steps in the script: it loads `x`, and drops their momentum."""
        self.attached.reload_model()
        self.dialog.drops_momentum = True
        self._progress = Progress(losses=None, steps=0)
        self._requested_steps = 0
        self._finished_steps = 0

    def take_progress(self) -> Progress:
        """The loss and the metrics that the script reported in its last turn."""
        progress = self._progress
        self._progress = Progress(losses=None, steps=0)
        return replace(progress, ended=self.attached.has_ended and not self.has_fragment)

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
        unchecked = self.attached.changed_ranges
        # The guard needs the parameters' norm for the next turn anyway. If that norm is finite, so
        # are all parameters, and only the buffers after them remain to be checked.
        if unchecked and self.dialog.guard is not None:
            self.dialog.checked_norm = self.dialog.parameter_norm()
            if math.isfinite(self.dialog.checked_norm):
                unchecked = (slice(self.layout.trained, self.layout.dimension),)
        if not all(all(finite_rows(self.x[:, where])) for where in unchecked):
            raise LearnerError("model", NOT_FINITE)

    def state(self, *, copy: bool = True) -> State:
        """The model or a copy of it, and what is known about the script and its last turns."""
        script_state = {
            SAMPLES_KEY: torch.tensor(self.samples),
            ENDED_KEY: torch.tensor(self.attached.has_ended),
            JOINT_KEY: torch.tensor(self.attached.is_joint),
        }
        if offset_round := remembered_offset(self):
            script_state[OFFSET_KEY] = torch.tensor(offset_round)
        if self.dialog.guard is not None:
            script_state |= self.dialog.guard.state()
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
        self.attached.reload_model()
        if SAMPLES_KEY in state:
            self.attached.samples = int(state[SAMPLES_KEY])
        self.offset_round = int(state.get(OFFSET_KEY, 0))
        self.model.restore(state)
        if self.dialog.guard is not None:
            self.dialog.guard.restore(state)
        self.attached.has_ended = (
            ENDED_KEY in state and bool(state[ENDED_KEY]) and not self.attached.server.is_attached
        )

    def module(self) -> nn.Module:
        """The model's tensors under the script's names."""
        return NamedTensors(self.layout, self.x[0])

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """What the script's `evaluate` returns for the current model; empty without a script.
        `data` and `keeps` are for the built-in trainer, and are ignored.
        """
        evaluation = self.scores.evaluate()
        return [] if evaluation is None else [evaluation]
