"""The model of examples/fine_tuning/train.py in a form that is cheap enough for many runs.

It has the same pretrained weights, adapters and head, and computes the same function. It saves
work in three ways: the frozen lower layers run once for each text (so they have no dropout),
padding is left out, and the last layer computes only the first token, which the head reads.
"""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from benchmarks.near_pooled.records import TOPICS, Records, read_questions
from learner import imports

BASE = "sentence-transformers/all-MiniLM-L6-v2"
MAX_TOKENS = 32
RANK = 8
SCALE = 16 / RANK
HEAD_RATE = 0.1


@functools.cache
def pretrained(base: str) -> Any:
    """The frozen BERT, which the models of all owners share."""
    imports.torchvision()  # transformers imports it
    from transformers import AutoModel

    return AutoModel.from_pretrained(base).requires_grad_(False).eval()


def lower_outputs(texts: list[str], base: str) -> Tensor:
    """What the lower half of the layers makes of each token, float32 [n, MAX_TOKENS, width]; zeros
    for padding."""
    bert = pretrained(base)
    from transformers import AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(base)
    outputs = torch.zeros(len(texts), MAX_TOKENS, bert.config.hidden_size)
    by_length = torch.tensor([len(text) for text in texts]).argsort()
    for rows in torch.split(by_length, 64):
        batch = [texts[row] for row in rows]
        tokens = tokenizer(
            batch, truncation=True, max_length=MAX_TOKENS, padding=True, return_tensors="pt"
        )
        is_token = tokens["attention_mask"].bool()
        hidden = bert.embeddings(tokens["input_ids"])[is_token]
        for layer in bert.encoder.layer[: bert.config.num_hidden_layers // 2]:
            hidden = AdaptedLayer(layer).eval().requires_grad_(False)(hidden, is_token)
        outputs[rows, : is_token.shape[1]] = _padded(hidden, is_token)
    return outputs


@functools.cache
def _encoded_questions(data: Path) -> Tensor:
    return lower_outputs(read_questions(data).texts, BASE)


def encoded_questions(data: Path, owners: int, seed: int) -> Records:
    """Banking77 as `lower_outputs`."""
    return read_questions(data).divided(_encoded_questions(data), owners, seed)


def _padded(tokens: Tensor, is_token: Tensor) -> Tensor:
    """[tokens, width] as [texts, places, width]."""
    return tokens.new_zeros(*is_token.shape, tokens.shape[1]).index_put((is_token,), tokens)


class Adapter(nn.Sequential):
    """LoRA's two matrices, initialised as by PEFT: their product is zero."""

    def __init__(self, width: int) -> None:
        up = nn.Linear(RANK, width, bias=False)
        nn.init.zeros_(up.weight)
        super().__init__(nn.Linear(width, RANK, bias=False), up)


class AdaptedLayer(nn.Module):
    """A frozen layer of BERT with adapters for its queries and values."""

    def __init__(self, frozen: Any) -> None:
        super().__init__()
        self.frozen = frozen
        width = frozen.attention.self.query.in_features
        self.query = Adapter(width)
        self.value = Adapter(width)

    def forward(self, hidden: Tensor, is_token: Tensor, *, only_first: bool = False) -> Tensor:
        """From the tokens of all texts, [tokens, width], to the same, or to [texts, width]."""
        attention = self.frozen.attention.self
        is_asked = is_token
        asked = hidden
        if only_first:
            lengths = is_token.sum(1)
            is_asked = is_token[:, :1]
            asked = hidden[lengths.cumsum(0) - lengths]

        def by_heads(tokens: Tensor, places: Tensor) -> Tensor:
            heads = (attention.num_attention_heads, -1)
            return torch.unflatten(_padded(tokens, places), 2, heads).transpose(1, 2)

        context = functional.scaled_dot_product_attention(
            by_heads(attention.query(asked) + SCALE * self.query(asked), is_asked),
            by_heads(attention.key(hidden), is_token),
            by_heads(attention.value(hidden) + SCALE * self.value(hidden), is_token),
            attn_mask=is_token[:, None, None],
            dropout_p=attention.dropout.p if self.training else 0.0,
        )
        attended = self.frozen.attention.output(context.transpose(1, 2)[is_asked].flatten(1), asked)
        output: Tensor = self.frozen.output(self.frozen.intermediate(attended), attended)
        return output


class UpperHalf(nn.Module):
    """From `lower_outputs` to the logits of the topics."""

    def __init__(self, base: str = BASE) -> None:
        super().__init__()
        bert = pretrained(base)
        upper = bert.encoder.layer[bert.config.num_hidden_layers // 2 :]
        self.layers = nn.ModuleList(AdaptedLayer(layer) for layer in upper)
        self.pooler = bert.pooler
        self.dropout = nn.Dropout(bert.config.hidden_dropout_prob)
        self.head = nn.Linear(bert.config.hidden_size, TOPICS)
        nn.init.normal_(self.head.weight, std=bert.config.initializer_range)
        nn.init.zeros_(self.head.bias)

    def forward(self, outputs: Tensor) -> Tensor:
        is_token = outputs[:, :, 0] != 0
        hidden = outputs[is_token]
        is_token = is_token[:, : int(is_token.sum(1).max())]
        for layer in self.layers:
            hidden = layer(hidden, is_token, only_first=layer is self.layers[-1])
        logits: Tensor = self.head(self.dropout(self.pooler(hidden[:, None])))
        return logits


def optimizer(model: nn.Module, rate: float) -> torch.optim.Optimizer:
    """The example's AdamW, in which the head's weights have a rate of their own."""
    head = model.get_parameter("head.weight")
    others = [weight for weight in model.parameters() if weight.requires_grad]
    others = [weight for weight in others if weight is not head]
    groups = [{"params": others, "lr": rate}, {"params": [head], "lr": HEAD_RATE}]
    return torch.optim.AdamW(groups, weight_decay=0.0, fused=True)
