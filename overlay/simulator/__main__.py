"""`python -m overlay.simulator`: runs one scenario on thousands of peers, and prints its report.

    python -m overlay.simulator --peers 1000 --scenario kill --fraction 0.5 --seed 1 --json

The same seed always gives the same report. Links are TCP: a lost packet arrives late.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields
from typing import TypeVar

from overlay.simulator.latency import parse_latency
from overlay.simulator.report import Settings, simulate, table
from overlay.simulator.scenarios import SCENARIOS, Options
from overlay.timing import PROFILES

T = TypeVar("T", int, float)
REPORT = """

the report, with times from the failure or from the scenario's end:
  known_...         until the survivors know of the change
  one_component_s   until all are connected
  full_degree_s     until all have all their neighbours
  healed_s          until both hold
  false_deaths      healthy, reachable members that were declared dead
  bytes_per_peer_s  traffic before the scenario

The simulation's cost grows with failed peers times survivors, so crashing half
of 10,000 peers takes hours."""


def _number(kind: type[T], is_valid: Callable[[T], bool], expected: str) -> Callable[[str], T]:
    """An argparse type for numbers; `expected` describes the valid values in the error message."""

    def read(text: str) -> T:
        with suppress(ValueError):
            if is_valid(value := kind(text)):
                return value
        raise argparse.ArgumentTypeError(f"{text!r} is not valid; write {expected}")

    return read


_at_least_two = _number(int, lambda value: value >= 2, "a whole number, at least 2")
_share = _number(float, lambda value: 0 <= value <= 0.9, "a share from 0 to 0.9")
_fraction = _number(float, lambda value: 0 <= value <= 1, "a share from 0 to 1")
_seconds = _number(float, lambda value: 0 < value < 1e6, "a number of seconds, above 0")
_rate = _number(float, lambda value: 0 <= value < 1e4, "a number per second, 0 or more")


def main(arguments: list[str] | None = None) -> int:
    """Run the simulation that the command line describes; returns the exit code."""
    parsed = _parser().parse_args(arguments)
    # A scenario's options are None unless they were given; `Options` has their defaults.
    named = {field.name: getattr(parsed, field.name) for field in fields(Options)}
    options = Options(**{name: value for name, value in named.items() if value is not None})
    settings = Settings(
        parsed.peers,
        parsed.seed,
        parsed.scenario,
        options,
        parsed.profile,
        parsed.latency,
        parsed.loss,
        parsed.hidden,
    )
    # There are millions of small objects without reference cycles; garbage collection would take
    # most of the time.
    gc.disable()
    report = simulate(settings)
    print(json.dumps(report, sort_keys=True) if parsed.json else table(report))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m overlay.simulator",
        description="Simulate failures, partitions and churn in an overlay network.\n"
        "Each simulated peer runs the same decision code as the daemon.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="scenarios:\n"
        + "\n".join(f"  {name:<10} {scenario.__doc__}" for name, scenario in SCENARIOS.items())
        + REPORT,
    )
    add = parser.add_argument
    add("--peers", type=_at_least_two, default=1000, help="number of peers (default 1000)")
    add("--seed", type=int, default=1,
        help="random seed; the same seed gives the same report (default 1)")  # fmt: skip
    add("--scenario", choices=SCENARIOS, default="kill", help="see below (default kill)")
    add("--profile", choices=PROFILES, default="lan",
        help="time constants of the peers (default lan)")  # fmt: skip
    add("--latency", type=_latency, default="lan", metavar="L",
        help="one-way latency in seconds: lan, wan, constant:S, uniform:LOW,HIGH or"
        " lognormal:MEDIAN,SIGMA (default lan)")  # fmt: skip
    add("--loss", type=_share, default=0.0, metavar="P",
        help="share of lost packets, 0 to 0.9 (default 0)")  # fmt: skip
    add("--hidden", type=_share, default=0.0, metavar="P",
        help="share of peers that others reach only through relays (default 0)")  # fmt: skip
    add("--fraction", type=_fraction, metavar="P",
        help="all but churn and partition: share of affected peers (default 0.5)")  # fmt: skip
    add("--how", choices=("crash", "blackhole", "stop"),
        help="kill, relays: the process crashes, its packets are dropped, or it is stopped with"
        " SIGSTOP (default crash)")  # fmt: skip
    add("--duration", dest="duration_s", type=_seconds, metavar="S",
        help="churn, partition, slow, flap: duration in seconds (default 60)")  # fmt: skip
    add("--joins", type=_rate, metavar="N", help="churn: joining peers per second (default 1)")
    add("--leaves", type=_rate, metavar="N",
        help="churn: leaving peers per second, half of them crash (default 1)")  # fmt: skip
    add("--groups", type=_at_least_two, metavar="N",
        help="partition: number of groups (default 2)")  # fmt: skip
    add("--down", dest="down_s", type=_seconds, metavar="S",
        help="slow, flap: mean length of an interruption in seconds (default 3)")  # fmt: skip
    add("--up", dest="up_s", type=_seconds, metavar="S",
        help="slow, flap: mean time between interruptions in seconds (default 10)")  # fmt: skip
    add("--limit", dest="limit_s", type=_seconds, metavar="S",
        help="how many seconds to wait until the network has recovered (default 120)")  # fmt: skip
    add("--json", action="store_true", help="print one JSON object")
    return parser


def _latency(text: str) -> str:
    try:
        parse_latency(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


if __name__ == "__main__":
    sys.exit(main())
