"""Planes, surfaces and lines, against direct formulas."""

import math

import pytest
import torch

from learner.errors import LearnerError
from learner.experiments.landscape import drawing
from learner.experiments.landscape.evaluator import Evaluator
from learner.experiments.landscape.lines import Line, layer_lines, layers, line
from learner.experiments.landscape.planes import (
    normalised,
    plane_through,
    principal_plane,
    random_plane,
)
from learner.experiments.landscape.surface import explore, filled
from learner.job.reading import job_from_table
from learner.model.vector import Layout


def test_each_filter_of_a_direction_has_the_length_of_the_models():
    model = torch.nn.Sequential(
        torch.nn.Conv2d(2, 3, 3),
        torch.nn.BatchNorm2d(3),
        torch.nn.Flatten(),
        torch.nn.Linear(12, 4),
    )
    layout = Layout.of(model)
    weights = layout.flatten(model)
    direction = normalised(torch.randn(len(weights)), weights, layout)
    parts = dict(zip([e.name for e in layout.entries], layout.parts(direction), strict=True))
    own = dict(zip([e.name for e in layout.entries], layout.parts(weights), strict=True))
    for name in ("0.weight", "3.weight"):
        for found, wanted in zip(parts[name], own[name], strict=True):
            torch.testing.assert_close(found.norm(), wanted.norm())
    # Biases, the normalisation layer and its statistics stay.
    for name in parts.keys() - {"0.weight", "3.weight"}:
        assert not parts[name].any(), name


def test_a_random_plane_has_the_model_in_its_middle(evaluator, outcome):
    model = outcome.models[0]
    plane = random_plane(model, evaluator.layout, seed=1)
    torch.testing.assert_close(plane.at(torch.zeros(1, 2))[0], model)
    again = random_plane(model, evaluator.layout, seed=1)
    assert torch.equal(plane.u, again.u)
    assert not torch.equal(plane.u, plane.v)


def test_the_three_models_of_a_plane_have_exact_coordinates(outcome):
    models = outcome.snapshots[-1].local[:3]
    plane = plane_through(models, ["a", "b", "c"])
    places = torch.tensor([plane.positions[name][0] for name in "abc"])
    torch.testing.assert_close(plane.at(places), models, atol=1e-5, rtol=1e-5)
    torch.testing.assert_close(torch.cdist(places, places), torch.cdist(models, models))
    with pytest.raises(LearnerError, match="on a line"):
        plane_through(torch.stack([models[0], models[1], (models[0] + models[1]) / 2]), ["a"] * 3)


def test_a_plane_of_paths_shows_what_two_dimensions_can():
    axes = torch.eye(6)[:2]
    path = torch.tensor([[0.0, 0.0], [3.0, 0.0], [3.0, 1.0], [5.0, 2.0]]) @ axes
    plane, variance = principal_plane({"one": path[:2], "other": path[2:]})
    assert variance == pytest.approx(1.0)
    places = torch.tensor([*plane.positions["one"], *plane.positions["other"]])
    torch.testing.assert_close(plane.at(places), path, atol=1e-5, rtol=1e-5)


@pytest.fixture
def quadratic(tmp_path):
    """A linear model with squared errors: its loss is a quadratic of the weights."""
    import numpy as np

    random = np.random.default_rng(1)
    x = random.normal(size=(80, 3)).astype("float32")
    np.savez(tmp_path / "data.npz", x=x, y=(x @ [1.0, -2.0, 0.5]).astype("float32"))
    table = {
        "model": {"name": "linear"},
        "data": {"source": f"npz:{tmp_path / 'data.npz'}", "target": "value"},
    }
    return Evaluator(job_from_table(table, source="test"))


