"""The models that the sites train for a study's evaluation."""

import itertools
from dataclasses import replace

import numpy as np
import pytest
import torch

from benchmarks.honesty.study import trained
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.evaluation import evaluate
from gossipd_study.statistics.evaluation.answers import answers_of, instability_of
from gossipd_study.statistics.evaluation.training import UNIT, mean_of, trained_together
from gossipd_study.statistics.evaluation.trainings import MAX_VALUES, trainings_for
from learner.data.dataset import Dataset
from learner.job.settings import Job
from learner.metadata.totals import revealed_by_evaluation
from learner.training.assembly import model_for, one_peer_on

SITES = ("a", "b", "c")


def job_with(**changes):
    job = Job()
    usual = {
        "algorithm": {"name": "qg-dsgdm", "weighting": "samples"},
        "model": {"name": "linear", "site_intercepts": SITES},
        "optimizer": {"penalty": 10.0, "schedule": "cosine"},
        "training": {"rounds": 2, "local_steps": 2},
        "study": {"sites": SITES, "evaluation": "cross-validation"},
    }
    for name, settings in (*usual.items(), *changes.items()):
        job = replace(job, **{name: replace(getattr(job, name), **settings)})
    return job


def site(own, records, task="class"):
    x = torch.randn(records, 4, generator=torch.Generator().manual_seed(own))
    x, score = x[:, :3], 2 * x[:, :1] + x[:, 3:] + own - 1
    y = {
        "class": (score[:, 0] > 0).long(),
        "labels": torch.cat([score > 0, score > 1], 1).float(),
        "value": score,
        "amount": score.relu(),
        "survival": torch.cat([score.exp(), x[:, 1:2] < 1], 1),
    }[task]
    held, outputs = records // 2, 1 + (task in ("class", "labels"))
    return Dataset(x[held:], y[held:], x[:held], y[:held], outputs, site="abcd"[own])


def sites_of(task="class"):
    return [site(own, records, task) for own, records in enumerate((60, 40, 2))]


def run(computation, job, sites):
    return run_together(
        [
            computation(job, data, model_for(job, data), Group(SITES, own, 5))
            for own, data in enumerate(sites)
        ]
    )


def planned(job, weights=10, sites=3, records=20):
    names, data = tuple(map(str, range(sites))), site(0, records)
    each = [trainings_for(job, data, weights, Group(names, own, 5)) for own in range(sites)]
    return run_together(each)[0]


@pytest.mark.parametrize("task", ["class", "labels", "value", "amount", "survival"])
@pytest.mark.parametrize(("method", "records"), [("cross-validation", 102), ("held-out", 51)])
def test_all_sites_get_the_same_answer(task, method, records):
    job = job_with(data={"target": task}, study={"evaluation": method})
    first, *others = run(evaluate, job, sites_of(task))
    assert others == [first, first]
    assert (first.method, first.records, first.notes) == (method, records, ())
    assert [*first.joint_minus] == ["constant", "alone", *["new_site"] * (records == 102)]


def test_a_replay_gives_the_same_outputs_and_groups_stay_in_one_fold():
    groups = torch.arange(60) // 3
    sites = [
        replace(site(own, 60), train_groups=groups[:30], test_groups=groups[30:])
        for own in range(3)
    ]
    first, again = (run(answers_of, job_with(), sites)[0] for _ in range(2))
    assert all(first.outputs[name].equal(one) for name, one in again.outputs.items())
    assert (first.folds.view(-1, 3) == first.folds[::3, None]).all()
    assert first.folds.bincount().tolist() == [12] * 5


def test_no_model_has_seen_the_outcome_that_it_predicts():
    sites = sites_of()
    before = run(answers_of, job_with(), sites)[0]
    sites[0].y_train[0] ^= 1
    after = run(answers_of, job_with(), sites)[0]
    for name in ("joint", "constant"):
        is_same = (before.outputs[name] == after.outputs[name]).all(1)
        assert is_same.equal(before.folds == before.folds[0])
    assert before.outputs["new_site"].equal(after.outputs["new_site"])


def together(job, sites):
    return run_together(
        [
            trained_together(
                job, data, [torch.arange(len(data.y_train))], Group(SITES, own, 5), leaves_out=True
            )
            for own, data in enumerate(sites)
        ]
    )[0]


def test_training_through_totals_gives_the_models_of_real_training(monkeypatch):
    job, sites = job_with(training={"rounds": 4}), sites_of()  # a batch has all records
    start = one_peer_on(job, sites[0], 0).x[0]
    monkeypatch.setattr(
        "gossipd_study.statistics.evaluation.training._initial_weights", lambda *_: start
    )
    models, x = together(job, sites), sites[0].x_test
    for row, some in ((0, sites), (2, sites[::2])):
        real = trained(job, some)[0](x).softmax(1)
        assert (models.outputs(row, x).softmax(1) - real).abs().max() < 1e-4


