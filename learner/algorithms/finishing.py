"""An optional hook for users' own algorithms, which is called after the last round.

Rules kept here, in a daemon and in the laboratory:
- only a class that derives from `Finishes` gets the call. Older classes may have a method `finish`
  of their own, with another meaning;
- it comes after the last exchange, also after an early end, and before the merge. So the peers
  still end with one model;
- it comes once, when a peer's own training ends. A peer that takes its model from others after
  their last round gets no call. A run that is continued later gets another at its new end.
"""

from __future__ import annotations

import abc
from functools import partial

from learner.algorithms.base import Algorithm
from learner.errors import on_error


class Finishes(abc.ABC):
    """A second base class for an algorithm that has work to do after the last round:
    `class Mine(Algorithm, Finishes)`."""

    @abc.abstractmethod
    def finish(self, round: int) -> None:
        """Called after `round`, the last one. It may replace the models with `self.trainer.put`;
        nothing is exchanged for it.

        A daemon saves a checkpoint right afterwards. If it is killed before that is written, the
        call can come again, for the model as it was before."""


def finish(algorithm: Algorithm, round: int) -> bool:
    """Call the algorithm's `finish` hook if it has one, and return whether it has. After an error,
    the models and the memory are as before."""
    if not isinstance(algorithm, Finishes):
        return False
    with on_error(partial(algorithm.restore, algorithm.state())):
        algorithm.finish(round)
        algorithm.trainer.check()
    return True
