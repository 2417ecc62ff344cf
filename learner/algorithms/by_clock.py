"""Runs the built-in trainer's rounds by the clock (`training.round_s`), for one peer.

A fast peer takes more steps in a round than a slow one. So each peer multiplies its update by a
*scale*, about effective steps / own steps. Scaling afterwards is exact only for small learning
rates. So the clock predicts the scale, and applies some or all of it in advance, as the factor
`lr_share` on the learning rate.

Rules kept here:
- a round has at least one step, and takes a further step if that is expected to end in time;
- a round resumed from a checkpoint gets its remaining time, and its earlier steps are scaled too;
- buffers, such as BatchNorm statistics, are not a sum of steps, so they are not scaled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from statistics import median_high

import torch
from torch import Tensor

from learner.job import pace
from learner.job.settings import Job
from learner.training.device import CPU
from learner.training.local_training import LocalTraining, State
from learner.training.trainer import Trainer


class RoundClock:
    """Ends a round's steps when its time is over, and scales its update.

    For each round, the caller sets `effective` to the effective steps, iterates over `steps`, and
    calls `normalise`. Then `counted` is the number of steps to which the update was scaled, and
    `scale` is the total factor. While the peers' paces are unknown, `effective` is 0, and the
    update keeps its own number of steps.
    """

    def __init__(self, trainer: LocalTraining, job: Job, worked_s: Callable[[], float]) -> None:
        """`worked_s` gives the seconds of training since the round began or was resumed."""
        assert isinstance(trainer, Trainer)  # a training script has its own clock
        self._trainer = trainer
        self._job = job
        self._worked_s = worked_s
        self._start: Tensor | None = None  # the model before the steps, until they are scaled
        self._elapsed_s = 0.0  # the duration of the round so far
        self._lr_share = 1.0
        self._recent_steps: deque[int] = deque(maxlen=pace.RECENT)  # of the last rounds
        self.effective = self.counted = 0
        self.scale = 1.0

    @property
    def expected_steps(self) -> int:
        """How many steps the round in progress will have at its pace so far, for display."""
        done = self._trainer.steps_done
        round_s = self._job.training.round_s
        return max(done + 1, int(done * round_s / self._elapsed_s) if self._elapsed_s else 0)

    def steps(self) -> Iterator[None]:
        """Yields once for each step that the caller has to take."""
        trainer = self._trainer
        limit_s = self._job.training.round_s * (1 + 1e-9)  # a rounding error must not cost a step
        is_resumed = trainer.steps_done > 0  # `steps_done` counts the steps of this round
        if not is_resumed:
            self._start = trainer.x.to(CPU, copy=True)
            self._elapsed_s = 0.0
            self._lr_share = pace.rate_share(self._expected_scale())
        earlier_s = self._elapsed_s
        trainer.lr_share = self._lr_share
        while True:
            yield
            self._elapsed_s = earlier_s + self._worked_s()
            done = trainer.steps_done
            would_end_late = self._elapsed_s * (done + 1) / done > limit_s
            # A resumed round without `_start` was saved after `normalise`. It has taken the one
            # step above only to have a loss to report.
            was_complete = self._start is None
            if would_end_late or was_complete or done >= pace.MAX_STEPS:
                return

    def normalise(self, momentum: Tensor | None = None) -> None:
        """Scale the round's update to the effective number of steps.

        An algorithm that sets the optimizer's momentum anew in each round, as qg-dsgdm does, passes
        that initial `momentum`, float32 [1, d].
        """
        trainer = self._trainer
        beta = self._job.restarted_momentum  # that momentum's factor; 0 for other algorithms
        start = self._start
        done = trainer.steps_done
        share = self._lr_share
        self._start = None
        self._lr_share = 1.0
        trainer.lr_share = 1.0
        self._recent_steps.append(done)
        self.counted = self.effective or done
        self.scale = pace.scale(done, self.counted, beta)
        if start is None or (self.counted == done and share == 1):
            return
        # The learning rate has already applied the factor `share`.
        scaled = start.lerp(trainer.x.cpu(), self.scale / share)
        if momentum is not None:
            # `scale` is right for the move that the gradients cause. The steps also move along the
            # initial momentum, by `carried(k)` in k steps. Correct that move to what `counted`
            # steps give, so that it is equal at all peers.
            missing = pace.carried(self.counted, beta) - self.scale * pace.carried(done, beta)
            scaled -= trainer.lr * missing * momentum.cpu()
        trained = trainer.layout.trained  # the number of values before the buffers
        trainer.put(scaled[:, :trained], (slice(0, trained),))

    def state(self) -> State:
        """Return what a round in progress needs to resume. No tensor in it is changed later."""
        if self._start is None:
            return {}
        time_and_share = torch.tensor([self._elapsed_s, self._lr_share], dtype=torch.float64)
        return {"start": self._start, "place": time_and_share}

    def restore(self, state: State) -> None:
        """The inverse of `state`."""
        self._start = state["start"] if state else None
        self._elapsed_s, self._lr_share = state["place"].tolist() if state else (0.0, 1.0)
        self._trainer.lr_share = 1.0

    def _expected_scale(self) -> float:
        """Predict this round's `scale` from the steps of the last rounds."""
        if not (self._recent_steps and self.effective):
            return 1.0
        return pace.scale(
            median_high(self._recent_steps), self.effective, self._job.restarted_momentum
        )
