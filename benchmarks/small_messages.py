"""Compare `gossip.wire = "sparse"` with whole models: bytes and results, also with liars.

    python -m benchmarks.small_messages [digits] [text] [--seeds N] [--steps N] [--digits-steps N]

digits: 16 peers with 8 neighbours, an MLP with 64 units, D-PSGD, 600 steps, a learning rate that
falls to 0. Accuracy in per cent, the mean of the honest peers and seeds. With an attack, 2 of 10
neighbours lie, and the rule is `nna`.

text: the model of examples/language_model with a fifth of its weights (width 48, texts of 64
bytes). Five peers, all of them neighbours. Bits per byte of held-out text, so less is better. With
an attack, one of the five lies, and the rule is `nna`.

Bytes are all that a peer sends to its honest neighbours, the merge at the end included. Each table
takes some minutes on one core.
"""

from __future__ import annotations

import argparse
import math
import statistics
import sys
from typing import Any

from learner.exchange.top_k import TopK
from learner.exchange.wire_format import WireFormat
from learner.job.merging import merging_job
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import Liars, run
from learner.lab.run import Outcome

# What is compared: the wire format and the local steps in a round.
DIGITS = [("sparse", 20), ("fp32", 20), ("fp32", 5)]
TEXT = [("fp32", 10, ""), ("sparse", 10, "SignFlipping"), ("sparse", 20, "SignFlipping")]
ATTACKS = ("", "SignFlipping", "ALittleIsEnough")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.small_messages", description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument("tables", nargs="*", help="digits, text; default: both")
    parser.add_argument("--seeds", type=int, default=2, help="of digits (default 2)")
    parser.add_argument("--steps", type=int, default=120, help="of text (default 120)")
    parser.add_argument("--digits-steps", type=int, default=600, help="of digits (default 600)")
    given = parser.parse_args(arguments)
    tables = given.tables or ["digits", "text"]
    if unknown := {*tables} - {"digits", "text"}:
        parser.error(f"unknown table: {', '.join(sorted(unknown))}; known: digits, text")
    if "digits" in tables:
        digits(range(1, given.seeds + 1), given.digits_steps)
    if "text" in tables:
        text(given.steps)
    return 0


def digits(seeds: range, steps: int) -> None:
    """Print the accuracies."""
    for alpha in (1.0, 0.1):
        for wire, every in DIGITS:
            cells = []
            for attack in ATTACKS if every == 20 else ATTACKS[:1]:
                liars = Liars(attack, each=2) if attack else Liars()
                found = [
                    run(_digits(seed, alpha, wire, steps, every, attack), liars=liars)
                    for seed in seeds
                ]
                accuracy = statistics.fmean(outcome.accuracy for outcome in found)
                size = _bytes(found[0], neighbours=8)
                cells.append(f"{attack or 'honest'} {100 * accuracy:.1f} % ({size / 1e3:,.0f} kB)")
            print(f"digits, Dirichlet {alpha}, {wire} every {every} steps: {', '.join(cells)}",
                  flush=True)  # fmt: skip


def text(steps: int) -> None:
    """Print the bits per byte."""
    for wire, every, attack in TEXT:
        liars = Liars(attack, peers=(4,)) if attack else Liars()
        outcome = run(_text(steps, wire, every, attack), liars=liars)
        bits = outcome.test_loss / math.log(2)
        print(f"text, {wire} every {every} steps, {attack or 'honest'}: {bits:.3f} bits per byte;"
              f" {_bytes(outcome, neighbours=4) / 1e3:,.0f} kB", flush=True)  # fmt: skip


def _digits(seed: int, alpha: float, wire: str, steps: int, every: int, attack: str) -> Job:
    return _job(
        {
            "seed": seed,
            "model": {"name": "mlp", "options": {"hidden": [64]}},
            "partition": {"kind": "dirichlet", "alpha": alpha, "parts": 16},
            "optimizer": {"schedule": "cosine"},
            "gossip": {"topology": "expander", "degree": 8, "wire": wire},
            "robust": {"liars": 2 if attack else 0},
        },
        steps=steps,
        every=every,
    )


def _text(steps: int, wire: str, every: int, attack: str) -> Job:
    factory = "benchmarks.helpers.text_model"
    return _job(
        {
            "model": {"name": f"{factory}:network", "options": {"width": 48}},
            "data": {
                "source": f"{factory}:texts", "options": {"context": 64}, "target": "value"
            },
            "partition": {"kind": "contiguous", "parts": 5},
            "optimizer": {
                "name": "adamw", "lr": 0.008, "clip_norm": 1.0, "schedule": "linear",
                "warmup_steps": 50,
            },
            "training": {"batch_size": 4},
            "gossip": {"topology": "complete", "wire": wire},
            "robust": {"liars": 1 if attack else 0},
        },
        steps=steps,
        every=every,
    )  # fmt: skip


def _job(table: dict[str, Any], *, steps: int, every: int) -> Job:
    rounds = steps // every
    training = {
        "rounds": rounds, "local_steps": every, "merge": "end", "evaluate_every": rounds
    } | table.get("training", {})  # fmt: skip
    return job_from_table({"algorithm": "dpsgd", **table, "training": training}, source="benchmark")


def _bytes(outcome: Outcome, *, neighbours: int) -> int:
    """What a peer has sent to all its honest neighbours. These models have no averaged buffers."""
    assert outcome.models is not None
    job, values = outcome.job, outcome.models.shape[1]
    rounds, wire, fraction = job.training.rounds, job.gossip.wire, job.gossip.sent_fraction
    if job.gossip.sends_changes:
        message = TopK(values, exact=0, fraction=fraction, wire=wire).changes_bytes
    else:
        message = WireFormat.of_model(wire, values, exact=0, seed=1).size_bytes
    merged = WireFormat.of_model(merging_job(job).gossip.wire, values, exact=0, seed=1).size_bytes
    return rounds * neighbours * message + (outcome.models_sent - rounds) * merged


if __name__ == "__main__":
    sys.exit(main())
