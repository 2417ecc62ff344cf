"""The task `amount`: each record has k numbers that are never negative, such as counts and costs.

Theory of operation. Near zero this is Poisson regression: the answer is exponential in the output,
and the loss is Poisson's deviance. From KNEE on it is least squares: the answer is linear in the
output. An exponential throughout would give huge answers for unusual records, and fit sums badly.

The loss is the deviance of the quasi-likelihood with the variance min(answer / KNEE, 1). Its
derivative by the output is 2 × (answer − y). So it is convex, the best answer is the mean, and it
curves no more than the squared error, whose learning rate and penalty it shares.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.tasks.regression import Regression
from gossipd.tasks.task import Answers

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Scoring

KNEE = 0.5  # in spreads. It is part of what an exported model means, and must not change
TINY = 1e-30  # stands for an answer of 0, which no finite output gives


class Amounts(Regression):
    """y is float32 [n, k], at least 0; the columns of a table are scaled as number / spread."""

    name = "amount"
    title = "regression of counts or amounts"
    predicts = "one or more numbers that are never negative"
    loss_name = "deviance (Poisson's near zero, squared error above)"
    several_columns = "all have never_negative"

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        return set(kinds) == {"amount"}

    def targets(self, y: Tensor) -> Tensor:
        y = super().targets(y)
        if (y < 0).any():
            raise ValueError('y has negative numbers; correct them, or set data.target = "value"')
        return y

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        below = outputs.clamp(max=0)
        above = outputs.relu()
        low = y.clamp(max=KNEE)
        poisson = KNEE * (_amounts(below) - low + low.xlogy(low / KNEE)) - y * below
        squared = (above - (y - low)).square() + 2 * (KNEE - low) * above
        return (2 * poisson + squared).mean(-1)

    def for_metrics(self, outputs: Tensor, y: Tensor, scoring: Scoring) -> tuple[Tensor, Tensor]:
        return super().for_metrics(_amounts(outputs), y, scoring)

    def constant(self, y: Tensor, width: int) -> Tensor:
        return _outputs(y.mean(0))

    def error_in_unit(self, loss: float, spread: float) -> None:
        return None

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        return super().answers(
            _amounts(outputs), [{**column, "typical": 0.0} for column in columns]
        )

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor]:
        predicted, targets = super().compared(outputs, answers, truths)
        return _outputs(predicted), targets


def _amounts(outputs: Tensor) -> Tensor:
    return KNEE * (outputs.clamp(max=0) / KNEE).exp() + outputs.relu()


def _outputs(amounts: Tensor) -> Tensor:
    """The inverse of `_amounts`."""
    return KNEE * (amounts.clamp(TINY, KNEE) / KNEE).log() + (amounts - KNEE).relu()
