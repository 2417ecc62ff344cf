"""Compare the wire formats of `gossip.wire`: bytes, time and accuracy.

    python -m benchmarks.compression [--seeds N] [--rounds N] [--model NAME] [--json]

The sizes are those of encoded messages of a ResNet-18 (11 million values), per round and neighbour.
With topk they include the whole copies that neighbours fetch once, in the first of 200 rounds. The
seconds on a line of 20 Mbit/s are computed from the sizes. The coding time is that of one message,
encoded and decoded, on one core.

The accuracy is that of 16 peers on the digits after 200 rounds of 5 steps in the laboratory:
Dirichlet 0.1, MLP 64-128-10, QG-DSGDm, an expander of degree 6. It is the mean over the peers and
seeds, with the standard deviation between the seeds.

Exit code 0 if int8 needs at least 3.8 times and topk of 1 % at least 30 times fewer bytes than
fp32. Takes three minutes on two cores.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from typing import Any

import torch
from torch import Tensor

from learner.exchange.copies.top_k import TopK
from learner.exchange.wire_format import WireFormat
from learner.job.settings import Model
from learner.lab import Experiment, outcomes, specs, table
from learner.model import networks
from learner.model.vector import Layout

LINE_BITS_PER_S = 20e6
ROUNDS, PEERS = 200, 16
# Key: the job's settings.
FORMATS: dict[str, dict[str, Any]] = {
    "fp32": {"wire": "fp32"},
    "bf16": {"wire": "bf16"},
    "int8": {"wire": "int8"},
    "topk 10 %": {"wire": "topk", "fraction": 0.1},
    "topk 1 %": {"wire": "topk", "fraction": 0.01},
}
BOUNDS = {"int8": 3.8, "topk 1 %": 30.0}  # times fewer bytes than fp32


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.compression",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="of the runs on the digits")
    parser.add_argument(
        "--model", default="torchvision:resnet18", help="whose messages are measured"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    found = measure(given.model, given.seeds, given.rounds)
    if given.json:
        print(json.dumps(found))
    else:
        print(f"{'':<10}{'MB a round':>11}{'fewer':>8}{'20 Mbit/s':>11}{'coding':>9}  accuracy")
        for name, row in found.items():
            print(f"{name:<10}{row['bytes'] / 1e6:11.2f}{row['times_fewer']:7.1f}×"
                  f"{row['line_s']:9.2f} s{row['coding_s']:7.2f} s"
                  f"  {row['accuracy']:.1f} ± {row['spread']:.1f} %")  # fmt: skip
    missed = [name for name, bound in BOUNDS.items() if found[name]["times_fewer"] < bound]
    for name in missed:
        print(f"MISSED: {name} needs {found[name]['times_fewer']} times fewer bytes, not"
              f" {BOUNDS[name]}", file=sys.stderr)  # fmt: skip
    return 1 if missed else 0


def measure(network: str, seeds: int, rounds: int) -> dict[str, dict[str, float]]:
    """All figures for each format."""
    torch.set_num_threads(1)
    model = networks.build(Model(network), (3, 32, 32), 10, seed=1)
    layout = Layout.of(model)
    before = layout.flatten(model)
    change = torch.randn(len(before), generator=torch.Generator().manual_seed(1))
    after = before + 0.001 * change
    rows = {}
    for name, gossip in FORMATS.items():
        measured = _top_k if gossip["wire"] == "topk" else _rounded
        size_bytes, coding_s = measured(gossip, layout, before, after)
        accuracy, spread = _accuracy(gossip, seeds, rounds)
        rows[name] = {
            "bytes": round(size_bytes),
            "line_s": round(8 * size_bytes / LINE_BITS_PER_S, 3),
            "coding_s": round(coding_s, 3),
            "accuracy": round(100 * accuracy, 2),
            "spread": round(100 * spread, 2),
        }
    for row in rows.values():
        row["times_fewer"] = round(rows["fp32"]["bytes"] / row["bytes"], 2)
    return rows


def _rounded(
    gossip: dict[str, Any], layout: Layout, before: Tensor, after: Tensor
) -> tuple[float, float]:
    """The bytes of a round's message, and the seconds to encode and decode it."""
    exact = layout.dimension - layout.trained
    wire = WireFormat.of_model(gossip["wire"], layout.dimension, exact=exact, seed=1)
    began = time.perf_counter()
    message = wire.encode(after[None], part=0, round=1)
    wire.decode(message, 1)
    return len(message), time.perf_counter() - began


def _top_k(
    gossip: dict[str, Any], layout: Layout, before: Tensor, after: Tensor
) -> tuple[float, float]:
    """As in _rounded, with the mean size over all rounds."""
    exact = layout.dimension - layout.trained
    top_k = TopK(layout.dimension, exact=exact, fraction=gossip["fraction"])
    first, own = top_k.send(before, None)
    whole = top_k.encode(own, first)
    copy = top_k.decode(whole)
    assert copy is not None
    began = time.perf_counter()
    changes, _ = top_k.send(after, own)
    top_k.add(changes, copy)
    coding_s = time.perf_counter() - began
    return (whole.nbytes + (ROUNDS - 1) * changes.nbytes) / ROUNDS, coding_s


def _accuracy(gossip: dict[str, Any], seeds: int, rounds: int) -> tuple[float, float]:
    """The mean accuracy in the laboratory, and its standard deviation."""
    job = {
        "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": PEERS},
        "training": {"rounds": rounds, "local_steps": 5, "evaluate_every": rounds},
        "gossip": {"topology": "expander", "degree": 6, **gossip},
    }
    experiment = Experiment("compression", tuple(range(1, seeds + 1)), job=job)
    (line,) = table(list(outcomes(specs(experiment))))
    return line.accuracy, line.spread or 0.0


if __name__ == "__main__":
    sys.exit(main())
