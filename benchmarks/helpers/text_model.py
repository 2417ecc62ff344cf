"""The language model of examples/language_model as a job of the laboratory.

A job's model answers once for each sample, but a language model learns from every byte of a text.
So this one gets the texts with their next bytes, and returns the root of each byte's loss. The
job's targets are zeros: the mean squared error then is the mean cross-entropy.
"""

from __future__ import annotations

import sys
from pathlib import Path

import torch
from torch import Tensor, nn
from torch.nn import functional

FOLDER = Path(__file__).parents[2] / "examples" / "language_model"
PARTS = 5
STRIDE = 32  # bytes between the beginnings of two samples
MAX_TEST_SAMPLES = 100  # of each part


class Losses(nn.Module):
    """Texts float32 [n, context + 1] -> the roots of the losses in nats, [n, context]."""

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model = model

    def forward(self, texts: Tensor) -> Tensor:
        bytes_ = texts.long()
        logits = self.model(bytes_[:, :-1]).transpose(1, 2)
        losses = functional.cross_entropy(logits, bytes_[:, 1:], reduction="none")
        return losses.clamp_min(1e-9).sqrt()


def network(input_shape: tuple[int, ...], outputs: int, width: int) -> nn.Module:
    """A GPT with two layers."""
    gpt = _example("gpt")
    return Losses(gpt.GPT(gpt.Size(context=outputs, width=width)))


def texts(context: int) -> tuple[Tensor, Tensor, Tensor, Tensor]:
    """The example's four texts, one after the other, and a fifth one with a quarter of each."""
    sources = _example("sources")
    train = [sources.training_text(part) for part in range(4)]
    train.append(torch.cat([text[: len(text) // 4] for text in train]))
    held_out = [sources.held_out_text(part, context + 1) for part in range(4)]
    x = torch.cat([text.unfold(0, context + 1, STRIDE) for text in train]).float()
    x_test = torch.cat([some[:MAX_TEST_SAMPLES] for some in held_out]).float()
    return x, torch.zeros(len(x), context), x_test, torch.zeros(len(x_test), context)


def _example(name: str):  # type: ignore[no-untyped-def]  # noqa: ANN202
    sys.path.insert(0, str(FOLDER))
    try:
        return __import__(name)
    finally:
        sys.path.remove(str(FOLDER))
