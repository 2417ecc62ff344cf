"""The first name of `learner.data.partition`, for programs that import it."""

from learner.data.partition import report, split

__all__ = ["report", "split"]