def test_models_without_a_site_begin_apart_also_if_the_layer_begins_at_zero():
    job = job_with(model={"name": "table", "options": {"hidden": 0}}, optimizer={"lr": 0.0})
    for one, other in itertools.combinations(together(job, sites_of()).trainers[0].x, 2):
        assert one.dist(other) > 0.1


def test_the_mean_is_right_to_a_unit_over_the_whole_range():
    rows = torch.tensor([[1999.0, -1999.0, 0.0, -1999.0, 1999.0, -1e-5, 0.3]])
    shares = torch.tensor([[0.25], [0.75]], dtype=torch.float64)
    found, _ = run_together([mean_of(rows, share) for share in shares])
    np.testing.assert_allclose(found, rows, atol=UNIT)
    assert run_together([mean_of(rows, shares[0]), mean_of(2 * rows, shares[1])]) == [None, None]


def test_all_sites_take_held_out_records_if_training_diverges_at_one():
    sites = sites_of("value")
    sites[1].x_train[0] = 1e30
    for found in run(evaluate, job_with(data={"target": "value"}), sites):
        assert found.method == "held-out"
        assert "diverged" in found.notes[0]


def test_secure_aggregation_allows_no_sum_that_would_reveal_an_update():
    job = job_with(privacy={"secure_aggregation": True})
    assert "no sum of fewer than 3 sites" in planned(job).notes[0]
    assert "covers most records" in planned(job, sites=4).notes[0]
    assert planned(job, sites=4, records=2000).leaves_out
    assert "without each site" not in " ".join(revealed_by_evaluation(job))
    assert "two contributors" in " ".join(revealed_by_evaluation(job_with()))


def test_costs_are_bounded_and_the_notes_say_how():
    job = job_with(training={"rounds": 100, "local_steps": 10})
    wide = planned(job, weights=100_000)
    assert wide.together.training.rounds * 8 * 100_000 <= MAX_VALUES
    assert "80 rounds of 13 steps" in wide.notes[0]
    assert "worse than the intervals say" in wide.notes[0]
    many = planned(job, weights=100_000, sites=64)
    assert (many.leaves_out, many.together.training.rounds) == (False, 100)
    for costly in (planned(job, weights=10**6), planned(job_with(training={"rounds": 10**6}))):
        assert (costly.together, costly.alone) == (None, ())
        assert "too costly" in costly.notes[0]
    assert "training.patience" in planned(job_with(training={"patience": 3})).notes[0]


@pytest.mark.parametrize(("records", "steps"), [(20, 10), (4000, 15)])
def test_the_folds_train_as_long_as_the_final_model(records, steps):
    job = job_with(training={"rounds": 100, "local_steps": 10, "passes": 30})
    plan = planned(job, weights=41_000, sites=6, records=records)  # drafted for 20 numbers
    training = plan.together.training
    assert (training.rounds, training.local_steps, plan.notes) == (100, steps, ())


@pytest.mark.parametrize(("signal", "expected"), [(0, 1.0), (10, 2 * 40 / 400)])
def test_the_instability_of_least_squares_is_that_of_theory(signal, expected):
    """With p inputs and n training records, 2 p / n of the losses' variance, at any signal."""
    values = torch.tensor(np.random.default_rng(0).normal(size=(500, 41))).float()
    x, y, folds = values[:, 1:], values[:, :1] + signal * values[:, 1:2], torch.arange(500) % 5
    every = torch.stack([x @ x[folds != k].pinverse() @ y[folds != k] for k in range(5)])
    task = job_with(data={"target": "value"}).data.task
    (found,) = run_together([instability_of(every, y, folds, task)])
    assert found == pytest.approx(expected, rel=0.3)


def with_dropout(input_shape, classes):
    nn = torch.nn
    return nn.Sequential(nn.BatchNorm1d(3), nn.Dropout(0.1), nn.Linear(3, classes))


def test_a_model_that_cannot_be_stacked_is_cross_validated_too():
    job = job_with(model={"name": f"{__name__}:with_dropout", "site_intercepts": ()})
    found = run(evaluate, job, [site(own, 30) for own in range(3)])[0]
    assert (found.method, found.notes) == ("cross-validation", ())
    assert found.figures["auroc"].low > 0.5


@pytest.mark.parametrize("differs", [False, True])
def test_held_out_figures_say_if_the_sites_have_different_models(differs):
    def of_own_model(job, data, model, group):
        next(model.parameters()).data += differs * (group.own == 1)
        return answers_of(job, data, model, group)

    for found in run(of_own_model, job_with(study={"evaluation": "held-out"}), sites_of()):
        assert ("evaluated its own" in " ".join(found.notes)) == differs
