"""What a training script says of itself and of its model, as far as the learner can use it."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from gossipd.script.evaluations import unpacked
from gossipd.script.protocol import Message
from gossipd.tasks import Task
from learner.training.evaluation import Evaluation

MAX_FIGURES, MAX_NAME = 50, 60


def words_of(given: Mapping[str, Sequence[Any]]) -> dict[str, tuple[str, ...]]:
    """What must be equal at all peers besides the layout."""
    return {str(name): tuple(map(str, words)) for name, words in given.items()}


def finite(figures: dict[str, float]) -> dict[str, float]:
    """What a script reported, as far as every reader of the metrics can use it: a bounded number of
    finite values."""
    kept = {name[:MAX_NAME]: v for name, v in figures.items() if math.isfinite(v)}
    return dict(list(kept.items())[:MAX_FIGURES])


def evaluation_of(answer: Message, task: Task) -> tuple[Evaluation, str]:
    """What a script's `evaluate` has returned, and why its outputs cannot be used, or ''."""
    figures = finite(answer["figures"])
    seen = Evaluation(figures.pop("accuracy", None), figures.pop("loss", None), 0, figures)
    if "predictions" not in answer:
        counted = answer.get("counted")
        return replace(seen, counted=counted if type(counted) is int else 0), ""
    try:
        found = unpacked(answer["predictions"], task)
    except ValueError as error:
        return seen, f"gossipd computes no figures from what evaluate returns: {error}"
    return replace(seen, samples=len(found), predictions=found), ""
