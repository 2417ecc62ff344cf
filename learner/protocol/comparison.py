"""The JSON messages between `gossipd local --compare` and the laboratory's process.

The command trains a script in several *ways*, such as each owner alone or with all data pooled, and
compares the results.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from typing import Any

PROGRAM = "learner.lab.comparison"
WAYS = ("alone", "fedavg", "gossipd", "pooled")  # in the order in which they run


@dataclass(frozen=True, slots=True)
class Request:
    """Compare the ways of a script or a Flower app in `file`, with the `job` as it was written.
    `config` has the values of --set. `uplink_mbit` is each owner's, or 0."""

    file: str
    arguments: tuple[str, ...]
    config: dict[str, str]
    job: dict[str, Any]
    seeds: tuple[int, ...]
    uplink_mbit: float = 0.0
    wants_curves: bool = False

    @classmethod
    def from_json(cls, text: str) -> Request:
        """Invert `json.dumps(asdict(request))`."""
        request = cls(**json.loads(text))
        return replace(request, arguments=tuple(request.arguments), seeds=tuple(request.seeds))


@dataclass(frozen=True, slots=True)
class Progress:
    """The `share` of a run's rounds that are done; None while it starts."""

    way: str
    seed: int
    share: float | None


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one way with one seed."""

    way: str
    seed: int
    # Means over the owners; empty after a failure.
    metrics: dict[str, float] = field(default_factory=dict)
    main_metric: str = ""
    failure: str = ""
    algorithm: str = ""
    local_steps: int = 0
    steps: list[int] = field(default_factory=list)  # of each owner
    bytes_sent: int = 0  # the maximum over the owners
    plan: dict[str, Any] = field(default_factory=dict)  # the job's [plan] section
    step_s: float = 0.0  # the duration of one step
    estimated_s: float | None = None  # the run's duration with the request's uplink
    curve: list[tuple[int, dict[str, float]]] = field(default_factory=list)  # (steps, metrics)
    notes: list[str] = field(default_factory=list)
