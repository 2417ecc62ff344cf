"""A study's figures from totals, against those of the pooled predictions."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch
from sklearn import metrics

from gossipd.tasks import TASKS
from gossipd.tasks.hazards import concordance, concordant_pairs
from gossipd.tasks.intervals import Z
from gossipd.tasks.scoring import Predictions, Scoring
from gossipd_study.answer.study_evaluation import StudyEvaluation, sentences
from gossipd_study.report.study_evaluation import blocks
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.evaluation.answers import Answers
from gossipd_study.statistics.evaluation.figures import figures_of
from learner.job.settings import Job

CLASSES = Scoring(TASKS["class"])


def evaluated(outputs, y, scoring=CLASSES, *, ends=(1, 100), rows=1, least=10, alone=None, **more):
    """The sites' records end at `ends`. Only the last site has the limit `least`."""
    models = {"joint": outputs, "constant": torch.zeros_like(outputs)}
    models["alone"] = outputs.flip(0) if alone is None else alone
    names, sites = tuple("abcd"[: len(ends) + 1]), []
    for own, part in enumerate(torch.arange(len(y)).tensor_split(ends)):
        groups, chosen = torch.arange(len(part)).repeat(rows), part.repeat(rows)
        said = {name: one[chosen] for name, one in models.items()}
        answers = replace(Answers("held-out", said, y[chosen], groups, 0 * groups), **more)
        group = Group(names, own, least * (own == len(ends)))
        sites.append(figures_of(answers, scoring, Job(), group))
    first, *others = run_together(sites)
    assert all(other == first for other in others)
    stored = json.loads(json.dumps(first.to_json(), allow_nan=False))
    assert StudyEvaluation.from_json(stored) == first
    assert blocks(stored)[0].text
    return first


def yes_no(count=400, base=0.0):
    random = np.random.default_rng(0)
    score = base + 1.5 * random.normal(size=count)
    y = torch.tensor(score > random.logistic(size=count)).long()
    return torch.tensor(np.stack([0 * score, score], 1)).float(), y


def width(figure):
    return figure.high - figure.low


@pytest.mark.parametrize(
    ("task", "outputs", "more"),
    [
        ("class", 2, {}),
        ("class", 2, {"event": 0}),
        ("class", 4, {}),
        ("labels", 3, {}),
        ("value", 2, {"spreads": (1e6, 1e-3)}),
        ("amount", 1, {"spreads": (1e-4,)}),
    ],
)
def test_every_metric_is_that_of_the_pooled_predictions(task, outputs, more):
    said, noise = torch.randn(2, 300, outputs, generator=torch.Generator().manual_seed(0))
    y = said + noise
    y = {"class": y.argmax(1), "labels": (y > 0).float(), "value": y, "amount": y.relu()}[task]
    scoring = Scoring(TASKS[task], **more)
    found, wanted = evaluated(said, y, scoring), scoring.figures(Predictions(said, y))
    assert found.figures.keys() == wanted.keys()
    for name, one in found.figures.items():
        close = {"abs": 0.002} if name in ("auroc", "average_precision") else {"rel": 1e-5}
        assert one.value == pytest.approx(wanted[name], **close)
        assert name == "calibration_error" or one.low < one.value < one.high
    assert "is better than each site alone" in " ".join(sentences(found))


@pytest.mark.parametrize("change", [torch.clone, torch.round, lambda x: 1e-5 * x, torch.zeros_like])
@pytest.mark.parametrize("base", [0.0, -6.0])
def test_ranks_agree_with_scikit_learn_for_rare_outcomes_ties_and_narrow_scores(change, base):
    outputs, y = yes_no(3000, base)
    outputs[:, 1] = change(outputs[:, 1]) - 3
    found = evaluated(outputs, y, ends=(1000, 2000)).to_json()
    wanted = (
        metrics.roc_auc_score(y, outputs[:, 1]),
        metrics.average_precision_score(y, outputs[:, 1]),
    )
    values = found["auroc"]["value"], found["average_precision"]["value"]
    assert values == pytest.approx(wanted, abs=0.002)
    assert (found["roc"][0], found["roc"][-1]) == ([0, 0], [1, 1])
    events = sum(one["observed"] * one["predictions"] for one in found["calibration"])
    assert events == pytest.approx(int(y.sum()))


def test_the_interval_is_delongs_and_follows_groups_and_the_dependence_of_folds():
    outputs, y = yes_no()
    right = (outputs[y == 1, 1, None] > outputs[y == 0, 1]).double()
    variance = sum(float(right.mean(side).var()) / right.shape[1 - side] for side in (0, 1))
    usual = width(evaluated(outputs, y).figures["auroc"])
    assert usual == pytest.approx(2 * Z * variance**0.5, rel=0.02)
    assert width(evaluated(outputs, y, rows=4).figures["auroc"]) == pytest.approx(usual, rel=0.01)
    unstable = evaluated(outputs, y, method="cross-validation", instability=1.0)
    assert width(unstable.figures["auroc"]) == pytest.approx(2**0.5 * usual, rel=0.02)


