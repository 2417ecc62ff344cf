"""How often a neighbour is named as harmful: one without effect, and one with flipped labels.

    python -m benchmarks.harmful_neighbours [--trials 200]

A peer with three neighbours compares its logistic regression with and without each, 40 times, on
the same held-out patients, who have three similar rows each. A run counts as "named" if any
neighbour without a harmful effect is named at any time. The cases:

- coin tosses: all four train on outcomes that are coin tosses, so on fresh records every model
  gives the right answer the probability 1/2;
- noise: a neighbour moves the weights of columns that mean nothing, partly the same way in every
  round. The models with and without it are mirror images, and equally good by every figure;
- rare noise: the same with 7 % events;
- flipped: all four train on a real signal, one of them with flipped labels, which is to be named;
- flipped, slow: the same with a fifth of the progress in each round, and so less harm.

Built-in models, and scripts that give their outputs, are compared by records; other scripts by
their mean loss, whose interval is only about the records at hand.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Iterator
from dataclasses import dataclass

import torch
from torch import Tensor

from cli.tables import percent, table
from gossipd.tasks.classification import Classification
from learner.exchange.influence import Losses, Verdicts
from learner.protocol.messages import HARMS

TASK = Classification()
COLUMNS, ROWS, NEIGHBOURS, COMPARISONS = 8, 3, 3, 40
MAX_NAMED, MIN_COVERED = 0.02, 0.92
# The case, the held-out patients, and whether only the mean loss is known.
CASES = (
    ("coin tosses", 6, False),
    ("coin tosses", 50, False),
    ("noise", 50, False),
    ("rare noise", 50, False),
    ("noise", 50, True),
    ("flipped", 50, False),
    ("flipped", 50, True),
    ("flipped, slow", 50, False),
    ("flipped, slow", 50, True),
)


@dataclass(frozen=True, slots=True)
class Trial:
    """`named`: a neighbour that does no harm; `found`: the one with flipped labels. `covered`: the
    share of all shown intervals that contain 0."""

    named: bool
    found: bool
    covered: float


def trial(seed: int, case: str = "noise", patients: int = 50, *, is_mean: bool = False) -> Trial:
    """One run."""
    generator = torch.Generator().manual_seed(seed)
    truth = torch.zeros(COLUMNS + 1)
    if case != "coin tosses":
        truth[0], truth[-1] = 2.0, -3.9 if case == "rare noise" else 0.0
    x, y = (rows.repeat_interleave(ROWS, 0) for rows in _records((patients,), truth, generator))
    x[:, :-1] += 0.1 * torch.randn(len(x), COLUMNS, generator=generator)
    groups = torch.arange(patients).repeat_interleave(ROWS)

    def losses(weights: Tensor) -> Losses:
        values = torch.nn.functional.softplus(-(2 * y - 1) * (x @ weights)).double()
        found = Losses(values, TASK, y, groups)
        return found.mean() if is_mean else found

    models = _mirrored(truth, generator) if "noise" in case else _trained(truth, generator, case)
    verdicts, named, covered = Verdicts(), set(), []
    for peer, without, with_it in models:
        judged = verdicts.add(str(peer), losses(without), losses(with_it))
        if judged.verdict == HARMS:
            named.add(peer)
        if judged.error:
            covered.append(abs(judged.gain) <= judged.error)
    liar = {0} if "flipped" in case else set()
    return Trial(bool(named - liar), bool(named & liar), statistics.fmean(covered))


def _records(
    shape: tuple[int, ...], truth: Tensor, generator: torch.Generator
) -> tuple[Tensor, Tensor]:
    x = torch.randn(*shape, COLUMNS + 1, generator=generator)
    x[..., -1] = 1.0
    return x, torch.bernoulli(torch.sigmoid(x @ truth), generator=generator).long()


def _mirrored(truth: Tensor, generator: torch.Generator) -> Iterator[tuple[int, Tensor, Tensor]]:
    """A neighbour's number, and the weights without and with it."""
    is_noise = torch.ones(COLUMNS + 1)
    is_noise[0] = is_noise[-1] = 0.0
    lasting = torch.randn(NEIGHBOURS, COLUMNS + 1, generator=generator)
    for _ in range(COMPARISONS):
        fresh = torch.randn(NEIGHBOURS, COLUMNS + 1, generator=generator)
        for peer, shift in enumerate(0.02 * (lasting + fresh) * is_noise):
            yield peer, truth - shift, truth + shift


def _trained(
    truth: Tensor, generator: torch.Generator, case: str
) -> Iterator[tuple[int, Tensor, Tensor]]:
    """The same from rounds of some steps, after which all four models are averaged."""
    peers = NEIGHBOURS + 1
    x, y = _records((peers, 200), truth, generator)
    steps, rate = (5, 0.2) if "slow" in case else (10, 0.5)
    if "flipped" in case:
        y[0] = 1 - y[0]
    mixed = torch.zeros(COLUMNS + 1)
    for number in range(COMPARISONS * NEIGHBOURS):
        own = mixed.repeat(peers, 1)
        for rows in torch.randint(200, (steps, 32), generator=generator):
            wrong = torch.sigmoid((x[:, rows] * own[:, None]).sum(2)) - y[:, rows]
            own -= rate * (wrong[..., None] * x[:, rows]).mean(1)
        mixed, peer = own.mean(0), number % NEIGHBOURS
        yield peer, mixed + (mixed - own[peer]) / NEIGHBOURS, mixed


def measure(trials: int) -> tuple[str, bool]:
    """A table of all cases, and whether the bounds hold."""
    rows, holds = [], True
    for case, patients, is_mean in CASES:
        done = [trial(seed, case, patients, is_mean=is_mean) for seed in range(trials)]
        named, found, covered = (
            statistics.fmean(getattr(one, key) for one in done)
            for key in ("named", "found", "covered")
        )
        has_truth = "flipped" not in case and not is_mean
        holds &= named <= MAX_NAMED and (covered >= MIN_COVERED or not has_truth)
        rows.append(
            (
                case,
                patients,
                "mean loss" if is_mean else "records",
                percent(named),
                percent(covered) if has_truth else None,
                percent(found) if "flipped" in case else None,
            )
        )
    head = ("CASE", "PATIENTS", "COMPARED BY", "WRONGLY NAMED", "COVERED", "FLIPPED ONE NAMED")
    return table(head, rows), holds


def main(arguments: list[str] | None = None) -> int:
    """Print the table; the exit status is 1 if a bound does not hold."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--trials", type=int, default=200)
    torch.set_num_threads(1)
    text, holds = measure(parser.parse_args(arguments).trials)
    print(text)
    return int(not holds)


if __name__ == "__main__":
    sys.exit(main())
