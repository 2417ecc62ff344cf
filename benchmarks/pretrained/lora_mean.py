"""Measure what it costs to average LoRA's two matrices separately.

    python -m benchmarks.pretrained.lora_mean --data DIR [--base NAME] [--seeds 3] [--validate]

An adapter adds the product BA to a frozen weight. Peers average A and B, and the product of the
means is not the mean of the products. "Exact" also adds the difference to the frozen weight, as
FedEx-LoRA does. Both ways get the same first weights and batches.

DIR has the folder banking-questions (see examples/fine_tuning). Three owners train a new head and
adapters in the upper half of all-MiniLM-L6-v2, in one process. There is no dropout, so the lower
half is computed only once. Bound: the exact mean gains less than a point. Exit code 0 if it holds.
"""

from __future__ import annotations

import argparse
import copy
import csv
import itertools
import statistics
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim.lr_scheduler import LinearLR

from gossipd.bases import libraries

BASE = "sentence-transformers/all-MiniLM-L6-v2"
OWNERS, RANK, SCALE = 3, 8, 2.0
BATCH, MAX_TOKENS = 16, 32
HEAD_RATE = 0.1  # the pooler's outputs are small
BOUND_POINTS = 1.0


@dataclass(frozen=True)
class Question:
    """A text after the frozen layers, [tokens, width], and the number of its topic."""

    states: Tensor
    topic: int


class Adapted(nn.Module):
    """A frozen linear layer W, with W + SCALE * BA in its place. It starts as PEFT's does."""

    def __init__(self, layer: nn.Linear) -> None:
        super().__init__()
        self.layer = layer
        self.a = nn.Linear(layer.in_features, RANK, bias=False)
        self.b = nn.Linear(RANK, layer.out_features, bias=False)
        nn.init.zeros_(self.b.weight)

    def forward(self, x: Tensor) -> Tensor:
        """The layer's outputs with the adapter's."""
        outputs: Tensor = self.layer(x) + SCALE * self.b(self.a(x))
        return outputs


