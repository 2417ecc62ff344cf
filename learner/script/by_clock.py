"""Scales a script's updates in rounds by the clock.

The script ends its turn when the time is over (`gossipd.script.optimization.by_clock`), so a fast
peer takes more steps than a slow peer. To balance this, `ScriptTrainer` multiplies each turn's
change of the weights by a factor that this module computes. The result is as if all peers had taken
the effective steps (`learner.job.pace`).

A turn can be cut short, for example when the script ends. Its factor is then limited to the factor
of a full-length turn, so that a few steps are not blown up to a whole round's update.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from statistics import median_high

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import Message
from learner.job import pace

FIXED_STEPS_HINT = "submit the job with training.round_s = 0"
FLOWER_IGNORES_CLOCK = OwnerMessage(
    "the job has training.round_s, but the fit of a Flower client cannot be ended by the clock",
    f'{FIXED_STEPS_HINT}; with training.mode = "async", no client waits for another',
)


@dataclass(frozen=True, slots=True)
class Scaling:
    """How one turn is scaled. The defaults change nothing."""

    stretch: float = 1.0  # the learner multiplies the turn's change of the weights by this factor
    # The last two fields are for a script with quasi-global momentum m. Before the stretch, it
    # moves its weights by −carry · m · (the sum of the turn's learning rates).
    carry: float = 0.0
    counts: float = 1.0  # how many effective steps each real step stands for


class TurnClock:
    """Computes the scaling of each turn, and remembers how many steps recent turns had."""

    def __init__(self) -> None:
        self.effective = 0  # the effective steps, set by the caller before each round; 0 if unknown
        self.counted = 0  # the number of steps that the last turn was scaled to; 0 without a turn
        self.scale = 1.0  # the total factor of that scaling: `rate_share` times the stretch
        self._momentum = 0.0  # the optimizer's momentum coefficient, if it restarts in each round
        self._turns = pace.ScriptTurns()
        self._full_length_steps: deque[int] = deque(maxlen=pace.RECENT)

    @property
    def usual_steps(self) -> int:
        """The median number of steps of recent full-length turns; 0 before the first such turn."""
        return median_high(self._full_length_steps) if self._full_length_steps else 0

    @property
    def rate_share(self) -> float:
        """The factor for the learning rate in the next turn, which does a part of the scaling."""
        return pace.rate_share(self._usual_scale())

    def begin_round(self) -> None:
        """Forget the last turn's scaling, because this round may have no steps."""
        self.counted = 0
        self.scale = 1.0

    def end_turn(self, done: Message) -> Scaling:
        """Compute the scaling of a turn with at least one step.

        `gossipd.script.protocol` has the fields of `done`.
        """
        steps = done["steps"]
        beta = done["momentum"]
        self._momentum = beta
        is_full_length = self._turns.add(steps)
        self.counted = self.effective or steps
        self.scale = pace.scale(steps, self.counted, beta)
        if done["ends"] or not is_full_length:
            self.scale = min(self.scale, self._usual_scale())
        else:
            self._full_length_steps.append(steps)
        stretch = self.scale / done["share"]  # "share" is the `rate_share` that the script has used
        # The turn began with a momentum m, which decays by β in each step. So k steps move the
        # weights by lr · m · carried(k), which is not proportional to k. All peers must end with
        # the move of `counted` steps, but scaling gives scale · carried(steps). `carry` adds the
        # difference. It will be multiplied by `stretch` and by steps · lr, hence the two divisions.
        missing_momentum = pace.carried(self.counted, beta) - self.scale * pace.carried(steps, beta)
        return Scaling(
            stretch, carry=missing_momentum / stretch / steps, counts=self.counted / steps
        )

    def _usual_scale(self) -> float:
        """Return the factor that a full-length turn would get; 1 if that is not known yet."""
        if not (self._full_length_steps and self.effective):
            return 1.0
        return pace.scale(self.usual_steps, self.effective, self._momentum)
