"""Builds the network of a job that fine-tunes its base: the body, followed by a head.

Such a job sets `model.trained` to "adapters" or "all". The network's inputs are prepared pictures,
or rows of a table in which each text takes TOKENS columns of token ids. The head gets the same
inputs as with a frozen base: the row, with the base's features in place of each text.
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

TOKENS = 512  # A longer text is cut. A shorter text is padded, and the body skips the padding.
EVALUATED_AT_ONCE = 16  # records


class Tuned(nn.Module):
    """Runs `head` on the features from `body`. `texts` has the column at which each text begins in
    a row, and is empty if the inputs are pictures.
    """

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
        """Compute each row's text features. A missing text is all zeros, and gives zeros."""
        has_text = tokens.any(1, keepdim=True)
        # The body would read the zeros of a missing text as TOKENS tokens. To save that work, all
        # but the first become padding. Multiplying by `has_text` then discards the result.
        is_read = has_text | (torch.arange(TOKENS, device=tokens.device) == 0)
        return self._run(tokens.masked_fill(~is_read, PADDING)) * has_text

    def _run(self, x: Tensor) -> Tensor:
        """Run the body. Without gradients, the batch is split, because evaluations use batches that
        are too large for a base.
        """
        portions = [x] if torch.is_grad_enabled() else torch.split(x, EVALUATED_AT_ONCE)
        return torch.cat([self.body(portion) for portion in portions])


def inputs(encoder: Encoder, records: Sequence[Any]) -> Tensor:
    """Convert records to the inputs of a `Tuned` network: float32 [n, channels, height, width] for
    pictures, and token ids [n, TOKENS] for texts.
    """
    return encoder.prepare(records, length=TOKENS).float()


def takes_base(make: Callable[..., Any]) -> bool:
    """Check whether a job's own function for making the network wants the Encoder, as `base`."""
    try:
        return "base" in inspect.signature(make).parameters
    except (TypeError, ValueError):
        return False


def maker(
    make: Callable[..., nn.Module], encoder: Encoder, columns: rules.Columns | None
) -> Callable[..., nn.Module]:
    """Return a function (input shape, outputs, **options) that makes the network. Each network gets
    its own trainable copy of the body from `encoder`, which is the loaded base.

    `make` makes the head, or the whole network if `takes_base(make)` is true. `columns` describes
    the job's table, if it has one.
    """

    def make_network(input_shape: tuple[int, ...], outputs: int, /, **options: Any) -> Any:
        encoder_copy = copy.copy(encoder)
        encoder_copy.body = copy.deepcopy(encoder.body).requires_grad_()
        if takes_base(make):
            return make(input_shape, outputs, base=encoder_copy, **options)
        texts = () if encoder.kind == PICTURES else _starts(columns or {})
        # The head's input has `encoder.width` features in place of each text's TOKENS ids.
        width = input_shape[0] + len(texts) * (encoder.width - TOKENS) if texts else encoder.width
        return Tuned(encoder_copy.body, make((width,), outputs, **options), texts)

    return make_network


def _starts(columns: rules.Columns) -> list[int]:
    """Return the index at which each text's token ids begin in a row of inputs."""
    # A row has the inputs of each column that the model reads, in the order of `read_columns`.
    token_columns = rules.with_features(columns, TOKENS)  # gives each text TOKENS inputs
    starts = []
    place = 0
    for name in rules.read_columns(token_columns):
        if name in rules.text_columns(columns):
            starts.append(place)
        place += rules.inputs_of(token_columns[name])
    return starts
