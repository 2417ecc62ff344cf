"""Reads and limits the metrics and predictions from a script, whose messages can hold anything."""

from __future__ import annotations

import math
from dataclasses import replace

from gossipd.script.metrics.evaluations import unpack_predictions
from gossipd.script.protocol import Message
from gossipd.tasks import Task
from learner.training.evaluation import Evaluation

MAX_METRICS = 50
MAX_NAME_LENGTH = 60


def finite_metrics(metrics: dict[str, float]) -> dict[str, float]:
    """Keep the first MAX_METRICS finite metrics, and shorten their names. Later code can then store
    and show them without further checks.
    """
    kept = {
        name[:MAX_NAME_LENGTH]: value for name, value in metrics.items() if math.isfinite(value)
    }
    return dict(list(kept.items())[:MAX_METRICS])


def _count(value: object) -> int:
    return value if type(value) is int else 0


def evaluation_of(answer: Message, task: Task) -> tuple[Evaluation, str]:
    """Convert a script's answer to the request `evaluate`.

    Returns the evaluation, and a text that says why its predictions cannot be used ('' if they can,
    or if it has sent none).
    """
    if answer.get("other_weights"):
        return Evaluation(None, None, 0, is_of_other_weights=True), ""
    metrics = finite_metrics(answer["figures"])
    evaluation = Evaluation(metrics.pop("accuracy", None), metrics.pop("loss", None), 0, metrics)
    if "predictions" not in answer:
        records = _count(answer.get("records"))
        return replace(evaluation, samples=records, counted=_count(answer.get("counted"))), ""
    try:
        predictions = unpack_predictions(answer["predictions"], task)
    except ValueError as error:
        return evaluation, f"gossipd computes no figures from what evaluate returns: {error}"
    return replace(evaluation, samples=len(predictions), predictions=predictions), ""
