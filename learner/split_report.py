"""The first name of `learner.data.split_report`, for programs that import it."""

from learner.data.split_report import SplitReport

__all__ = ["SplitReport"]
