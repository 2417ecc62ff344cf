"""What the caller decides when a pretrained base makes features: folder, device and progress."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import torch

Report = Callable[[int, int, float | None], None]  # records done, of how many, and seconds left


@dataclass(frozen=True, slots=True)
class Setting:
    """Where and how a base runs. `bases_dir`: a peer's folder of bases, beside which features are
    kept; '' for this user's. `device` is asked only if the base has to run."""

    bases_dir: str = ""
    device: Callable[[], torch.device] = lambda: torch.device("cpu")
    report: Report = lambda done, total, left_s: None
