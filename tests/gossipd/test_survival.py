"""The task `survival`: its arithmetic against plain quadratic versions, and its answers."""

from __future__ import annotations

import json
import math

import pytest
import torch
from torch import Tensor

from gossipd.inputs.model_file import Model
from gossipd.tasks import task_named
from gossipd.tasks.baseline import unit_of
from gossipd.tasks.hazards import log_cumulative_hazard
from gossipd.tasks.lead import lead
from gossipd.tasks.scoring import Predictions, Scoring
from gossipd.tasks.withholding import why_withheld

TASK = task_named("survival")
SCORING = Scoring.of(TASK)


def records(count: int, seed: int = 0, *, step: float = 0.0) -> tuple[Tensor, Tensor]:
    """(true scores [n, 1], y): the score 0 has the hazard 1/1000. Times are multiples of `step`."""
    generator = torch.Generator().manual_seed(seed)
    score = torch.randn(count, generator=generator)
    time = 1000 * torch.empty(count).exponential_(generator=generator) / score.exp()
    end = 2000 * torch.rand(count, generator=generator)
    seen = time.minimum(end)
    seen = (seen / step).floor() * step if step else seen
    return score[:, None], torch.stack([seen, (time <= end).float()], 1)


def efron(outputs: Tensor, y: Tensor) -> Tensor:
    score, (time, event) = outputs[:, 0].double(), y.unbind(1)
    total = 0 * score.sum()
    for now in time[event > 0].unique():
        tied = score[(time == now) & (event > 0)]
        at_risk = score[time >= now].exp().sum()
        for gone in range(len(tied)):
            total = total + (at_risk - gone / len(tied) * tied.exp().sum()).log()
        total = total - tied.sum()
    return total / len(y)


def harrell(outputs: Tensor, y: Tensor) -> float:
    rows = list(zip(outputs[:, 0].tolist(), *y.T.tolist(), strict=True))
    pairs = [
        1.0 if score > other else 0.5 if score == other else 0.0
        for score, time, event in rows
        for other, later, also in rows
        if event and (later > time or (later == time and not also))
    ]
    return sum(pairs) / len(pairs)


@pytest.mark.parametrize("step", [0.0, 100.0, 700.0, 1e6])
def test_loss_and_gradient_are_those_of_efrons_partial_likelihood(step):
    outputs, y = records(60, step=step)
    outputs.requires_grad_()
    found, right = TASK.loss(outputs, y), efron(outputs, y)
    assert found.item() == pytest.approx(right.item(), rel=1e-5)
    gradients = [torch.autograd.grad(loss, outputs)[0] for loss in (found, right)]
    assert torch.allclose(*gradients, atol=1e-6)


@pytest.mark.parametrize(("step", "digits"), [(0.0, 6), (300.0, 6), (0.0, 0), (300.0, 0)])
def test_the_c_index_is_harrells_with_ties_in_times_and_scores(step, digits):
    outputs, y = records(150, step=step)
    seen = Predictions(outputs.round(decimals=digits), y)
    assert SCORING.figure("c_index", seen) == pytest.approx(harrell(seen.outputs, y), abs=1e-12)
    assert SCORING.figure("c_index", SCORING.constant(seen, y)) == 0.5


def test_the_unit_of_time_and_a_common_part_of_the_scores_change_nothing():
    outputs, y = records(80, step=50.0)
    in_years = Predictions(outputs + 100, y * torch.tensor([1 / 365.25, 1.0]))
    assert SCORING.figures(in_years) == pytest.approx(
        SCORING.figures(Predictions(outputs, y)), rel=1e-4
    )


def test_extreme_scores_have_a_finite_loss_and_gradient():
    outputs, y = records(40, step=500.0)
    outputs = (300 * outputs).requires_grad_()
    loss = TASK.loss(outputs, y)
    assert loss.isfinite()
    assert torch.autograd.grad(loss, outputs)[0].isfinite().all()


def test_records_without_an_event_teach_nothing_and_have_no_figures():
    outputs, y = records(10)
    y[:, 1] = 0
    loss = TASK.loss(outputs.requires_grad_(), y)
    assert loss == 0
    assert not torch.autograd.grad(loss, outputs)[0].any()
    assert SCORING.figures(Predictions(outputs.detach(), y)) == {}


def test_stacked_batches_are_at_risk_neither_with_each_other_nor_with_padding():
    outputs, y = records(36, step=200.0)
    outputs, y = outputs.view(3, 12, 1).requires_grad_(), y.view(3, 12, 2)
    lengths = torch.tensor([[12], [5], [8]])
    shares = (torch.arange(12) < lengths) / lengths
    found = TASK.batch_losses(outputs, y, shares)
    alone = torch.stack([efron(outputs[at, :n], y[at, :n]) for at, n in enumerate([12, 5, 8])])
    assert torch.allclose(found.double(), alone, atol=1e-6)
    gradients = [torch.autograd.grad(loss.sum(), outputs)[0] for loss in (found, alone)]
    assert torch.allclose(*gradients, atol=1e-6)


