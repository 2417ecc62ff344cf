"""The steps of the failure detection benchmark.

Start all peers, kill some, stop one for a while, leave them idle, and then keep their cores busy.

Rules kept here:
- times come from the peers' own records, by the clock of this machine;
- peers are not asked during a measurement; their events are collected after a settle time;
- after each step, all peers run again before the next step starts.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, Protocol

from benchmarks.helpers.processes import busy_cores, cpu_s_total, rss_mb
from cli.local.daemons import wait_until


@dataclass(frozen=True, slots=True)
class News:
    """At `at` (Unix seconds), `observer` started to see `subject` as alive, suspect or dead."""

    at: float
    observer: str
    subject: str
    kind: Literal["alive", "suspect", "dead"]


@dataclass(frozen=True, slots=True)
class Start:
    """Duration of the start, and when the last peer was ready (Unix seconds)."""

    took_s: float
    last_launched_at: float
    last_ready_at: float


class Group(Protocol):
    """Peers on this machine that watch each other, all started by the same program."""

    names: Sequence[str]

    def start(self) -> Start:
        """Start all peers. Returns when the last one is ready."""

    def converged(self) -> bool:
        """Whether every peer sees all others alive and has all required links."""

    def converged_at(self) -> float:
        """When the last event happened that this needed (Unix seconds)."""

    def kill(self, name: str) -> float:
        """Send SIGKILL. Returns the Unix time."""

    def restart(self, name: str) -> None:
        """Restart a killed peer with the same identity."""

    def stop(self, name: str) -> float:
        """Send SIGSTOP. Returns the Unix time."""

    def resume(self, name: str) -> float:
        """Send SIGCONT. Returns the Unix time."""

    def pids(self) -> list[int]:
        """Their process ids."""

    def news(self, since: float) -> list[News]:
        """All events at or after `since` (Unix seconds)."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Which peers to strike, and how long to watch. All times in seconds."""

    victims: tuple[str, ...]
    silent: str
    idle_s: float
    busy_s: float
    # Time between a step and the first question: longer than the expected result, so that the
    # question does not disturb the measurement.
    start_settle_s: float = 4.0
    kill_settle_s: float = 2.0
    silence_settle_s: float = 6.0
    return_settle_s: float = 2.0
    # Time between two steps, in which links that are no longer required close.
    quiet_s: float = 4.0
    # Interval between two questions, and the time limit.
    poll_s: float = 0.5
    limit_s: float = 90.0

    def without_pauses(self) -> Plan:
        """The same steps in much less time. The questions then disturb the measurement."""
        return replace(
            self,
            start_settle_s=0.0,
            kill_settle_s=0.0,
            silence_settle_s=0.0,
            return_settle_s=0.0,
            quiet_s=0.0,
            poll_s=0.1,
        )


def run_course(group: Group, plan: Plan, say: Callable[[str], None]) -> dict[str, Any]:
    """Run all steps and return all results. Raises TimeoutError if an expected event does not
    happen."""
    say(f"starting {len(group.names)} peers")
    figures = _start(group, plan)
    kills = []
    for name in plan.victims:
        kills.append(_kill(group, plan, name))
        say(f"kill -9 {name}: all others knew after {kills[-1]['last_s']:.3f} s")
    for which in ("first", "median", "last"):
        times = [kill[f"{which}_s"] for kill in kills]
        figures[f"kill_known_{which}_s"] = statistics.median(times)
    figures["kills"] = kills
    say(f"stopping {plan.silent} for a while")
    figures |= _silence(group, plan)
    say(f"idle for {plan.idle_s:g} s")
    figures |= _idle(group, plan)
    say(f"every core busy for {plan.busy_s:g} s")
    return figures | _busy(group, plan)


def _start(group: Group, plan: Plan) -> dict[str, Any]:
    start = group.start()
    time.sleep(plan.start_settle_s)
    _converge(group, plan, "everybody knows everybody")
    at = group.converged_at()
    return {
        "start_s": start.took_s,
        "converged_s": at - start.last_ready_at,
        "converged_from_launch_s": at - start.last_launched_at,
    }


def _kill(group: Group, plan: Plan, name: str) -> dict[str, Any]:
    """Kill one peer and restart it. Returns the seconds until the first, the median and the last
    other peer knew."""
    time.sleep(plan.quiet_s)
    at = group.kill(name)
    time.sleep(plan.kill_settle_s)
    known = sorted(_all_heard(group, plan, "dead", name, at))
    group.restart(name)
    _converge(group, plan, f"{name} is back")
    return {
        "victim": name,
        "first_s": known[0],
        "median_s": statistics.median(known),
        "last_s": known[-1],
    }


def _silence(group: Group, plan: Plan) -> dict[str, Any]:
    """Stop one peer until all know, then continue it until all know that it is alive."""
    time.sleep(plan.quiet_s)
    stopped_at = group.stop(plan.silent)
    time.sleep(plan.silence_settle_s)
    known = _all_heard(group, plan, "dead", plan.silent, stopped_at)
    resumed_at = group.resume(plan.silent)
    time.sleep(plan.return_settle_s)
    returned = _all_heard(group, plan, "alive", plan.silent, resumed_at)
    _converge(group, plan, f"{plan.silent} is back")
    return {"silence_known_last_s": max(known), "silence_returned_s": max(returned)}


def _idle(group: Group, plan: Plan) -> dict[str, Any]:
    """CPU time of all peers in percent of one core, and memory of the largest."""
    time.sleep(plan.quiet_s)
    pids = group.pids()
    began, before = time.monotonic(), cpu_s_total(pids)
    time.sleep(plan.idle_s)
    spent, took = cpu_s_total(pids) - before, time.monotonic() - began
    return {
        "idle_cpu_percent_total": 100 * spent / took,
        "rss_mb_max": max(rss_mb(pid) for pid in pids),
    }


def _busy(group: Group, plan: Plan) -> dict[str, Any]:
    """Count deaths and suspicions while other processes use all cores. No peer is dead, so all are
    false.

    The settle time is included, because suspicions from the end of the busy time are decided then.
    """
    pids = group.pids()
    began_at, before = time.time(), cpu_s_total(pids)
    with busy_cores(limit_s=plan.busy_s + plan.limit_s):
        time.sleep(plan.busy_s)
        spent = cpu_s_total(pids) - before
    time.sleep(plan.silence_settle_s)
    kinds = [news.kind for news in group.news(began_at)]
    return {
        "busy_false_deaths": kinds.count("dead"),
        "busy_suspicions": kinds.count("suspect"),
        "busy_cpu_percent_total": 100 * spent / plan.busy_s,
    }


def _converge(group: Group, plan: Plan, what: str) -> None:
    wait_until(group.converged, plan.limit_s, what, poll_s=plan.poll_s)


def _all_heard(
    group: Group, plan: Plan, kind: Literal["alive", "dead"], subject: str, since: float
) -> list[float]:
    """Seconds from `since` until each of the others first saw `subject` as `kind`."""
    first: dict[str, float] = {}

    def everybody() -> bool:
        for news in sorted(group.news(since), key=lambda news: news.at):
            if news.subject == subject and news.kind == kind and news.observer != subject:
                first.setdefault(news.observer, news.at - since)
        return len(first) == len(group.names) - 1

    what = f"everybody holds {subject} for {kind}"
    wait_until(everybody, plan.limit_s, what, poll_s=plan.poll_s)
    return list(first.values())
