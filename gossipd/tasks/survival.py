"""The task `survival`: the time to an event, which some records have not had yet.

The model's single output is the score (Cox's model; with a neural network it is DeepSurv, Katzman
et al., 2018). Records are compared only within a batch of one site. So each site may have its own
baseline hazard, as in a Cox model that is stratified by site.

With a site's `Baseline` hazard, the answers are a hazard ratio and the risks of the event by
certain times. Without it, the only answer is a relative hazard. `Task` documents the methods.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from gossipd.tasks.baseline import Baseline, unit_of
from gossipd.tasks.task import Answers, Task

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Predictions

RATIO = "hazard ratio"
RELATIVE = "relative hazard"
MAX_SCORE = 80.0  # outputs are clamped to this, so their exponential is a finite float32


class Survival(Task):
    """y is float32 [n, 2]: the time, and 1 if the event happened then or 0 if the record is
    censored. The loss is the negative log partial likelihood, divided by the number of records."""

    name = "survival"
    title = "time to an event"
    predicts = "the time to an event: y is the time and whether the event happened; Cox's loss"
    loss_name = "Cox's negative log partial likelihood"
    has_own_losses = False
    has_events = True
    several_columns = "one is a time and the other has `events` (gossipd init --time)"

    def __init__(self, baseline: Baseline | None = None) -> None:
        self._baseline = baseline

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        return sorted(kinds) == ["event", "number"]

    def targets(self, y: Tensor) -> Tensor:
        expected = "y must be [n, 2]: the time, then 1 for an event or 0 for a censored record"
        if y.ndim != 2 or y.shape[1] != 2:
            raise ValueError(f"{expected}; it is {tuple(y.shape)}")
        y = super().targets(y)
        time, event = y.unbind(1)
        if not ((event == 0) | (event == 1)).all():
            is_swapped = ((time == 0) | (time == 1)).all()
            why = "swap its columns" if is_swapped else "its second column has other numbers"
            raise ValueError(f"{expected}; {why}")
        if negative := int((time < 0).sum()):
            raise ValueError(f"{negative} times in y are negative; correct or drop these samples")
        return y

    def width(self, y: Tensor, y_test: Tensor, names: Sequence[str]) -> int:
        if names:
            raise ValueError("a time to an event has no classes; leave data.classes out")
        return 1

    def strata(self, y: Tensor) -> Tensor:
        """Return 1 for an event, and 0 for a censored record."""
        return y[:, 1].long()

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return each record's term in Cox's loss of its batch."""
        from gossipd.tasks.hazards import cox_losses

        if outputs.shape[-1] != 1 or outputs.ndim != y.ndim:
            raise ValueError(f"Cox's loss needs outputs [n, 1], not {tuple(outputs.shape)}")
        return cox_losses(outputs[..., 0], *y.unbind(-1))

    def batch_losses(self, outputs: Tensor, y: Tensor, shares: Tensor) -> Tensor:
        # Padding becomes censored records with a negative time, which do not affect the loss.
        never_at_risk = y.new_tensor([-1.0, 0.0])
        return (self.losses(outputs, y.where(shares[..., None] > 0, never_at_risk)) * shares).sum(1)

    def misfits(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return the Poisson loss between each record's event (0 or 1) and the number of events
        that the model expects for it, which is its cumulative hazard."""
        # With E expected events, the loss is E − event · log E.
        log_events = log_expected(outputs[:, 0], y)
        return (log_events.exp() - log_events.where(y[:, 1] > 0, 0.0)).float()

    def main_figure(self, width: int) -> str:
        return "c_index"

    def constant(self, y: Tensor, width: int) -> Tensor:
        """Return 0, because all constant scores are equally good."""
        return y.new_zeros(width)

    def paired(self, outputs: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
        """Pair each score with the record's event minus the events expected if all scores were 0.
        Testing the correlation of these pairs (`gossipd.tasks.lead`) is then a log-rank test.
        """
        return outputs, (y[:, 1] - log_expected(y.new_zeros(len(y)), y).exp())[:, None]

    def baseline(
        self, seen: Predictions, columns: Mapping[str, Mapping[str, Any]], least: int
    ) -> dict[str, Any] | None:
        """Return the fields of a `Baseline`, or None if it cannot be estimated."""
        import torch

        # The unit of the times is that of the predicted column which is not the event.
        units = [
            unit_of(name, column)
            for name, column in columns.items()
            if column.get("predict") and not column.get("events")
        ]
        groups = torch.arange(len(seen)) if seen.groups is None else seen.groups
        unit = units[0] if units else ""
        fitted = Baseline.fitted(seen.outputs[:, 0], seen.y, groups, unit=unit, least=least)
        return None if fitted is None else asdict(fitted)

    def with_baseline(self, table: Any) -> Task:
        return self if table is None else Survival(Baseline.read(table))

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        """Convert scores [n, 1] to answers: the hazard ratio, and one risk for each time of the
        baseline. Without a baseline, the only column is exp(score).
        """
        import torch

        baseline = self._baseline or Baseline(typical=0.0)
        # The ratio compares with a record whose score is `typical`, the mean at the site.
        ratio = (outputs.double() - baseline.typical).clamp(-MAX_SCORE, MAX_SCORE).exp()
        hazards = ratio * ratio.new_tensor([hazard for _, hazard in baseline.hazards])
        # The risk by a time is 1 − exp(−cumulative hazard).
        return torch.cat([ratio, -(-hazards).expm1()], 1)

    def answer_names(self, classes: Sequence[str], columns: Sequence[str]) -> Sequence[str]:
        return [RELATIVE] if self._baseline is None else [RATIO, *self._baseline.names()]

    def is_probability(self, answer: str) -> bool:
        return answer not in (RATIO, RELATIVE)

    def meaning(self, answers: Sequence[str]) -> list[str]:
        if RELATIVE in answers:
            return [f"{RELATIVE}: only the ratio between two records has a meaning"]
        ratio = f"{RATIO}: against a typical training record of the site that exported the model"
        if len(answers) == 1:
            return [ratio, "that site has too few events to give risks by a time"]
        return [ratio, "risk: of the event by that time, at that site, if nothing else comes first"]

    def truths(self, y: Tensor, names: Sequence[str]) -> list[Any]:
        return super().truths(y, ("time", "event"))

    def truth_text(self, truth: Mapping[str, float]) -> str:
        time, event = truth.values()
        return f"{'event at' if event else 'none until'} {time:g}"

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor]:
        return outputs, outputs.new_tensor([[*truth.values()] for truth in truths])


def log_expected(score: Tensor, y: Tensor) -> Tensor:
    """The logarithm of each record's cumulative hazard at its own time, float64 [n]."""
    from gossipd.tasks.hazards import log_cumulative_hazard

    return score + log_cumulative_hazard(score, y[:, 0], y[:, 1], until=y[:, 0])
