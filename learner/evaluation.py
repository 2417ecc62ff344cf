"""An alias of `learner.training.evaluation`, for programs that import it by its old name."""

from learner.training.evaluation import Evaluation, evaluate

__all__ = ["Evaluation", "evaluate"]