class Classifier(nn.Module):
    """The upper layers of a BERT with adapters on queries and values, and a new head."""

    def __init__(self, bert: Any, topics: int) -> None:
        super().__init__()
        self.layers = copy.deepcopy(bert.encoder.layer[bert.config.num_hidden_layers // 2 :])
        self.pooler = bert.pooler
        for layer in self.layers:
            attention = layer.attention.self
            attention.query, attention.value = Adapted(attention.query), Adapted(attention.value)
        self.head = nn.Linear(bert.config.hidden_size, topics)

    def forward(self, questions: Sequence[Question]) -> Tensor:
        """The logits, [questions, topics]."""
        states = nn.utils.rnn.pad_sequence([one.states for one in questions], batch_first=True)
        lengths = torch.tensor([len(one.states) for one in questions])
        is_token = torch.arange(states.shape[1]) < lengths[:, None]
        for layer in self.layers:
            states = layer(states, attention_mask=is_token[:, None, None, :])
        logits: Tensor = self.head(self.pooler(states))
        return logits

    def adapters(self) -> list[Adapted]:
        """In the order of the layers."""
        return [module for module in self.modules() if isinstance(module, Adapted)]

    def products(self) -> Tensor:
        """What the adapters add to their weights, [adapters, width, width]."""
        return SCALE * torch.stack([one.b.weight @ one.a.weight for one in self.adapters()])

    def trained(self) -> list[nn.Parameter]:
        """The adapters' matrices and the head."""
        return [parameter for parameter in self.parameters() if parameter.requires_grad]

    def optimizer(self, rate: float) -> torch.optim.Optimizer:
        """`rate` is the adapters' learning rate."""
        matrices = [matrix for one in self.adapters() for matrix in (one.a.weight, one.b.weight)]
        groups: list[dict[str, Any]] = [
            {"params": [*matrices, self.head.bias]},
            {"params": [self.head.weight], "lr": HEAD_RATE},
        ]
        return torch.optim.AdamW(groups, lr=rate, weight_decay=0.0)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.pretrained.lora_mean",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--base", default=BASE, help="a BERT on the hub or in a folder")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--local-steps", type=int, default=20)
    parser.add_argument("--rate", type=float, default=0.01, help="of the adapters")
    parser.add_argument(
        "--validate", action="store_true", help="test on every tenth question of the owners"
    )
    given = parser.parse_args(arguments)
    torch.set_num_threads(1)
    bert, parts, test = load(given.data / "banking-questions", given.base)
    topics = 1 + max(one.topic for one in itertools.chain(test, *parts))
    if given.validate:
        test = [one for part in parts for one in part[::10]]
        parts = [[one for row, one in enumerate(part) if row % 10] for part in parts]
    gains = []
    for seed in range(given.seeds):
        scores = {}
        for way in ("separate", "exact"):
            torch.manual_seed(seed)
            model = Classifier(bert, topics)
            errors = train(
                model,
                parts,
                rounds=given.rounds,
                local_steps=given.local_steps,
                rate=given.rate,
                is_exact=way == "exact",
            )
            scores[way] = accuracy(model, test)
            print(
                f"seed {seed}, {way}: accuracy {scores[way]:.1f}; the product of the means misses "
                f"{statistics.median(errors):.0%} of a round's change in the median, "
                f"{errors[0]:.0%} in the first round, at most {max(errors):.0%}",
                flush=True,
            )
        gains.append(scores["exact"] - scores["separate"])
    print(f"The exact mean gains {statistics.mean(gains):+.1f} points.")
    return int(statistics.mean(gains) >= BOUND_POINTS)


def load(folder: Path, base: str) -> tuple[Any, list[list[Question]], list[Question]]:
    """The frozen encoder, the questions of each owner, and those for the test."""
    transformers = libraries.imported("transformers")
    tokenizer = transformers.AutoTokenizer.from_pretrained(base)
    bert = transformers.AutoModel.from_pretrained(base).eval().requires_grad_(False)
    lower = copy.deepcopy(bert)
    del lower.encoder.layer[bert.config.num_hidden_layers // 2 :]
    tables = []
    for name in (*(f"owner{owner}" for owner in range(OWNERS)), "test"):
        with (folder / f"{name}.csv").open(newline="", encoding="utf-8") as file:
            tables.append(list(csv.DictReader(file)))
    topics = sorted({row["category"] for table in tables for row in table})

    def encoded(rows: list[dict[str, str]]) -> list[Question]:
        tokens = tokenizer([row["text"] for row in rows], truncation=True, max_length=MAX_TOKENS)
        ids, states = tokens["input_ids"], dict[int, Tensor]()
        for length in {len(one) for one in ids}:
            places = [place for place, one in enumerate(ids) if len(one) == length]
            outputs = lower(torch.tensor([ids[place] for place in places])).last_hidden_state
            states.update(zip(places, outputs, strict=True))
        return [Question(states[n], topics.index(row["category"])) for n, row in enumerate(rows)]

    *parts, test = map(encoded, tables)
    return bert, parts, test


def train(
    model: Classifier,
    parts: Sequence[Sequence[Question]],
    *,
    rounds: int,
    local_steps: int,
    rate: float,
    is_exact: bool,
) -> list[float]:
    """Train `model` and a copy for each other owner, with a learning rate that falls to 0.

    Returns for each round by how much the product of the means misses the mean of the products,
    as a share of the round's change (Frobenius norms over all adapters).
    """
    models = [model, *(copy.deepcopy(model) for _ in parts[1:])]
    optimizers = [one.optimizer(rate) for one in models]
    schedules = [LinearLR(one, 1.0, 0.0, rounds * local_steps) for one in optimizers]
    streams = [batches(part) for part in parts]
    shares = torch.tensor([len(part) for part in parts]) / sum(map(len, parts))
    errors = []
    for _ in range(rounds):
        before = model.products().detach()
        for one, schedule, stream in zip(models, schedules, streams, strict=True):
            optimizer = schedule.optimizer
            for batch in itertools.islice(stream, local_steps):
                targets = torch.tensor([question.topic for question in batch])
                optimizer.zero_grad()
                torch.autograd.backward(nn.functional.cross_entropy(one(batch), targets))
                nn.utils.clip_grad_norm_(one.trained(), 1.0)
                optimizer.step()
                schedule.step()
        exact, missed = average(models, shares, is_exact=is_exact)
        errors.append(float(missed.norm() / (exact - before).norm()))
    return errors


@torch.no_grad()
def average(
    models: Sequence[Classifier], shares: Tensor, *, is_exact: bool
) -> tuple[Tensor, Tensor]:
    """Give all models the mean of their trained weights.

    Returns the mean of the products, and what the product of the means lacks of it.
    """
    exact = torch.stack([model.products() for model in models], dim=-1) @ shares
    for weights in zip(*(model.trained() for model in models), strict=True):
        mean = torch.stack(weights, dim=-1) @ shares
        for weight in weights:
            weight.copy_(mean)
    missed = exact - models[0].products()
    if is_exact:
        for model in models:
            for adapter, rest in zip(model.adapters(), missed, strict=True):
                adapter.layer.weight.add_(rest)
    return exact, missed


def batches(questions: Sequence[Question]) -> Iterator[list[Question]]:
    """Random batches without end. Each has texts of similar lengths, which saves padding."""
    while True:
        shuffled = [questions[place] for place in torch.randperm(len(questions)).tolist()]
        kept = sorted(shuffled[len(shuffled) % BATCH :], key=lambda one: len(one.states))
        for number in torch.randperm(len(kept) // BATCH).tolist():
            yield kept[number * BATCH : (number + 1) * BATCH]


@torch.no_grad()
def accuracy(model: Classifier, questions: Sequence[Question]) -> float:
    """In per cent."""
    ordered = sorted(questions, key=lambda one: len(one.states))
    logits = torch.cat([model(ordered[n : n + BATCH]) for n in range(0, len(ordered), BATCH)])
    is_right = logits.argmax(1) == torch.tensor([one.topic for one in ordered])
    return 100 * float(is_right.float().mean())


if __name__ == "__main__":
    sys.exit(main())
