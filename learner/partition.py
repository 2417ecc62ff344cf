"""An alias of `learner.data.partition`, for programs that import it by its old name."""

from learner.data.partition import report, split

__all__ = ["report", "split"]
