"""The caller's settings for running a base: its folder, its device and reports of progress."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import torch

# Arguments: records done, total records, and estimated seconds left.
Report = Callable[[int, int, float | None], None]


@dataclass(frozen=True, slots=True)
class Setting:
    """Where and how a base runs."""

    # The folder of pretrained models, next to which the features are cached; '' for the current
    # user's folder.
    bases_dir: str = ""
    # Returns the device. It is called only if the base has to run.
    device: Callable[[], torch.device] = lambda: torch.device("cpu")
    report: Report = lambda done, total, left_s: None
