"""The reasons for which the method `average`, which averages tensors across peers, can fail to
return a mean. docs/programming/average.md explains them.
"""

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
