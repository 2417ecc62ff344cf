"""The task `amount`: each record has k numbers that are never negative, such as counts and costs.

Theory of operation. The model's output gives the answer, the predicted amount:
- an output below 0 gives KNEE·exp(output / KNEE), and the loss is Poisson's deviance;
- an output from 0 on gives KNEE + output, and the loss is the squared error.

An exponential everywhere would give huge answers for unusual records, and would fit sums badly.

The two losses join smoothly: together they are the deviance of the quasi-likelihood with the
variance min(answer / KNEE, 1). Its derivative with respect to the output is 2 × (answer − y)
everywhere. So the loss is convex, and the best answer is the mean. Its curvature is at most that of
the squared error, so this task uses the same learning rate and weight penalty as regression.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.tasks.regression import Regression
from gossipd.tasks.task import Answers

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Scoring

# The amount at which the answer turns from exponential to linear, in units of the column's
# `spread`. Exported models depend on it, so it must never change.
KNEE = 0.5
TINY = 1e-30  # stands for an answer of 0, which no finite output gives


class Amounts(Regression):
    """The targets y are float32 [n, k], and at least 0. A table's column is scaled as number /
    spread, where `spread` is the job's estimate of its standard deviation. `Task` documents the
    methods.
    """

    name = "amount"
    title = "regression of counts or amounts"
    predicts = "one or more numbers that are never negative"
    loss_name = "deviance (Poisson's near zero, squared error above)"
    several_columns = "all have never_negative"

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        """Accept any number of predicted columns, if all have the setting `never_negative`."""
        return set(kinds) == {"amount"}

    def targets(self, y: Tensor) -> Tensor:
        y = super().targets(y)
        if (y < 0).any():
            raise ValueError('y has negative numbers; correct them, or set data.target = "value"')
        return y

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return each record's deviance, averaged over its k amounts; 0 if the answers equal y."""
        negative_part = outputs.clamp(max=0)
        positive_part = outputs.relu()
        y_to_knee = y.clamp(max=KNEE)
        # The deviance has one term for each side of KNEE:
        # - if the answer and y are both above, `poisson` is 0 and `squared` is (answer − y)²;
        # - if both are below, `squared` is 0 and `poisson` is KNEE·(answer − y + y·log(y/answer));
        # - if they lie on different sides, both terms contribute.
        poisson = (
            KNEE * (_amounts(negative_part) - y_to_knee + y_to_knee.xlogy(y_to_knee / KNEE))
            - y * negative_part
        )
        squared = (positive_part - (y - y_to_knee)).square() + 2 * (
            KNEE - y_to_knee
        ) * positive_part
        return (2 * poisson + squared).mean(-1)

    def for_metrics(self, outputs: Tensor, y: Tensor, scoring: Scoring) -> tuple[Tensor, Tensor]:
        """Return the predicted amounts and the targets in the columns' units."""
        return super().for_metrics(_amounts(outputs), y, scoring)

    def constant(self, y: Tensor, width: int) -> Tensor:
        """Return the output whose answer is the mean."""
        return _outputs(y.mean(0))

    def error_in_unit(self, loss: float, spread: float) -> None:
        """Unlike a squared error, the deviance cannot be converted to the column's unit."""
        return None

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        """Convert outputs to amounts in the columns' units. `Regression` would add each column's
        `typical` value, but amounts are not centred.
        """
        return super().answers(
            _amounts(outputs), [{**column, "typical": 0.0} for column in columns]
        )

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor]:
        """Turn the predicted amounts back into outputs, because `for_metrics` expects these."""
        predicted, targets = super().compared(outputs, answers, truths)
        return _outputs(predicted), targets


def _amounts(outputs: Tensor) -> Tensor:
    return KNEE * (outputs.clamp(max=0) / KNEE).exp() + outputs.relu()


def _outputs(amounts: Tensor) -> Tensor:
    """The inverse of `_amounts`."""
    return KNEE * (amounts.clamp(TINY, KNEE) / KNEE).log() + (amounts - KNEE).relu()