def test_the_plane_of_a_quadratic_is_its_closed_form(quadratic):
    x, y = samples = quadratic.samples()
    plane = random_plane(torch.tensor([0.3, 0.1, -0.2, 0.4]), quadratic.layout, seed=2)

    def evaluate(points):
        places = torch.tensor(points) / 4 - 1.0
        seen = quadratic.evaluate(plane.at(places), samples)
        return {point: (e.loss, math.nan) for point, e in zip(points, seen, strict=True)}

    found = explore(9, evaluate, {})
    for (i, j), (loss, _) in found.items():
        weights = plane.at(torch.tensor([[i / 4 - 1, j / 4 - 1]]))[0]
        exact = (x @ weights[:3] + weights[3] - y.flatten()).square().mean()
        assert loss == pytest.approx(float(exact), rel=1e-5)


def test_flat_surfaces_need_few_points_and_bent_ones_more():
    def surface(loss):
        asked = []

        def evaluate(points):
            asked.extend(points)
            return {(i, j): (loss(i, j), 0.5) for i, j in points}

        return explore(25, evaluate, {}), asked

    flat, asked = surface(lambda i, j: math.exp(i / 10 + j / 20))
    assert len(flat) == len(set(asked)) == 7 * 7 + 6 * 6
    exact = [[math.exp(i / 10 + j / 20) for i in range(25)] for j in range(25)]
    torch.testing.assert_close(
        torch.tensor(filled(25, flat)), torch.tensor(exact), rtol=1e-3, atol=0
    )
    bent, _ = surface(lambda i, j: 1.0 + 100 * (abs(i - 12) < 2))
    assert len(flat) < len(bent) < 25 * 25


def test_known_points_are_not_evaluated_again():
    def evaluate(points):
        return {point: (1.0, 1.0) for point in points}

    found = explore(9, evaluate, {})

    def refuse(points):
        raise AssertionError(points)

    assert explore(9, refuse, found) == found


def test_a_barrier_is_what_rises_above_the_straight_line():
    assert Line([1.0, 2.0, 3.0]).barrier == 0
    assert Line([1.0, 4.0, 3.0]).barrier == 2
    assert Line([2.0, 1.0, 2.0]).barrier == 0  # a valley is none
    assert math.isnan(Line([1.0, math.nan, 1.0]).barrier)


def test_the_ends_of_a_line_are_the_models(evaluator, outcome):
    samples, models = evaluator.samples(), outcome.snapshots[-1].local
    found = line(evaluator, models[0], models[1], samples)
    assert found.losses[0] == pytest.approx(evaluator.loss(models[0], samples))
    assert found.losses[-1] == pytest.approx(evaluator.loss(models[1], samples))
    by_layer = layer_lines(evaluator, models[0], models[1], samples)
    assert by_layer.keys() == layers(evaluator.layout).keys() == {"1", "3"}
    assert all(one.losses[0] == pytest.approx(found.losses[0]) for one in by_layer.values())
    assert sum(chosen.sum() for chosen in layers(evaluator.layout).values()) == len(models[0])


def test_samples_are_those_of_a_peer_or_held_out(evaluator):
    x, _ = evaluator.samples("peer:1", limit=50)
    train = evaluator.dataset.x_train[evaluator.parts[1]]
    assert len(x) == 50
    assert all((train == one).flatten(1).all(1).any() for one in x[:5])
    for word in ("peer:9", "peer:x", "all"):
        with pytest.raises(LearnerError, match="known: held-out, peer:0 to peer:3"):
            evaluator.samples(word)


@pytest.mark.parametrize("kind", ["random", "models", "paths"])
def test_an_interrupted_landscape_goes_on_and_drawing_again_is_free(stored, kind):
    results, run = stored

    class Interrupted(Exception):
        pass

    def interrupt(count):
        raise Interrupted

    with pytest.raises(Interrupted):
        drawing.compute(results, run, kind, size=9, on_points=interrupt)
    counts = []
    found = drawing.compute(results, run, kind, size=9, on_points=counts.append)
    assert 0 < sum(counts) < found.evaluated
    again = []
    assert drawing.compute(results, run, kind, size=9, on_points=again.append) == found
    assert again == []
    assert torch.isfinite(torch.tensor(found.losses)).all()
