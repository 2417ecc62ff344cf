"""Scales a script's steps in a job whose rounds have a fixed duration (`training.round_s`).

A *turn* is the script's local steps between two exchanges. The script ends it when the time is over
(`gossipd.script.by_clock`). Its change is then scaled as if all peers had taken the same number of
steps (`learner.job.pace`). A turn that was cut short, for example by the script's end, is scaled no
more than a whole one. So it counts by the work that was done.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from statistics import median_high

from gossipd.messages import Message as OwnerMessage
from gossipd.script.handshake import Hello
from gossipd.script.protocol import Message
from learner.errors import LearnerError
from learner.job import pace

FIXED_STEPS = "submit the job without training.round_s"
TOO_OLD = OwnerMessage(
    "the job has training.round_s, and the script's gossipd is too old to end a turn by the clock",
    f"upgrade gossipd in the script's environment, or {FIXED_STEPS}",
)
WHOLE_TURNS = OwnerMessage(
    "the job has training.round_s, but the fit of a Flower client cannot be ended by the clock",
    f'{FIXED_STEPS}; with training.mode = "async", no client waits for another',
)


def check_follows_clock(hello: Hello) -> None:
    """Raise LearnerError (script) if a script cannot end its turns by the clock."""
    if hello.follows_clock is None:
        raise LearnerError("script", TOO_OLD)
    if not hello.follows_clock:
        raise LearnerError("script", WHOLE_TURNS)


@dataclass(frozen=True, slots=True)
class Scaling:
    """The learner multiplies a turn's change by `stretch`. For `carry` and `counts`, see
    `gossipd.script.momentum.QuasiGlobalMomentum.rescale`."""

    stretch: float = 1.0
    carry: float = 0.0
    counts: float = 1.0


class TurnClock:
    """Computes how a script's turns are scaled. `effective`, `counted` and `scale` are those of
    `learner.algorithms.by_clock.RoundClock`."""

    def __init__(self) -> None:
        self.effective = 0
        self.counted = 0
        self.scale = 1.0
        self._momentum = 0.0  # of the script's optimizer, if it begins anew in each round
        self._turns = pace.ScriptTurns()
        self._whole_turn_steps: deque[int] = deque(maxlen=pace.RECENT)

    @property
    def usual_steps(self) -> int:
        """The steps of a whole turn, 0 before the first one."""
        return median_high(self._whole_turn_steps) if self._whole_turn_steps else 0

    @property
    def rate_share(self) -> float:
        """The factor for the script's learning rate in the next turn."""
        return pace.rate_share(self._usual_scale())

    def begin_round(self) -> None:
        """Forget the last turn's scaling, because this round may have no steps."""
        self.counted = 0
        self.scale = 1.0

    def end_turn(self, done: Message) -> Scaling:
        """Compute the scaling of a turn with at least one step, from the script's `done`."""
        steps = done["steps"]
        beta = done["momentum"]
        self._momentum = beta
        is_whole = self._turns.add(steps)
        self.counted = self.effective or steps
        self.scale = pace.scale(steps, self.counted, beta)
        if done["ends"] or not is_whole:
            self.scale = min(self.scale, self._usual_scale())
        else:
            self._whole_turn_steps.append(steps)
        stretch = self.scale / done["share"]
        missing = pace.carried(self.counted, beta) - self.scale * pace.carried(steps, beta)
        return Scaling(stretch, carry=missing / stretch / steps, counts=self.counted / steps)

    def _usual_scale(self) -> float:
        if not (self._whole_turn_steps and self.effective):
            return 1.0
        return pace.scale(self.usual_steps, self.effective, self._momentum)
