"""The JSON messages between `gossipd local --compare` and the laboratory's process.

The laboratory gets one Request, and replies with Progress and Result messages.
"""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass, field, replace
from typing import Any

PROGRAM = "learner.lab.comparison"
WAYS = ("alone", "fedavg", "gossipd", "pooled")  # in the order in which they run


@dataclass(frozen=True, slots=True)
class Request:
    """Asks the laboratory to train a script in each way, once for each seed."""

    file: str  # the path of the training script or Flower app
    arguments: tuple[str, ...]  # the script's command-line arguments
    config: dict[str, str]  # the hyperparameters that were given with --set
    job: dict[str, Any]  # the job's settings, as the user wrote them
    seeds: tuple[int, ...]
    uplink_mbit: float = 0.0  # each owner's upload speed; 0 if it is not given
    wants_curves: bool = False  # see `Result.curve`
    # Where each owner gets a folder for what it writes (`gossipd.trial`); '' for the current one.
    folder: str = ""
    python: str = sys.executable  # the absolute path of the script's interpreter

    @classmethod
    def from_json(cls, text: str) -> Request:
        """Invert `json.dumps(asdict(request))`."""
        request = cls(**json.loads(text))
        return replace(request, arguments=tuple(request.arguments), seeds=tuple(request.seeds))


@dataclass(frozen=True, slots=True)
class Progress:
    """How far the training of one way with one seed has come."""

    way: str
    seed: int
    share: float | None  # the fraction of the rounds that is done; None while the run starts


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one way with one seed."""

    way: str
    seed: int
    # The metrics by name, averaged over the owners. Empty after a failure.
    metrics: dict[str, float] = field(default_factory=dict)
    main_metric: str = ""  # the name of the metric that matters most
    failure: str = ""  # why the run failed; '' if it succeeded
    algorithm: str = ""
    local_steps: int = 0  # the optimizer steps between two exchanges of models
    steps: list[int] = field(default_factory=list)  # the steps that each owner took
    bytes_sent: int = 0  # by the owner that sent most
    plan: dict[str, Any] = field(default_factory=dict)  # the job's section [plan]
    step_s: float = 0.0  # the duration of one step
    estimated_s: float | None = None  # the run's duration with the request's uplink
    curve: list[tuple[int, dict[str, float]]] = field(default_factory=list)  # (steps, metrics)
    notes: list[str] = field(default_factory=list)