@pytest.mark.parametrize(("name", "factor"), [("loss", 2), ("log_loss", 2), ("auroc", 1)])
def test_a_cross_validated_loss_has_twice_the_variance_also_if_models_seem_stable(name, factor):
    usual = width(evaluated(*yes_no()).figures[name])
    found = evaluated(*yes_no(), method="cross-validation", instability=0.0)
    assert width(found.figures[name]) == pytest.approx(factor**0.5 * usual, rel=0.02)


def test_knowing_the_site_counts_only_in_the_pooled_auroc():
    is_second = torch.arange(200) >= 100
    y = (is_second ^ (torch.arange(200) % 10 == 0)).long()
    found = evaluated(torch.stack([0 * y, is_second], 1).float(), y, ends=(100,))
    assert found.figures["auroc"].value == 0.9
    assert found.within_sites["joint"]["auroc"].value == 0.5
    assert "includes knowing the site" in " ".join(sentences(found))


def test_the_auroc_of_the_only_site_with_both_classes_stays_there():
    outputs, y = yes_no()
    y[:100] = 0
    found = evaluated(outputs, y)
    assert "auroc" in found.figures.keys() - found.within_sites["joint"].keys()
    assert "no AUROC within sites" in found.notes[0]


def test_the_strictest_owner_decides_what_is_withheld():
    outputs, y = yes_no()
    ends = (100, 200, 300)
    points = evaluated(outputs, y, ends=ends, least=90).calibration
    assert min(point.predictions for point in points) >= 90
    few = evaluated(outputs, y, ends=ends, least=300)
    assert (few.main, few.roc, few.calibration) == ("loss", (), ())
    assert few.figures.keys() == {"loss"}
    assert not evaluated(outputs, y, least=401).figures


@pytest.mark.parametrize("task", ["class", "value", "survival"])
def test_three_equal_records_give_no_interval(task):
    y = {"class": torch.zeros(3).long(), "value": torch.ones(3, 1), "survival": torch.zeros(3, 2)}
    outputs = torch.zeros(3, 1 + (task == "class"))
    found = evaluated(outputs, y[task], Scoring(TASKS[task]), ends=(1, 2), least=0)
    assert found.notes
    assert all(one.low is None for one in found.figures.values())


def test_a_model_that_fails_at_one_site_is_named():
    outputs, y = yes_no()
    broken = outputs.clone()
    broken[0] = torch.nan
    found = evaluated(outputs, y, alone=broken)
    assert [*found.within_sites] == ["joint", "constant"]
    assert "each site alone" in found.notes[0]
    assert not evaluated(broken, y).figures


def test_times_to_an_event_are_compared_within_sites():
    score, noise, censored = torch.randn(3, 100, generator=torch.Generator().manual_seed(0)).round()
    time, event = (noise - score).exp(), censored >= 0
    first = event[:, None] & ((time[:, None] < time) | ((time[:, None] == time) & ~event))
    right = first * ((score[:, None] - score).sign() + 1) / 2
    wanted = [(one.sum(0) + one.sum(1)).tolist() for one in (right, first)]
    assert concordant_pairs(score, time, event).tolist() == wanted
    y = torch.stack([torch.cat([time, 1000 * time]), event.repeat(2)], 1)
    found = evaluated(score.repeat(2)[:, None], y, Scoring(TASKS["survival"]), ends=(100,))
    assert found.figures["c_index"].value == pytest.approx(concordance(score, time, event))
    expected = sum(one.predicted * one.predictions for one in found.calibration)
    assert expected == pytest.approx(2 * int(event.sum()))


def test_a_model_without_mistakes_has_an_interval_for_its_auroc_but_not_for_its_loss():
    outputs, _ = yes_no()
    found = evaluated(outputs, outputs.argmax(1)).figures
    assert (found["auroc"].value, found["loss"].low) == (1, None)
    assert 0.95 < found["auroc"].low < 1


def test_the_loss_and_the_log_loss_have_one_interval():
    found = evaluated(*yes_no())
    for figures in (found.figures, *found.within_sites.values(), *found.joint_minus.values()):
        assert figures["loss"] == figures["log_loss"]


@pytest.mark.parametrize("offset", [0.0, -1e-7, -0.5])
def test_a_loss_interval_reaches_below_zero_only_if_a_loss_does(offset):
    class Shifted(type(TASKS["value"])):
        def losses(self, outputs, y):
            assert outputs.isfinite().all()  # as torch.distributions does
            return super().losses(outputs, y) + offset

    y = torch.linspace(-1, 1, 400)[:, None]
    outputs = y + 1
    outputs[0], outputs[-1] = y[0], 100.0  # the first site has the least loss, the last an outlier
    found = evaluated(outputs, y, Scoring(Shifted()), alone=outputs * torch.nan)
    assert (found.figures["loss"].low < 0) == (offset == -0.5)


def test_no_figure_counts_the_outcomes_of_a_small_partner():
    outputs, y = yes_no()
    assert not evaluated(outputs, y, ends=(3,)).figures
    y[:80] = torch.arange(80) == 0
    result = evaluated(outputs, y, ends=(80,))
    assert (set(result.figures), result.roc, result.calibration) == ({"auroc", "loss"}, (), ())
    assert result.within_sites["joint"].keys() == {"loss"}
    assert "coarser" in sentences(result)[-1]
