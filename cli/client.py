"""An alias of `gossipd.client`, for programs that import it under its earlier name."""

from gossipd.client import (
    NOT_ALLOWED,
    REFUSED,
    TIMED_OUT,
    UNREACHABLE,
    USAGE,
    ControlError,
    Target,
    call,
    post,
)

__all__ = [
    "NOT_ALLOWED", "REFUSED", "TIMED_OUT", "UNREACHABLE", "USAGE", "ControlError", "Target", "call",
    "post",
]  # fmt: skip
