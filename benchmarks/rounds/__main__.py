"""Measure what a round of four daemons costs. They run on this machine, each connected to all
others, with encryption.

    python -m benchmarks.rounds [--pairs 5] [--against FILE] [--json]
    python -m benchmarks.rounds trips [--case 4kB 400kB] [--trip-ms N]
    python -m benchmarks.rounds cpu [--parameters N ...] [--beside flower tls] [--release FOLDER]
    python -m benchmarks.rounds gloo [--parameters N ...] [--wire fp32 ...] [--pairs 10] [--json]
    python -m benchmarks.rounds secure [--parameters N ...] [--wire fp32 ...] [--beside [flower]]
    python -m benchmarks.rounds --clock [daemons|lab] [--seeds N] [--json]

The first form runs `trips` and `cpu`, which also take its flags. Each figure is the median of
`--pairs` measurements. Exit code 1 if a bound is missed or a measurement fails.

trips: how many round trips a round waits on a delayed line, with 4 kB, and with 400 kB after steps
of 2.5 s. TCP uses cubic unless the daemons ask for something else. Needs root and `ip`.

cpu: the CPU time of a round without training, over all processes, beside Flower's `start_server`
(`pip install flwr`) and beside bare TLS. Also skipped exchanges and a peer's peak memory.
With `--release`, the daemons of another version take turns too; FOLDER has its source.

To compare two versions of gossipd, run this folder with the Python of the other's environment and
`--json`, and give that output to `--against`. Memory may then grow by a tenth.

gloo: the wall time of an exchange beside PyTorch's all-reduce and bare TLS; `gloo.py` explains the
columns. Exit code 0 if `tls_ratio` is at most 3 with 10 million parameters or more. It also runs if
`--parameters` or `--wire` is given without a part.

secure: the wall time of a round with secure aggregation, with 1 and 10 million parameters, beside
an ordinary one, and with 1 million beside Flower's SecAgg+ (`--beside` alone leaves that out).

`--clock`: how soon `training.round_s` reaches the accuracy of equal steps, if one of four sites is
four times slower (`benchmarks.clock_rounds`). Exit code 0 if the median seed needs at most
0.6 of the time of both jobs with equal steps.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks import clock_rounds
from benchmarks.helpers.namespaces import NoNamespaces
from benchmarks.helpers.processes import machine
from benchmarks.rounds import cpu, gloo, secure, trips
from benchmarks.rounds.flower import FlowerFailed
from benchmarks.rounds.network import PEERS, program
from benchmarks.rounds.table import report, rows_of
from cli.local.daemons import PeerFailed, interrupt_on_sigterm
from gossipd.client import ControlError

FLOWER_BELOW = 10**7  # parameters, unless `--beside` says otherwise: there its rounds take seconds
DEFAULTS = {  # of --parameters, --pairs and --wire
    "cpu": ([1e3, 1e5, 1e7], 5, ["fp32"]),
    "gloo": ([1e5, 1e6, 1e7, 1e8], 10, ["fp32", "bf16"]),
    "secure": ([1e6, 1e7], 3, ["fp32"]),
}
SECURE_CHOICES = {"fp32", "bf16", "flower"}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    given = arguments(argv)
    interrupt_on_sigterm()
    try:
        if given.clock:
            return by_the_clock(given.clock, given.seeds, given.rounds, as_json=given.json)
        if given.part == "gloo":
            return beside_gloo(
                given.parameters, given.wire, given.pairs, given.peers, as_json=given.json
            )
        if given.part == "secure":
            return with_secure_sums(given)
        return beside_bounds(given)
    except NoNamespaces as error:
        print(f"rounds: {error}; run it as root, or only the part `cpu`", file=sys.stderr)
    except (TimeoutError, PeerFailed, ControlError, FlowerFailed) as error:
        print(f"rounds: {error}", file=sys.stderr)
    return 1


def arguments(argv: list[str] | None) -> argparse.Namespace:
    """The flags, with the defaults of the chosen part."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.rounds",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("part", nargs="?", choices=["trips", "cpu", "gloo", "secure"])
    add("--pairs", type=int)
    add("--peers", type=int, default=PEERS, help=f"not for --clock; the bounds are for {PEERS}")
    add("--rounds", type=int, default=0, help="of a measurement; default: depends on the part")
    add("--against", type=earlier_run, default={}, metavar="FILE")
    add("--case", nargs="+", choices=trips.CASES, default=list(trips.CASES))
    add("--trip-ms", type=float, default=1000 * trips.TRIP_S)
    add("--parameters", type=float, nargs="+")
    add("--beside", nargs="*", choices=cpu.RIVALS)
    add("--release", type=Path, metavar="FOLDER")
    add("--wire", nargs="+", choices=gloo.VALUE_BYTES)
    add("--clock", nargs="?", const="daemons", choices=clock_rounds.FORMS)
    add("--seeds", type=int, default=0, help="default: 5, and 15 in the lab")
    add("--json", action="store_true")
    given = parser.parse_args(argv)
    if given.part is None and (given.parameters or given.wire):
        given.part = "gloo"
    if given.wire and given.part not in ("gloo", "secure"):
        parser.error("--wire belongs to the parts gloo and secure; the others send fp32")
    if given.part == "secure" and {*(given.wire or ()), *(given.beside or ())} - SECURE_CHOICES:
        parser.error("the part secure knows --wire fp32 and bf16, and --beside flower")
    sizes, pairs, wires = DEFAULTS.get(given.part, DEFAULTS["cpu"])
    given.parameters = [int(size) for size in given.parameters or sizes]
    given.pairs = pairs if given.pairs is None else given.pairs
    given.wire = given.wire or wires
    if min(given.pairs, given.trip_ms, *given.parameters) <= 0:
        parser.error("--pairs, --trip-ms and --parameters must be above 0")
    return given


