"""Evaluates the loss along the straight line between two models, and finds its barrier.

A high barrier means that averaging the two models harms them.

Sources: Frankle et al., "Linear mode connectivity and the lottery ticket hypothesis", ICML 2020,
section 2; Adilova et al., "Layer-wise linear mode connectivity", ICLR 2024 (single layers).
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor

from learner.experiments.landscape.evaluator import ModelLosses, SamplesT
from learner.model.vector import Layout

POINTS = 11


@dataclass(frozen=True, slots=True)
class Line:
    """The losses at evenly spaced points from one model to the other."""

    losses: list[float]

    @property
    def barrier(self) -> float:
        """How far the loss rises above the straight line between the losses of both ends, in nats;
        0 if it never does, and NaN if a loss is missing."""
        if any(map(math.isnan, self.losses)):
            return math.nan
        first = self.losses[0]
        last = self.losses[-1]
        intervals = len(self.losses) - 1
        return max(
            loss - ((intervals - k) * first + k * last) / intervals
            for k, loss in enumerate(self.losses)
        )


def line(
    evaluator: ModelLosses[SamplesT],
    start: Tensor,
    end: Tensor,
    samples: SamplesT,
    points: int = POINTS,
) -> Line:
    """Evaluate the line between two models, float32 [d]. Their buffers are interpolated too."""
    fractions = torch.linspace(0, 1, points)[:, None]
    evaluations = evaluator.evaluate((1 - fractions) * start + fractions * end, samples)
    return Line([float("nan") if e.loss is None else e.loss for e in evaluations])


def layer_lines(
    evaluator: ModelLosses[SamplesT],
    start: Tensor,
    end: Tensor,
    samples: SamplesT,
    points: int = POINTS,
) -> dict[str, Line]:
    """Evaluate one line for each layer. Only that layer's values move from `start` to `end`."""
    by_layer = {}
    for name, chosen in layers(evaluator.layout).items():
        layer_end = torch.where(chosen, end, start)
        by_layer[name] = line(evaluator, start, layer_end, samples, points)
    return by_layer


def layers(layout: Layout) -> dict[str, Tensor]:
    """Return for each layer, by name, the mask of its weights, biases and buffers in the flat
    vector, bool [d].
    """
    names = [entry.name.rpartition(".")[0] or entry.name for entry in layout.entries]
    sizes = torch.tensor([entry.values for entry in layout.entries])
    return {
        layer: torch.tensor([name == layer for name in names]).repeat_interleave(sizes)
        for layer in dict.fromkeys(names)
    }
