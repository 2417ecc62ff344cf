"""What is measured of each client, against direct computations."""

import math

import pytest
import torch
from torch.autograd.functional import hessian
from torch.func import functional_call

from learner.experiments.landscape.curvature import top_eigenvalue, trace
from learner.experiments.landscape.measures import measure_clients, path_norm, sharpness
from learner.experiments.report.association import associate


@pytest.fixture(scope="module")
def measured(evaluator, outcome):
    return measure_clients(evaluator, outcome.snapshots[-1])


def test_curvature_equals_that_of_the_dense_hessian(evaluator, outcome):
    model, (x, y) = outcome.snapshots[-1].local[1], evaluator.samples("peer:1", 100)

    def loss(vector):
        named = zip(evaluator.layout.entries, evaluator.layout.parts(vector), strict=True)
        weights = {entry.name: part for entry, part in named}
        return evaluator.objective.loss(functional_call(evaluator.model, weights, (x,)), y)

    dense = hessian(loss, model)
    assert top_eigenvalue(evaluator, model, (x, y)) == pytest.approx(
        float(torch.linalg.eigvalsh(dense)[-1]), rel=1e-2
    )
    found = trace(evaluator, model, (x, y))
    assert abs(found.value - float(dense.trace())) < 3 * found.error
    assert found.error < 0.2 * found.value


def test_every_client_has_every_measure(measured):
    alone = {name for name, values in measured.items() if len(values) == 1}
    assert alone == {"diversity", "barrier of layer 1", "barrier of layer 3"}
    for name in measured.keys() - alone:
        assert len(measured[name]) == 4
        assert all(map(math.isfinite, measured[name])), name


def test_distances_of_labels(measured, evaluator):
    labels = evaluator.dataset.y_train
    everybody = torch.bincount(labels, minlength=10) / len(labels)
    own = torch.bincount(labels[evaluator.parts[2]], minlength=10) / len(evaluator.parts[2])
    hellinger = math.sqrt(1 - float((own * everybody).sqrt().sum()))
    assert measured["hellinger"][2] == pytest.approx(hellinger, rel=1e-4)
    assert measured["label_distance"][2] == pytest.approx(float((own - everybody).abs().sum()))


def test_the_accuracies_of_all_classes_make_up_that_of_the_client(measured, evaluator):
    _, y = evaluator.samples(limit=2000)
    shares = torch.bincount(y, minlength=10) / len(y)
    mean = sum(float(shares[k]) * measured[f"accuracy of class {k}"][1] for k in range(10))
    assert mean == pytest.approx(measured["accuracy"][1], abs=1e-5)


def test_updates(measured, outcome):
    shot = outcome.snapshots[-1]
    updates = shot.local - shot.start
    assert measured["update_norm"][0] == pytest.approx(float(updates[0].norm()), rel=1e-5)
    cosine = torch.cosine_similarity(updates[3], updates.mean(0), dim=0)
    assert measured["update_cosine"][3] == pytest.approx(float(cosine), rel=1e-4)
    diversity = updates.square().sum() / updates.sum(0).square().sum()
    assert measured["diversity"] == [pytest.approx(float(diversity), rel=1e-4)]


def test_a_contribution_is_the_loss_without_the_client(measured, evaluator, outcome):
    models, samples = outcome.snapshots[-1].local, evaluator.samples(limit=2000)
    weights = torch.tensor([float(len(part)) for part in evaluator.parts])
    average = (weights / weights.sum()) @ models
    others = weights.clone()
    others[1] = 0
    without = (others / others.sum()) @ models
    exact = evaluator.loss(without, samples) - evaluator.loss(average, samples)
    assert measured["contribution"][1] == pytest.approx(exact, abs=1e-5)


def test_the_path_norm_sums_over_all_paths(evaluator, outcome):
    vector = outcome.models[0]
    first, first_bias, second, second_bias = evaluator.layout.parts(vector)
    hidden = first.square().sum(1) + first_bias.square()
    exact = (second.square() @ hidden + second_bias.square()).sum().sqrt()
    assert path_norm(evaluator, vector) == pytest.approx(float(exact), rel=1e-4)


def test_sharpness_is_a_rise_of_the_loss(evaluator, outcome):
    assert sharpness(evaluator, outcome.models[0], evaluator.samples("peer:0")) > 0


def test_an_association_has_an_interval_that_draws_whole_runs():
    rising = [{"a": [1.0, 2.0, 3.0, 4.0], "b": [2.0, 3.0, 5.0, 9.0]}] * 4
    found = associate(rising, "a", "b")
    assert (found.correlation, found.low, found.high, found.runs) == (1, 1, 1, 4)
    assert found.verdict == "clearly higher"
    mixed = [*rising[:2], *({"a": [1.0, 2.0, 3.0, 4.0], "b": [9.0, 5.0, 3.0, 2.0]},) * 2]
    found = associate(mixed, "a", "b")
    assert found.low < 0 < found.high
    assert found.verdict == "no evidence"
    assert associate(rising[:1], "a", "b") is None
    assert associate(rising, "a", "missing") is None
    constant = {"a": [1.0, 1.0, 1.0, math.nan], "b": [1.0, 2.0, 3.0, 4.0]}
    assert associate([*rising, constant], "a", "b") == associate(rising, "a", "b")
