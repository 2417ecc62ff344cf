"""The reasons why the method `average` can fail. docs/programming/average.md explains them."""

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
