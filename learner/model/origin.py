"""Builds the metadata that say where an exported model comes from: its job, run and software.

Three things are left out, because the file may be passed on:
- the job's section `data`, which can name files of an owner;
- credentials in a script's config;
- the metrics of a private job, because its noise does not protect the held-out records.
"""

from __future__ import annotations

import json
import platform
import re
from collections.abc import Mapping
from functools import cache
from importlib import metadata
from typing import Any

import torch

from gossipd.script.runs.credentials import without_credentials
from learner.job.settings import Job
from learner.metadata.model_figures import LAST

RUN = re.compile(r"[0-9]+-[0-9a-f]{16}")  # VERSION-DIGEST, as a daemon names them


def origin(
    job: Job,
    *,
    run: str,
    round: int,
    trained: int,
    figures: Mapping[str, Any],
    which: str = LAST,
    chosen_on: str = "",
) -> dict[str, Any]:
    """Return the metadata, or {} if `run` is not the name of a run on a real network.

    - `round`: the rounds that the model has completed in this run.
    - `trained`: its rounds including earlier runs.
    - `figures`: further entries, with the model's metrics on this peer's held-out records.
    - `which`: whether it is the run's last or best model.
    - `chosen_on`: which records chose it (`learner.metadata.model_figures`).
    """
    if RUN.fullmatch(run) is None:
        return {}
    settings = without_credentials(json.loads(job.to_json()))
    settings.pop("data", None)
    versions = {"gossipd": _version(), "torch": torch.__version__}
    return {
        "job": settings,
        "run": run,
        "round": round,
        "trained": trained,
        "versions": {**versions, "python": platform.python_version()},
        "which": which,
        "chosen_on": chosen_on,
        "figures": {},
        **({} if job.privacy.active else figures),
    }


@cache
def _version() -> str:
    try:
        return metadata.version("gossipd")
    except metadata.PackageNotFoundError:  # run from a source tree that was not installed
        return "0+unknown"
