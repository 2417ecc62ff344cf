"""Measure what a round of a large model costs each owner, beside gossipd 0.5.0 and dpsgd.

    python -m benchmarks.large_model [--cases 10 25 100 10x6] [--only default 0.5.0 dpsgd]
                                     [--rounds N] [--no-device] [--json]

A case is millions of weights, and after an x the neighbours if there are several. All owners run on
this machine, each with a daemon and a training script. 0.5.0 comes from the git history, and runs
where it fits into the memory.

- Memory is the peak of a whole run, over an owner's processes, without what the script needed
  before `attach`. Shared pages count once. With two owners, it is sampled every 50 ms.
- CPU time and standstill are those of a round without its steps. The ten measured rounds have one
  checkpoint. With more owners than cores, the standstill includes the wait for a core.
- The script does not evaluate, so a finished run offers one model.

The last column is the default job's figure divided by its bound. Exit code 0 if none is above 1.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import machine
from benchmarks.helpers.round_costs import Costs, measure, with_program
from cli.local.daemons import interrupt_on_sigterm

ROOT = Path(__file__).parents[1]
DEFAULT = "default"
RELEASE = "0.5.0"
PLAIN = "dpsgd"
WAYS = (RELEASE, PLAIN, DEFAULT)
RELEASE_COMMIT = "e15a8e4d"
MESSAGE_MODELS = 1.25  # scaffold sends float32 weights and an int8 gradient
# An owner's memory with its script's, in models and beside them: to see whether a case fits.
NEEDED_MODELS = {RELEASE: 28, PLAIN: 13, DEFAULT: 14}
NEEDED_MB = 600

MEMORY = "memory beyond the script's own, MB"
CPU = "CPU time of a round without its steps, s"
STANDSTILL = "the script stands still a round, s"
DISK = "disk of a finished run, MB"
DEVICE_BOUNDS = {"kernels per step": 20.0, "blocking copies per round": 50.0}
RATIO = "of the bound"

Table = dict[str, dict[str, Any]]  # by column, then by row


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.large_model",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    cases = [(10.0, 1), (25.0, 1), (100.0, 1), (10.0, 6)]
    parser.add_argument("--cases", nargs="*", type=case, default=cases)
    parser.add_argument("--only", nargs="+", choices=WAYS, default=WAYS)
    parser.add_argument("--rounds", type=int, default=12, help="all but two are measured")
    parser.add_argument("--no-device", action="store_true", help="leave out the device's counts")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    if arguments.rounds < 3:
        parser.error("--rounds must be at least 3")
    interrupt_on_sigterm()
    about = machine()
    tables: dict[str, Table] = {}

    def add(title: str, table: Table) -> None:
        tables[title] = table
        if not arguments.json:
            print(_markdown(title, table), flush=True)

    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        sources = {way: _unpack(Path(folder)) if way == RELEASE else ROOT for way in arguments.only}
        for millions, neighbours in arguments.cases:
            title = f"{millions:g} million weights, {neighbours + 1} owners"
            add(title, _measure_case(sources, millions, neighbours, arguments.rounds))
        if not arguments.no_device:
            add("ResNet-50 on a device", _count_on_device(sources))
    if arguments.json:
        print(json.dumps({"machine": about, **tables}))
    return int(any(ratio > 1 for table in tables.values() for ratio in table[RATIO].values()))


def case(text: str) -> tuple[float, int]:
    """Parse '10x6' into millions of weights and neighbours. Raises ValueError."""
    millions, _, neighbours = text.partition("x")
    return float(millions), int(neighbours or 1)


def _unpack(folder: Path) -> Path:
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMIT])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder


def _measure_case(sources: dict[str, Path], millions: float, neighbours: int, rounds: int) -> Table:
    model_mb = 4 * millions
    further_mb = (neighbours - 1) * MESSAGE_MODELS * model_mb
    machine_mb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e6
    table: Table = {}
    for way, source in sources.items():
        needed_mb = (neighbours + 1) * (NEEDED_MODELS[way] * model_mb + further_mb + NEEDED_MB)
        if needed_mb > 0.85 * machine_mb:
            table[way] = {"algorithm": f"not run: needs {needed_mb / 1000:.0f} GB"}
            continue
        costs = measure(
            source,
            algorithm=PLAIN if way == PLAIN else "",
            weights=int(millions * 1e6),
            neighbours=neighbours,
            rounds=rounds,
        )
        table[way] = _column(costs)
    bounds = {MEMORY: 9 * model_mb + 350 + further_mb, DISK: 1.2 * model_mb}
    if CPU in table.get(RELEASE, {}):
        bounds |= {row: table[RELEASE][row] / 3 for row in (CPU, STANDSTILL)}
    return _with_bounds(table, bounds)


def _column(costs: Costs) -> dict[str, Any]:
    return {
        "algorithm": costs.algorithm,
        "messages mixed a round": costs.mixed,
        MEMORY: sum(costs.memory_mb.values()),
        **{f"- {name}, MB": size for name, size in costs.memory_mb.items()},
        "- rounds before this peak": costs.peak_round,
        CPU: sum(costs.cpu_s.values()),
        **{f"- {name}, s": seconds for name, seconds in costs.cpu_s.items()},
        STANDSTILL: costs.standstill_s,
        DISK: costs.disk_mb,
        "- while it can be continued, MB": costs.disk_last_mb,
    }


def _count_on_device(sources: dict[str, Path]) -> Table:
    table: Table = {}
    for way, source in sources.items():
        program = [sys.executable, "-P", str(ROOT / "benchmarks/helpers/device_counts.py")]
        command = [*with_program(source), *program, PLAIN if way == PLAIN else "scaffold"]
        counts = json.loads(subprocess.check_output(command))
        table[way] = {row: counts[row.replace(" ", "_")] for row in DEVICE_BOUNDS}
    return _with_bounds(table, DEVICE_BOUNDS)


def _with_bounds(table: Table, bounds: dict[str, float]) -> Table:
    figures = table.get(DEFAULT, {})
    ratios = {row: figures[row] / bound for row, bound in bounds.items() if row in figures}
    return table | {"bound": bounds, RATIO: ratios}


def _markdown(title: str, table: Table) -> str:
    lines = [f"| {title} | {' | '.join(table)} |", "|---|" + "--:|" * len(table)]
    for row in dict.fromkeys(row for column in table.values() for row in column):
        cells = [_cell(column.get(row, "")) for column in table.values()]
        lines.append(f"| {row} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def _cell(value: float | str) -> str:
    if isinstance(value, float):
        return f"{value:.2f}" if abs(value) < 10 else f"{value:.0f}"
    return str(value)


if __name__ == "__main__":
    sys.exit(main())
