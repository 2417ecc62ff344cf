"""Builds the metadata that say where an exported model comes from: its job, run and versions.

Rules kept here:
- the section `data` of the job is left out: it can name files of an owner;
- the figures of a private job are left out, because the held-out records have not become private.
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
    """Describe a model after `round` rounds of `run`, and `trained` rounds with those of earlier
    runs. Return {} if `run` is no run of a network. `figures` has the model's metrics on this
    peer's held-out records; `which` and `chosen_on` are as in `learner.metadata.model_figures`."""
    if RUN.fullmatch(run) is None:
        return {}
    settings = json.loads(job.to_json())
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
