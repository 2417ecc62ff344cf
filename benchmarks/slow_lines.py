"""Measure training over slow connections: a model of 45 MB, daemons with limited bandwidth.

    python -m benchmarks.slow_lines [--only CASE ...] [--rounds N] [--hidden N N] [--json]

Uses real daemons on loopback (`helpers.limited_daemon`). All connections of a daemon share its
bandwidth, which is the same for upload and download. Cases:

- `100-sync`, `10-sync`, `2-sync`, and the same with `async`: two daemons with this many Mbit/s;
- `slower`: two daemons with 10 Mbit/s, and 2.5 Mbit/s after half of the rounds;
- `one-slow`: three daemons with 10 Mbit/s and one with 1 Mbit/s;
- `three`: the same without the slow one.

Results:

- `mixed_share`: mixed models of partners, divided by rounds × partners (in async, each received
  model counts once);
- `wait_s`, `local_s`: seconds per round for waiting and for training;
- `line_use`: used fraction of the download bandwidth while waiting for a partner;
  `line_use_overall`: of the whole time;
- `rounds_per_min`;
- only for `one-slow`, where the results above are those of the three fast daemons: `pace_kept`,
  their speed relative to `three`, and `slow_peer_exchanges`, how often the slow daemon exchanged
  with each of them.

Two cases run at the same time, because their daemons mostly wait; async ones and those with
100 Mbit/s run alone. Everything takes an hour.

Exit code 1 if a bound is missed: `mixed_share` of at least 0.95 with equal bandwidth in sync,
`pace_kept` of at least 0.90, and exchanges of the slow daemon with all others.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Collection
from contextlib import ExitStack
from dataclasses import replace
from typing import Any, TextIO

from benchmarks.helpers.line_trial import SETTINGS, Case, Trial
from benchmarks.helpers.processes import machine
from cli.local.daemons import interrupt_on_sigterm

POLL_S = 0.5
AT_ONCE = 2
BOUNDS = {"mixed_share": 0.95, "pace_kept": 0.90, "slow_peer_exchanges": 1}
CASES = {
    "100-sync": Case((100, 100), 12),
    "100-async": Case((100, 100), 12, "async", timed=True),
    "one-slow": Case((10, 10, 10, 1), 1, timed=True),
    "three": Case((10, 10, 10), 4),
    "2-sync": Case((2, 2), 3),
    "slower": Case((10, 10), 4, then_mbit=2.5),
    "10-sync": Case((10, 10), 6),
    "10-async": Case((10, 10), 6, "async", timed=True),
    "2-async": Case((2, 2), 3, "async", timed=True),
}
ALONE = ("100-sync", "100-async", "10-async", "2-async")
EQUAL_IN_SYNC = ("100-sync", "10-sync", "2-sync", "slower", "three")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.slow_lines",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="CASE",
                        help=f"{', '.join(CASES)}; one-slow also runs three")  # fmt: skip
    parser.add_argument("--rounds", type=int, help="number of rounds; default: depends on the case")
    parser.add_argument(
        "--hidden", type=int, nargs=2, metavar="N", help="the layers of a smaller model"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    interrupt_on_sigterm()
    wanted = {*given.only, *(["three"] if "one-slow" in given.only else [])}
    cases = {name: case for name, case in CASES.items() if name in wanted}
    if given.rounds:
        cases = {name: replace(case, rounds=given.rounds) for name, case in cases.items()}
    if given.hidden:
        cases = {name: replace(case, hidden=tuple(given.hidden)) for name, case in cases.items()}
    result = measure(cases, sys.stderr if given.json else sys.stdout)
    if given.json:
        print(json.dumps(result))
    for miss in result["failed"]:
        print(f"MISSED {miss}", file=sys.stderr)
    return 1 if result["failed"] else 0


def measure(cases: dict[str, Case], out: TextIO) -> dict[str, Any]:
    """All results. Prints those of a case to `out` when it ends. Raises PeerFailed."""
    facts, began = machine(), time.monotonic()
    waiting, under_way = list(cases), dict[str, Trial]()
    found: dict[str, dict[str, Any]] = {}
    with ExitStack() as stack:
        while waiting or under_way:
            if waiting and _has_room(waiting[0], under_way):
                name = waiting.pop(0)
                under_way[name] = Trial(cases[name], stack.enter_context(ExitStack()))
            time.sleep(POLL_S)
            for name in [name for name, trial in under_way.items() if trial.is_over()]:
                found[name] = under_way.pop(name).end()
                print(_report(name, found[name]), file=out, flush=True)
    if "one-slow" in found:
        pace, alone = (found[name]["rounds_per_min"] or 0.0 for name in ("one-slow", "three"))
        found["one-slow"]["pace_kept"] = pace / alone if alone else 0.0
    return {
        "cases": found,
        "settings": SETTINGS,
        "machine": facts,
        "wall_s": time.monotonic() - began,
        "bounds": BOUNDS,
        "failed": failed(found),
    }


def failed(found: dict[str, dict[str, Any]]) -> list[str]:
    """The missed bounds, with case and result."""
    figures = [(name, "mixed_share", found[name]["mixed_share"])
               for name in EQUAL_IN_SYNC if name in found]  # fmt: skip
    if (mixed := found.get("one-slow")) is not None:
        figures.append(("one-slow", "pace_kept", mixed["pace_kept"]))
        figures += [(f"one-slow, {partner}", "slow_peer_exchanges", times)
                    for partner, times in mixed["slow_peer_exchanges"].items()]  # fmt: skip
    return [
        f"{name}: {figure} is {value:.3g}, not {BOUNDS[figure]:.3g} or more"
        for name, figure, value in figures
        if value < BOUNDS[figure]
    ]


def _has_room(name: str, under_way: Collection[str]) -> bool:
    if name in ALONE or any(other in ALONE for other in under_way):
        return not under_way
    return len(under_way) < AT_ONCE


def _report(name: str, figures: dict[str, Any]) -> str:
    words = [
        f"{figure} {value:.3g}" if isinstance(value, float) else f"{figure} {value}"
        for figure, value in figures.items()
    ]
    return f"{name}: {', '.join(words)}"


if __name__ == "__main__":
    sys.exit(main())