def earlier_run(path: str) -> dict[str, Any]:
    """Read the file of `--against`. Raises ArgumentTypeError."""
    try:
        found = json.loads(Path(path).read_text())
        return {part: list(found[part]) for part in ("trips", "cpu")}
    except (OSError, ValueError, KeyError, TypeError) as error:
        reason = f"{path} is not the output of `benchmarks.rounds --json` ({error})"
        raise argparse.ArgumentTypeError(reason) from None


def beside_bounds(given: argparse.Namespace) -> int:
    """Run and print the parts `trips` and `cpu`, or one of them. Returns the exit code."""
    facts = {"program": program(), "machine": machine()}
    print(facts, file=sys.stderr)
    waits, costs = [], []
    for case in given.case if given.part != "cpu" else ():
        print(f"round trips, {case} ...", file=sys.stderr)
        waits.append(
            trips.measure(case, given.pairs, given.trip_ms / 1000, given.peers, given.rounds)
        )
    for size in given.parameters if given.part != "trips" else ():
        print(f"CPU time, {size:,} parameters ...", file=sys.stderr)
        usual = ["flower", "tls"] if size < FLOWER_BELOW else ["tls"]
        costs.append(
            cpu.compare(
                size,
                usual if given.beside is None else given.beside,
                given.pairs,
                given.peers,
                given.rounds,
                given.release,
            )
        )
    rows = rows_of(waits, costs, given.against)
    missed = [row.what for row in rows if row.is_missed]
    if given.json:
        parts = {"trips": waits, "cpu": costs, "table": rows}
        print(json.dumps({**facts, **parts, "missed": missed}, default=asdict))
    else:
        print(report(waits, costs, rows))
    return 1 if missed else 0


def with_secure_sums(given: argparse.Namespace) -> int:
    """Run and print the part `secure`. Returns the exit code."""
    facts = {"program": program(), "machine": machine()}
    print(facts, file=sys.stderr)
    found = []
    for size in given.parameters:
        print(f"secure aggregation, {size:,} parameters ...", file=sys.stderr)
        flower = size == secure.FLOWER_PARAMETERS if given.beside is None else bool(given.beside)
        for wire in given.wire:
            found.append(
                secure.compare(
                    size, wire, given.pairs, given.peers, given.rounds, beside_flower=flower
                )
            )
    rows = secure.rows_of(found)
    missed = [row.what for row in rows if row.is_missed]
    if given.json:
        parts = {"secure": found, "table": rows}
        print(json.dumps({**facts, **parts, "missed": missed}, default=asdict))
    else:
        print(secure.report(found, rows))
    return 1 if missed else 0


def beside_gloo(
    sizes: list[int], wires: list[str], pairs: int, peers: int, *, as_json: bool
) -> int:
    """Run and print the part `gloo`. Returns the exit code."""
    rows = []
    if not as_json:
        print("  ".join(f"{name:>10}" for name in gloo.COLUMNS))
    for parameters in sizes:
        for wire in wires:
            rows.append(gloo.compare(parameters, wire, pairs, peers))
            if not as_json:
                print("  ".join(f"{rows[-1][name]:>10}" for name in gloo.COLUMNS), flush=True)
    if as_json:
        print(json.dumps({"machine": machine(), "rounds": rows}))
    ratios = [row["tls_ratio"] for row in rows if row["parameters"] >= gloo.BOUNDED_FROM]
    return 0 if all(ratio <= gloo.MAX_TLS_RATIO for ratio in ratios) else 1


def by_the_clock(form: str, seeds: int, rounds: int, *, as_json: bool) -> int:
    """Run and print the case `--clock`. Returns the exit code."""
    found = clock_rounds.compare(form, seeds, rounds or clock_rounds.ROUNDS)
    if as_json:
        print(json.dumps({"machine": machine(), **found}))
    else:
        for cells in (found["runs"][0], *(run.values() for run in found["runs"])):
            print("  ".join(f"{cell:>10}" for cell in cells))
        for steps, ratio in found["ratios"].items():
            peak = found["peak_ratios"][steps]
            print(f"median ratio to {steps} equal steps ({form}): level {ratio}, peak {peak}")
        if control := found["control"]:
            print(f"control, truly 0.5: level {control['level']}, peak {control['peak']}")
    return 0 if max(found["ratios"].values()) <= clock_rounds.MAX_RATIO else 1


if __name__ == "__main__":
    sys.exit(main())
