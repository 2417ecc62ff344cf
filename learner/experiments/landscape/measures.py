"""Computes the measures of each client of a run, from one snapshot.

They say how unusual a client's data are, how its update compares with the others, how flat the loss
is around its model, and what it contributes to the average. docs/programming/laboratory.md explains
each measure.

Sources: Zhao et al. 2018, "Federated learning with non-IID data" (label distance); Yin et al.,
AISTATS 2018 (gradient diversity); Neyshabur et al., NeurIPS 2015 (path norm); Foret et al., ICLR
2021 (sharpness).
"""

from __future__ import annotations

import math
from collections.abc import Callable

import torch
from torch import Tensor, nn

from learner.experiments.landscape import lines
from learner.experiments.landscape.curvature import top_eigenvalue, trace
from learner.experiments.landscape.evaluator import HELD_OUT, Evaluator, Samples
from learner.lab.run import Snapshot

RADIUS = 0.05  # the radius of sharpness-aware minimization (SAM)
CURVATURE_SAMPLES = 100  # a client's samples on which the Hessian and the sharpness are computed
BARRIER_SAMPLES = 200  # the held-out samples on which barriers are computed
NORMALISING = (
    nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.InstanceNorm2d, nn.LayerNorm, nn.GroupNorm,
)  # fmt: skip


def measure_clients(evaluator: Evaluator, shot: Snapshot) -> dict[str, list[float]]:
    """Return all measures by name. Most have one value for each client. The diversity and the
    layers' barriers have a single value for the whole run.
    """
    held_out = evaluator.samples(HELD_OUT, limit=2000)
    evaluations = evaluator.evaluate(shot.local, held_out)
    # Samples from each client's own part of the data.
    own = [evaluator.samples(f"peer:{k}", CURVATURE_SAMPLES) for k in range(len(shot.local))]

    def per_client(measure: Callable[[Tensor, Samples], float]) -> list[float]:
        return [measure(model, samples) for model, samples in zip(shot.local, own, strict=True)]

    return {
        "accuracy": [math.nan if e.accuracy is None else e.accuracy for e in evaluations],
        **_by_class(evaluator, shot.local, held_out),
        **_data_measures(evaluator),
        **_update_measures(shot),
        "path_norm": [path_norm(evaluator, model) for model in shot.local],
        "hessian_top": per_client(lambda model, samples: top_eigenvalue(evaluator, model, samples)),
        "hessian_trace": per_client(lambda model, samples: trace(evaluator, model, samples).value),
        "sharpness": per_client(lambda model, samples: sharpness(evaluator, model, samples)),
        "contribution": contributions(evaluator, shot.local, held_out),
        **_barriers(evaluator, shot),
    }


def _by_class(evaluator: Evaluator, models: Tensor, samples: Samples) -> dict[str, list[float]]:
    """Each client's accuracy on the samples of each class."""
    x, y = samples
    if not evaluator.dataset.has_classes:
        return {}
    accuracies = {}
    for label in sorted(set(y.tolist())):
        evaluations = evaluator.evaluate(models, (x[y == label], y[y == label]))
        accuracies[f"accuracy of class {label}"] = [e.accuracy or 0.0 for e in evaluations]
    return accuracies


def _barriers(evaluator: Evaluator, shot: Snapshot) -> dict[str, list[float]]:
    """Compute each client's barrier before and after the exchange. Also compute each layer's
    barrier before it, for which only that layer is interpolated, as a mean over the `_pairs`.
    """
    count = len(shot.local)
    if count < 2:
        return {}
    samples = evaluator.samples(HELD_OUT, BARRIER_SAMPLES)
    measures = {"barrier": _mean_barriers(evaluator, shot.local, samples)}
    if len(shot.mixed) == count:
        measures["barrier_mixed"] = _mean_barriers(evaluator, shot.mixed, samples)
    by_layer: dict[str, list[float]] = {}
    for first, second in _pairs(count):
        ends = shot.local[first], shot.local[second]
        for name, line in lines.layer_lines(evaluator, *ends, samples).items():
            by_layer.setdefault(f"barrier of layer {name}", []).append(line.barrier)
    return {**measures, **{name: [sum(v) / len(v)] for name, v in by_layer.items()}}


