"""Read the metrics and predictions that a training script sends."""

from __future__ import annotations

import math
from dataclasses import replace

from gossipd.script.evaluations import unpack_predictions
from gossipd.script.protocol import Message
from gossipd.tasks import Task
from learner.training.evaluation import Evaluation

MAX_METRICS = 50
MAX_NAME_LENGTH = 60


def finite_metrics(metrics: dict[str, float]) -> dict[str, float]:
    """Keep a bounded number of finite values, which every reader of the metrics can use."""
    kept = {
        name[:MAX_NAME_LENGTH]: value for name, value in metrics.items() if math.isfinite(value)
    }
    return dict(list(kept.items())[:MAX_METRICS])


def evaluation_of(answer: Message, task: Task) -> tuple[Evaluation, str]:
    """Read the result of a script's `evaluate`. Also return why its outputs cannot be used, or
    ''."""
    metrics = finite_metrics(answer["figures"])
    evaluation = Evaluation(metrics.pop("accuracy", None), metrics.pop("loss", None), 0, metrics)
    if "predictions" not in answer:
        counted = answer.get("counted")
        return replace(evaluation, counted=counted if type(counted) is int else 0), ""
    try:
        predictions = unpack_predictions(answer["predictions"], task)
    except ValueError as error:
        return evaluation, f"gossipd computes no figures from what evaluate returns: {error}"
    return replace(evaluation, samples=len(predictions), predictions=predictions), ""