def test_the_cumulative_hazard_is_breslows():
    score = torch.tensor([1.0, 2.0, 3.0, 4.0]).log()
    time, event = torch.tensor([1.0, 2.0, 2.0, 5.0]), torch.tensor([1.0, 1.0, 0.0, 1.0])
    found = log_cumulative_hazard(score, time, event, torch.tensor([0.5, 1.0, 3.0, 9.0])).exp()
    assert found.tolist() == pytest.approx([0, 1 / 10, 1 / 10 + 1 / 9, 1 / 10 + 1 / 9 + 1 / 4])


@pytest.mark.parametrize(
    ("y", "said"),
    [
        ([3.0, 1.0], r"must be \[n, 2\]"),
        ([[1.0, 30.0], [0.0, 12.0]], "swap its columns"),
        ([[30.0, 2.0], [12.0, 1.0]], "other numbers"),
        ([[-1.0, 1.0], [0.0, 0.0]], "1 times in y are negative"),
        ([[math.nan, 1.0]], "NaN"),
    ],
)
def test_arrays_that_are_no_times_and_events_are_refused(y, said):
    with pytest.raises(ValueError, match=said):
        TASK.targets(torch.tensor(y))


def test_a_model_leads_by_knowing_events_and_not_by_knowing_who_is_censored():
    def lead_of(outputs: Tensor, y: Tensor) -> float:
        seen = Predictions(outputs, y)
        return lead(TASK, seen, SCORING.constant(seen, y))

    assert lead_of(*records(200)) > 5
    generator = torch.Generator().manual_seed(0)
    time, end = torch.empty(2, 5000).exponential_(generator=generator)
    y = torch.stack([(5 * time).minimum(end), (5 * time <= end).float()], 1)
    assert abs(lead_of(-end[:, None], y)) < 3


def exported(outputs: Tensor, y: Tensor, groups: Tensor | None = None, least: int = 10) -> Model:
    columns = {"days": {"predict": True}, "died": {"predict": True, "events": ["yes"]}}
    baseline = TASK.baseline(Predictions(outputs, y, groups), columns, least)
    facts = {"target": "survival", "columns": columns, "baseline": baseline}
    return Model(json.loads(json.dumps(facts)), {})


def test_answers_are_the_true_hazard_ratio_and_risks():
    outputs, y = records(20_000)
    answer = exported(outputs + 7, y).answer(torch.tensor([7 + math.log(2)]))
    risks = {f"risk by {t} days": 1 - math.exp(-2 * t / 1000) for t in (365, 730, 1095, 1825)}
    assert answer == pytest.approx({"hazard ratio": 2.0, **risks}, rel=0.03)


def test_a_file_has_only_round_times_with_enough_events_between_them():
    outputs, y = records(80)
    times = [time for time, _ in exported(outputs, y).facts["baseline"]["hazards"]]
    assert times
    assert not set(times) & set(y[:, 0].tolist())
    for earlier, later in zip([-1, *times], times, strict=False):
        assert y[(y[:, 0] > earlier) & (y[:, 0] <= later), 1].sum() >= 10
    assert (y[:, 0] >= times[-1]).sum() >= 10
    assert [*exported(outputs, y, least=70).answer(outputs[0])] == ["hazard ratio"]
    of_nine_patients = exported(outputs, y, torch.arange(80) % 9)
    assert [*of_nine_patients.answer(outputs[0])] == ["relative hazard"]


@pytest.mark.parametrize("baseline", [3, {}, {"typical": 0, "hazards": [[1, -1]], "unit": ""}])
def test_a_damaged_baseline_is_refused(baseline):
    with pytest.raises(ValueError, match="damaged"):
        Model({"target": "survival", "baseline": baseline}, {}).answer(torch.zeros(1))


@pytest.mark.parametrize(
    ("name", "unit", "found"),
    [("OS_MONTHS", "", "months"), ("time", "Day", "days"), ("time", "", ""), ("days", "h", "h")],
)
def test_the_unit_is_the_jobs_or_that_in_the_name(name, unit, found):
    assert unit_of(name, {"unit": unit}) == found


def test_every_figure_is_withheld_with_few_events():
    assert "9 records or groups with an event" in str(why_withheld("loss", 10, 500, [9]))
    assert not str(why_withheld("c_index", 10, 500, [10]))
