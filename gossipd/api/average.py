"""Why a call of `average` has no mean (docs/average.md)."""

from typing import Literal

Why = Literal[
    "late",
    "timeout",
    "lost",
    "shapes",
    "values",
    "too_large",
    "refused",
    "invalid",
    "busy",
    "failed",
    "not_kept",
]