def _mean_barriers(evaluator: Evaluator, models: Tensor, samples: Samples) -> list[float]:
    """Return each client's mean barrier to the two clients beside it in the order of indices."""
    by_client: list[list[float]] = [[] for _ in models]
    for first, second in _pairs(len(models)):
        barrier = lines.line(evaluator, models[first], models[second], samples).barrier
        by_client[first].append(barrier)
        by_client[second].append(barrier)
    return [sum(barriers) / len(barriers) for barriers in by_client]


def _pairs(count: int) -> list[tuple[int, int]]:
    """Each client and the next one, in a circle. Two clients are only one pair."""
    return [(k, (k + 1) % count) for k in range(count if count > 2 else 1)]


def _data_measures(evaluator: Evaluator) -> dict[str, list[float]]:
    """Each client's number of samples. With classes, also two distances between the client's class
    frequencies and the overall ones: Hellinger and L1 (`label_distance`).
    """
    measures = {"samples": [float(len(part)) for part in evaluator.parts]}
    labels = evaluator.dataset.y_train
    if not evaluator.dataset.has_classes:
        return measures
    classes = evaluator.dataset.classes
    overall = _class_frequencies(labels, classes)
    own = [_class_frequencies(labels[part], classes) for part in evaluator.parts]
    return {
        **measures,
        "hellinger": [float((p.sqrt() - overall.sqrt()).norm() / math.sqrt(2)) for p in own],
        "label_distance": [float((p - overall).abs().sum()) for p in own],
    }


def _class_frequencies(labels: Tensor, classes: int) -> Tensor:
    return torch.bincount(labels, minlength=classes).double() / max(1, len(labels))


def _update_measures(shot: Snapshot) -> dict[str, list[float]]:
    """Measure each client's update u: its norm, and its cosine with the mean update. The diversity
    is Σ‖u‖² / ‖Σu‖².
    """
    updates = (shot.local - shot.start).double()
    norms = updates.norm(dim=1)
    mean = updates.mean(0)
    cosines = updates @ mean / (norms * mean.norm()).clamp_min(1e-300)
    diversity = norms.square().sum() / updates.sum(0).square().sum().clamp_min(1e-300)
    return {
        "update_norm": norms.tolist(),
        "update_cosine": cosines.tolist(),
        "diversity": [float(diversity)],
    }


def path_norm(evaluator: Evaluator, vector: Tensor) -> float:
    """Return the root of the sum, over all paths through the network, of the product of the path's
    squared weights. One forward pass with squared weights and an input of ones gives that sum. The
    result is NaN for models with normalisation layers."""
    with evaluator.module(vector.square()) as model, torch.no_grad():
        if any(isinstance(module, NORMALISING) for module in model.modules()):
            return math.nan
        outputs = model(torch.ones(1, *evaluator.dataset.input_shape))
    return math.sqrt(float(outputs.double().sum()))


def sharpness(evaluator: Evaluator, vector: Tensor, samples: Samples) -> float:
    """Return how far the loss rises, in nats, after a step of length RADIUS up the gradient."""
    gradient = evaluator.gradient(vector, samples)
    step = RADIUS * gradient / gradient.norm().clamp_min(1e-12)
    return evaluator.loss(vector + step, samples) - evaluator.loss(vector, samples)


def contributions(evaluator: Evaluator, models: Tensor, samples: Samples) -> list[float]:
    """For each client, compute how much the loss rises, in nats, if its model is left out of the
    average. The average is weighted by the clients' numbers of training samples.
    """
    weights = torch.tensor([float(len(part)) for part in evaluator.parts])[: len(models)]
    if len(models) < 2:
        return [0.0] * len(models)
    total = weights @ models
    without = torch.stack(
        [
            (total - weight * model) / (weights.sum() - weight)
            for weight, model in zip(weights, models, strict=True)
        ]
    )
    averages = torch.cat([(total / weights.sum())[None], without])
    with_all, *without_one = evaluator.evaluate(averages, samples)
    return [(result.loss or 0.0) - (with_all.loss or 0.0) for result in without_one]
