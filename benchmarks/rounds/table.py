"""The results of the parts `trips` and `cpu` beside their bounds, as rows and as text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from benchmarks.rounds.cpu import Cost
from benchmarks.rounds.trips import Wait
from cli.tables import table

MAX_TRIPS = {"4kB": 0.75, "400kB": 2.0}
MAX_RATIOS = {("flower", 1000): 1.5, ("flower", 100_000): 2.0, ("tls", 10**7): 1.25}
MAX_GROWTH = 1.1  # of a peer's memory


@dataclass(frozen=True, slots=True)
class Row:
    """A result, and the most that it may be, if it has a bound."""

    what: str
    value: float
    bound: float | None = None

    @property
    def is_missed(self) -> bool:
        """Whether it is above its bound."""
        return self.bound is not None and self.value > self.bound


def rows_of(waits: Sequence[Wait], costs: Sequence[Cost], earlier: Mapping[str, Any]) -> list[Row]:
    """All results. `earlier` is the JSON of another run, or empty. Memory has a bound only where
    that run has the same size. No larger share of the exchanges may be skipped than there, and
    none without it."""
    rows = [Row(f"round trips, {one.case}", one.trips, MAX_TRIPS[one.case]) for one in waits]
    for cost in costs:
        for rival, ratio in cost.ratios.items():
            what = f"CPU time beside {rival}, {cost.parameters:,} parameters"
            rows.append(Row(what, ratio, MAX_RATIOS.get((rival, cost.parameters))))

    by_case = {one["case"]: one for one in earlier.get("trips", ())}
    by_size = {one["parameters"]: one for one in earlier.get("cpu", ())}
    cases: list[tuple[str, Wait | Cost, Mapping[str, Any] | None]] = [
        *((one.case, one, by_case.get(one.case)) for one in waits),
        *((f"{one.parameters:,} parameters", one, by_size.get(one.parameters)) for one in costs),
    ]
    for name, now, then in cases:
        allowed = then["skipped"] * now.exchanges // then["exchanges"] if then else 0
        rows.append(Row(f"skipped of {now.exchanges:,} exchanges, {name}", now.skipped, allowed))
    for cost in costs:
        then = by_size.get(cost.parameters)
        most = MAX_GROWTH * then["peak_mb"] if then else None
        rows.append(Row(f"a peer's MB, {cost.parameters:,} parameters", cost.peak_mb, most))
    return rows


def report(waits: Sequence[Wait], costs: Sequence[Cost], rows: Sequence[Row]) -> str:
    """The milliseconds of each part that has run, and then the rows."""
    tables = []
    if waits:
        head = ["ms a round", "round trip", "waiting", "neither steps nor waiting", "TCP"]
        lines = [
            [
                w.case,
                *map(cell, (w.trip_ms, w.wait_ms, w.rest_ms)),
                " ".join(w.congestion_controls),
            ]
            for w in waits
        ]
        tables.append(table(head, lines))
    if costs:
        rivals = sorted({name for cost in costs for name in cost.rivals_ms})
        head = ["parameters", "CPU ms a round", "daemons", "learners", *rivals, "wall ms"]
        lines = []
        for cost in costs:
            ours = cost.parameters, cost.cpu_ms, cost.daemons_ms, cost.learners_ms
            lines.append([*map(cell, (*ours, *map(cost.rivals_ms.get, rivals), cost.wall_ms))])
        tables.append(table(head, lines))
    return "\n\n".join([*tables, judged(rows)])


def judged(rows: Sequence[Row]) -> str:
    """The rows as a table."""
    lines = [[r.what, cell(r.value), cell(r.bound), "MISSED" if r.is_missed else ""] for r in rows]
    return table(["", "result", "bound", ""], lines)


def cell(value: float | None) -> str | None:
    """Three significant digits, or all before the point."""
    return None if value is None else f"{value:.0f}" if value >= 100 else f"{value:.3g}"
