"""An alias of `learner.data.split_report`, for programs that import it by its old name."""

from learner.data.split_report import SplitReport

__all__ = ["SplitReport"]
