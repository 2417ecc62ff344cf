"""A training script in the place of the built-in trainer.

Rules kept here:
- the model `x` does not change while the script works. So snapshots, exports and checkpoints during
  a turn give the model of the last completed round, and the script trains on meanwhile;
- at the end of a turn the script writes its weights to `x`. A turn that fails before changes
  nothing. If the script ends while it writes, some tensors of `x` are those of this turn;
- a script that has ended before the job leaves its last model, which further rounds mix;
- a turn that the guard holds back changes nothing, and has no steps;
- of a private script, no more steps are taken in than the daemon has counted for the turn.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import torch
from torch import Tensor, nn

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import Message
from gossipd.script.tensors import distance
from learner.aggregation.mean import finite_rows
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.model.fragments import Ranges, put
from learner.model.vector import ANOTHER_MODEL, Layout
from learner.script import folder
from learner.script.answers import evaluation_of, finite
from learner.script.by_clock import Scaling, TurnClock
from learner.script.greeting import (
    UNCORRECTED,
    check_hello,
    privacy_warnings,
    script_mu,
    welcome,
    why_uncorrected,
)
from learner.script.outliers import TurnGuard
from learner.script.run_model import RunModel
from learner.script.server import NO_SCRIPT, ScriptServer
from learner.script.shared_model import NamedTensors
from learner.training.evaluation import Evaluation
from learner.training.local_training import Correction, Progress, State

RESTS = (
    "this peer only mixes now, because its privacy budget affords no more steps or the job's last"
    " rounds settle; the script waits. See gossipctl status"
)
TOO_MANY_STEPS = "the private script has taken {} steps where {} were counted; they are not sent"
GOES_ON = "this script's weights are replaced by the model that this peer has in the run"
NO_FOLDER = "this model cannot be exported as a folder: the daemon cannot store its files ({})"
NO_PARTNER_GRADIENT = (
    "a partner sends a model but no gradients, so the joint model may lose most of what scaffold"
    " gains. That partner's script says why"
)
INCOMPLETE_ROUNDS = 3  # a single round may lack a gradient after an accident
NOT_FINITE = (
    "the script's weights are not finite: training diverged; lower its learning rate or clip its"
    " gradients"
)


# A checkpoint's tensors.
SAMPLES, ENDED = "script.samples", "script.ended"
EVALUATION_S = 600.0  # after this time, a round has no evaluation


class ScriptTrainer:
    """Lets a training script do the local steps of one peer (n = 1)."""

    fails_unchanged = True

    def __init__(
        self,
        job: Job,
        *,
        part: int,
        path: Path,
        run: Path,
        known: Layout | None,
        wait: Callable[[str], None],
    ) -> None:
        """Listen for scripts at the socket `path`; `run` is the folder of the checkpoints. `known`
        is the layout of an earlier script; without it, wait for the first one. `wait` is called
        regularly meanwhile, with the reason. Raises LearnerError."""
        self.samples: tuple[int, ...] = (1,)
        self.model = RunModel(job, known)
        self.clock = TurnClock() if job.training.round_s else None
        self.guard = TurnGuard(is_private=job.privacy.active) if job.training.guard else None
        self.is_held_back = False  # this round's turn
        self.between_steps: Callable[[], None] = lambda: None
        self._job, self._part, self._run = job, part, run
        self._round = 0
        self._norm = 0.0  # of the parameters before the turn, for the guard
        self._version = 0  # the version of `x`; the script takes in one that it does not have
        self._changed: Ranges = ()  # what was put into `x` since the last message to the script
        self._replaces = True  # whether the script has to drop its own steps
        self._discards = False  # and its optimizer's momentum, before its next turn
        self._batch_size = self._drawn = 0  # samples of a step and of the last turn, if it tells
        self._evaluates, self._told_problem = False, ""
        self._finished = ""  # why, once the job is finished
        self._progress = Progress(None, 0)
        self._is_working = False  # whether a turn is under way
        self._rests = False
        self._has_ended, self._turn_s = False, 0.0  # the script, and how long its last turn took
        self._rate, self._noise = 0.0, 0.0  # of a private script
        self._planned_rate = 0.0  # that of the noise
        self._warnings: list[str] = []  # for the script, before its first turn
        self._processes = 1  # of the script
        self._has_correction = False  # whether the shared memory has one for the next turn
        self._has_gradient = False  # or the mean gradient of the last turn
        self._server = ScriptServer(path, self._greet, self._keep)
        if known is None:
            self.wait_for_script(wait)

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

    # The script.

    def wait_for_script(self, wait: Callable[[str], None]) -> None:
        """Wait until a script is attached."""
        model = self.model
        while not self._server.is_attached or not model.has_weights or model.grown is not None:
            self._server.serve()
            if not self._server.is_attached:
                model.grown, refused = None, self._server.refused  # one may attach during the wait
                wait(f"{NO_SCRIPT}; the last one was refused: {refused}" if refused else NO_SCRIPT)
            elif model.grown is not None and self._server.take("ready"):
                model.grow()
                if self.guard is not None:
                    self.guard.forget()
            elif not model.has_weights and self._server.take("ready"):
                with contextlib.suppress(LearnerError):
                    self._check_script(all(finite_rows(self.x)))
                    model.has_weights = True

    @property
    def idle_sources(self) -> dict[Any, Callable[[], None]]:
        """What to call between commands, by the socket that is then readable."""
        return {self._server.listener: self._accept}

    def tell(self, word: str, reason: str) -> None:
        """Tell the script to `pause`, `resume` or `finish`, or that it is refused (`refuse`). One
        that attaches after `finish` is told so at once."""
        if word == "finish":
            self._finished = reason
        if word == "finish" and not self._is_working:
            # With a delay, the script has done further steps since its last turn.
            self._replaces = True
            self._version += 1
        if self._server.is_attached:
            with contextlib.suppress(LearnerError):  # it has just ended
                self._send(word, reason=reason)
        if word == "refuse":
            self._server.drop(refused=reason)

    def close(self) -> None:
        """End the connection to the script, which looks for another learner then."""
        self._server.close()
        self.model.close()

    def _accept(self) -> None:
        self._server.accept()
        if self._finished and self._server.is_attached:
            self._send("finish", reason=self._finished)

    def _greet(self, hello: Message) -> tuple[Message, Sequence[int]]:
        """See `server.Greet`."""
        check_hello(self._job, hello)
        if self.clock is not None:
            self.clock.admit(hello)
        memory = self.model.admit(hello)
        has_grown = memory is not self.model.memory
        starts = has_grown or not self.model.has_weights
        fields = welcome(self._job, hello, part=self._part, starts=starts)
        descriptors = memory.descriptors_for(corrects=fields["corrects"])
        if has_grown:  # the script attaches again, to the learner that begins with these layers
            return fields, descriptors
        self.samples, self._processes = (hello["samples"],), hello["processes"]
        self._evaluates, self._replaces = hello["evaluates"], True
        self._told_problem = ""
        self._batch_size = hello.get("batch_size", 0) if hello["samples"] > 1 else 0
        self._rate, self._has_ended = hello["rate"], False
        self._warnings = privacy_warnings(self._job, hello)
        if reason := why_uncorrected(self._job, hello):
            self._warnings.append(UNCORRECTED.format(reason))
        if self.model.has_weights:
            self._warnings.append(GOES_ON)
        return fields, descriptors

    def _keep(self, archive: int) -> None:
        """Store how the script's library saves its model, for exports."""
        memory = self.model.memory if self.model.grown is None else self.model.grown[0]
        try:
            folder.keep(archive, self._run, memory.layout.digest)
        except OSError as error:
            self._warnings.append(NO_FOLDER.format(error.strerror or error))

    def _send(self, kind: str, **fields: object) -> None:
        """Send a message with the version of the model that it needs."""
        changed = [(part.start, part.stop) for part in self._changed]
        self._server.send(
            kind, model=self._version, replace=self._replaces, changed=changed, **fields
        )
        self._replaces, self._changed = False, ()

    # Training.

    @property
    def round_steps(self) -> int:
        """Optimizer steps per round; by the clock, as many as are expected."""
        if self.clock is not None:
            return max(self.steps_done + 1, self.clock.usual_steps)
        return self._job.training.local_steps

    @property
    def steps_done(self) -> int:
        """The number of steps done in this round."""
        return self._server.steps

    @property
    def drawn(self) -> int:
        """See LocalTraining."""
        return self._drawn

    @property
    def is_working(self) -> bool:
        """Whether a turn is under way, so that the script's weights are not `x`."""
        return self._is_working

    @property
    def steps_left(self) -> int:
        """All of them: a script repeats an interrupted turn."""
        return 0 if self._rests else self._job.training.local_steps

    @property
    def rate(self) -> float:
        """See LocalTraining."""
        return self._rate

    def use_noise(self, noise: float) -> None:
        """See LocalTraining."""
        self._noise, self._planned_rate = noise, self._rate

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start round `round` (from 1). If it `rests`, the script waits."""
        if rests and not self._rests and not self._has_ended:
            self.tell("say", RESTS)
        self._round, self._rests = round, rests
        self.is_held_back = False
        if self.clock is not None:
            self.clock.begin_round()

    def repeat(self) -> None:
        """No-op: a script does all steps of a turn anyway."""

    def run(self, steps: int) -> None:
        """One turn of the script. Raises LearnerError (script) if it is not there or ends."""
        if not self.model.has_weights:
            raise LearnerError("script", NO_SCRIPT)
        if self._has_ended:
            self._let_others_train()
        if self._rests or self._has_ended:
            return
        if self._job.privacy.active and self._rate != self._planned_rate:
            raise LearnerError("script", "another script is attached, with other batches")
        while self._warnings:
            self._server.send("say", reason=self._warnings.pop())
        training = self._job.training
        delay = 0 if self._rate else training.delay
        judges = self.guard is not None and not self._job.privacy.active
        self._norm = 0.0 if self.guard is None else float(self.x[0, : self.layout.trained].norm())
        self._send(
            "turn",
            round=self._round,
            rounds=training.rounds,
            steps=steps,
            delay=delay,
            noise=self._noise,
            clip=self._job.privacy.clip,
            mu=script_mu(self._job),
            corrected=self._has_correction,
            discards=self._discards,
            seconds=training.round_s,
            share=1.0 if self.clock is None else self.clock.rate_share,
            judges=judges,
            norm=self._norm,
        )
        self._discards = False
        self._is_working, began = True, time.monotonic()
        try:
            done = self._server.receive("done", self.between_steps)
            self._check_script(done["finite"] or bool(done.get("sizes")))  # else the guard judges
            if self._rate and done["steps"] > steps:
                self._refuse(TOO_MANY_STEPS.format(done["steps"], steps))
            if self.guard is not None:
                self.guard.note_finding(done)
            if done["steps"] and not self._take_turn(done):
                self.is_held_back = True
                done |= {"steps": 0, "loss": None, "figures": {}}
            elif not done["steps"] and not done.get("ends"):  # by the script's own guard
                self.is_held_back = True
        finally:
            self._is_working = False
        self._has_ended, self._turn_s = done.get("ends", False), time.monotonic() - began
        self.samples = (done.get("samples") or self.samples[0],)
        # Only clients of Flower tell their samples after a turn, which is their whole training.
        self._drawn = done.get("samples") or done["steps"] * self._batch_size
        has_loss = done["loss"] is not None and math.isfinite(done["loss"])
        losses = torch.tensor([done["loss"]]) if has_loss else None
        self._progress = Progress(losses, done["steps"], finite(done["figures"]))

    def _take_turn(self, done: Message) -> bool:
        """Take in the script's weights. Returns False if the guard holds them back."""
        if self.guard is None:
            self._take_weights(done)
            return True
        if not done.get("sizes"):
            return self._take_unmeasured_turn(done, self.guard)
        if not self.guard.holds_back(done, self._norm):
            self._take_weights(done)
            return True
        if self.guard.has_diverged:
            self.guard.take_warning(self._round)  # the refusal says more
            self._refuse(NOT_FINITE)
        self._replaces = True
        self._version += 1
        self._send("undo")
        self._server.receive("undone")  # the mixing must not change `x` while the script reads it
        return False

    def _take_unmeasured_turn(self, done: Message, guard: TurnGuard) -> bool:
        """Do `_take_turn` for a script with an older gossipd, which needs a copy of the model."""
        start = self.x.clone()
        self._take_weights(done)
        before = start[0, : self.layout.trained]
        sizes = {"change": distance(self.x[0, : self.layout.trained], before)}
        if not guard.holds_back(done | {"sizes": sizes}, self._norm):
            return True
        self.put(start)
        self.discard_steps()
        return False

    def _take_weights(self, done: Message) -> None:
        """Let the script write its weights. By the clock, scale the change of its parameters:
        averaged buffers are statistics, and no sum of steps."""
        scaling = Scaling() if self.clock is None else self.clock.end_turn(done)
        parameters = self.x[:, : self.layout.trained]
        start = None if scaling.stretch == 1 else parameters.clone()
        self._server.send("write", carry=scaling.carry, counts=scaling.counts)
        self._has_gradient = bool(self._server.receive("written").get("gradient"))
        if start is not None:
            self.put(start.lerp_(parameters, scaling.stretch), (slice(0, self.layout.trained),))

    def correct_by(self, correction: Correction | None) -> None:
        """See CorrectsGradients."""
        shared = self.model.memory.gradient
        self._has_correction = False
        self._has_gradient = False
        if shared is not None and correction is not None:
            torch.cat(
                [correction.gradient, correction.lookahead], 1, out=shared.view(torch.bfloat16)
            )
            self._has_correction = True

    def take_mean_gradient(self) -> Tensor | None:
        """See CorrectsGradients. The next `correct_by` overwrites it."""
        return self.model.memory.gradient if self._has_gradient else None

    def note_incomplete_rounds(self, count: int) -> None:
        """Tell the owner if a partner has sent no gradient in so many successive rounds."""
        if count == INCOMPLETE_ROUNDS:
            self._warnings.append(NO_PARTNER_GRADIENT)

    def _let_others_train(self) -> None:
        """An asynchronous peer waits for nobody. Without its own training, it would have done all
        rounds of the job at once."""
        until = time.monotonic() + self._turn_s * (self._job.training.mode == "async")
        while time.monotonic() < until and self._has_ended:
            self._server.serve()
            self.between_steps()

    def _check_script(self, is_finite: bool) -> None:
        """Refuse a script whose weights are not finite. Its optimizer's state is lost too, so that
        only a new process can continue."""
        if not is_finite:
            self._refuse(NOT_FINITE)

    def _refuse(self, reason: str) -> NoReturn:
        self.tell("refuse", reason)
        raise LearnerError("script", reason)

    @property
    def lr(self) -> float:
        """Raises LearnerError (job)."""
        self._needs_gradients()

    def gradients(self, batches: int = 0) -> Tensor:
        """Raises LearnerError (job)."""
        self._needs_gradients()

    def mean_gradients(self, batches: int) -> Tensor:
        """Raises LearnerError (job)."""
        self._needs_gradients()

    def apply(self, gradients: Tensor, steps: int = 1) -> None:
        """Raises LearnerError (job)."""
        self._needs_gradients()

    def _needs_gradients(self) -> NoReturn:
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
        self._changed += ranges
        self._version += 1
        self.model.has_weights = True

    def reset_optimizer(self) -> None:
        """The script drops the steps that it has done since."""
        self._replaces = True

    def discard_steps(self) -> None:
        """The script takes in the whole model, and drops its optimizer's momentum."""
        self._replaces = self._discards = True
        self._version += 1
        self._progress = Progress(None, 0)

    def take_progress(self) -> Progress:
        """The loss and the figures that the script reported in its last turn."""
        progress, self._progress = self._progress, Progress(None, 0)
        return replace(progress, ended=self._has_ended)

    def losses_so_far(self) -> Tensor:
        """The mean loss of the turn, float32 [1]. Raises LearnerError (job) if the script reports
        none. A round without steps has an infinite loss, so that its quality is 0."""
        if not self._progress.steps:
            return torch.tensor([math.inf])
        if self._progress.losses is None:
            raise LearnerError("job", "this job needs the losses: call peer.step(loss=loss)")
        return self._progress.losses

    def check(self) -> None:
        """Raises LearnerError (model) if a weight that was put into the model is not finite. The
        script has checked its own."""
        if not all(all(finite_rows(self.x[:, part])) for part in self._changed):
            raise LearnerError("model", NOT_FINITE)

    def state(self, *, copy: bool = True) -> State:
        """The model or a copy of it, and the size of the script's training set."""
        own = {SAMPLES: torch.tensor(self.samples), ENDED: torch.tensor(self._has_ended)}
        if self.guard is not None:
            own |= self.guard.state()
        return {**self.model.state(copy=copy), **own}

    def restore(self, state: State) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's state."""
        if "x" not in state or state["x"].shape != self.x.shape:
            raise LearnerError("checkpoint", ANOTHER_MODEL)
        self.put(state["x"])
        self._replaces = True
        if SAMPLES in state:
            self.samples = (int(state[SAMPLES]),)
        self.model.restore(state)
        if self.guard is not None:
            self.guard.restore(state)
        self._has_ended = ENDED in state and bool(state[ENDED]) and not self._server.is_attached

    def module(self) -> nn.Module:
        """The model's tensors under the script's names."""
        return NamedTensors(self.model.memory)

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """What the script's `evaluate` returns for the current model; empty without a script."""
        if not self._evaluates or not self._server.is_attached:
            return []
        if self._is_working and self._processes > 1:  # they look for messages between turns only
            return []
        try:
            self._server.take("figures")  # of an evaluation that was given up
            self._send("evaluate")
            answer = self._server.receive("figures", limit_s=EVALUATION_S)
            seen, problem = evaluation_of(answer, self._job.data.task)
            if problem and problem != self._told_problem:
                self._told_problem = problem
                self._server.send("say", reason=problem)
        except LearnerError:  # the script has ended; the next turn reports that
            return []
        return [seen]
