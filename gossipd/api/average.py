"""The reasons why the method `average` can fail."""

from typing import Literal

Why = Literal[
    "late",  # the mean was made without this caller, or the key has had one since `after`
    "timeout",  # the message says who has not called, or whose data are missing
    "lost",  # a peer was lost in a masked sum, or none has delivered the mean that it keeps
    "shapes",  # a caller has other names, types, shapes or masking
    "values",  # NaN, an infinity, an integer beyond 2⁵³, or only weights of 0
    "too_large",  # more than `control.average_mb`, or than the memory allows
    "refused",  # the owner's settings forbid the call
    "invalid",  # a wrong argument, an unknown peer, or no safetensors file
    "busy",  # too many open calls or callers, or an open call with that key
    "failed",  # the daemon stops, or its process for the arithmetic has failed
    "not_kept",  # no peer that answers keeps the last mean, or may give it
]
