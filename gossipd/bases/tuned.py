"""The network of a job that fine-tunes its *base*, a pretrained encoder (`model.trained` is
adapters or all).

Its inputs are prepared pictures, or the rows of a table in which each text is TOKENS numbers of
tokens. The head gets what it gets from a frozen base: the features, in the place of each text.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from gossipd.bases.bodies import Body
from gossipd.bases.encoder import Encoder
from gossipd.bases.pin import PICTURES
from gossipd.bases.text_bodies import PADDING
from gossipd.inputs import columns as rules

TOKENS = 512  # a longer text is cut; the body does not compute with the padding of a shorter one
EVALUATED_AT_ONCE = 16


class Tuned(nn.Module):
    """`head` on the features of `body`. `texts`: where each text begins in a row, () for
    pictures."""

    def __init__(self, body: Body, head: nn.Module, texts: Sequence[int]) -> None:
        super().__init__()
        self.body = body
        self.head = head
        self._texts = texts

    def forward(self, x: Tensor) -> Any:
        if not self._texts:
            return self.head(self._run(x))
        parts = []
        done = 0
        for start in self._texts:
            parts += [x[:, done:start], self._features(x[:, start : start + TOKENS])]
            done = start + TOKENS
        return self.head(torch.cat([*parts, x[:, done:]], 1))

    def _features(self, tokens: Tensor) -> Tensor:
        """A missing text is all zeros, and so are its features. The body reads one token of it."""
        has_text = tokens.any(1, keepdim=True)
        is_read = has_text | (torch.arange(TOKENS, device=tokens.device) == 0)
        return self._run(tokens.masked_fill(~is_read, PADDING)) * has_text

    def _run(self, x: Tensor) -> Tensor:
        """The body's features. Evaluations come in batches that are too large for a base."""
        portions = [x] if torch.is_grad_enabled() else torch.split(x, EVALUATED_AT_ONCE)
        return torch.cat([self.body(portion) for portion in portions])


def inputs(encoder: Encoder, records: Sequence[Any]) -> Tensor:
    """What such a network takes in place of `encoder.features(records)`: float32 [n, channels,
    height, width] of pictures, [n, TOKENS] of texts."""
    return encoder.prepare(records, length=TOKENS).float()


def takes_base(make: Callable[..., Any]) -> bool:
    """Whether a job's own function has the parameter `base`, and so gets the Encoder."""
    try:
        return "base" in inspect.signature(make).parameters
    except (TypeError, ValueError):
        return False


def maker(
    make: Callable[..., nn.Module], encoder: Encoder, columns: rules.Columns | None
) -> Callable[..., nn.Module]:
    """Return a function (input shape, outputs, **options) that makes the network, with its own copy
    of the base's weights. `make` makes the head, or the whole network if it `takes_base`. `columns`
    are those of the job."""

    def make_network(input_shape: tuple[int, ...], outputs: int, /, **options: Any) -> Any:
        own = copy.copy(encoder)
        own.body = copy.deepcopy(encoder.body).requires_grad_()
        if takes_base(make):
            return make(input_shape, outputs, base=own, **options)
        texts = () if encoder.kind == PICTURES else _starts(columns or {})
        width = input_shape[0] + len(texts) * (encoder.width - TOKENS) if texts else encoder.width
        return Tuned(own.body, make((width,), outputs, **options), texts)

    return make_network


def _starts(columns: rules.Columns) -> list[int]:
    """Where each text begins in a row."""
    wide = rules.with_features(columns, TOKENS)
    starts = []
    place = 0
    for name in rules.read_columns(wide):
        if name in rules.text_columns(columns):
            starts.append(place)
        place += rules.inputs_of(wide[name])
    return starts
