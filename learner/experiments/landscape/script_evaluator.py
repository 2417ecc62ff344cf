"""Evaluates any vector of a job that a script trains.

Only the script knows its network and its data. So the script is started once for each simulated
owner. Each vector is loaded into these processes, and the script's own `evaluate` function gives
the loss.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from torch import Tensor

from gossipd.cores import usable_cores
from learner.errors import LearnerError
from learner.experiments.landscape.evaluator import HELD_OUT, Evaluator, ModelLosses, peer_in
from learner.experiments.store.identity import Keys
from learner.experiments.store.results import StoredRun
from learner.job.sections.plan import PlanSettings
from learner.job.settings import Algorithm
from learner.lab.scripts.owners import Owners, open_owners
from learner.training.evaluation import Evaluation, mean_of

NO_LOSS = 'a landscape needs a loss: let the script\'s evaluate return {"loss": …} too'


class ScriptEvaluator:
    """The `ModelLosses` of running scripts. Its "samples" are the indices of owners, because each
    owner's `evaluate` chooses the records itself.
    """

    def __init__(self, owners: Owners) -> None:
        self.job = owners.job
        self.layout = owners.trainers[0].layout
        self._owners = owners
        if mean_of(owners.evaluate(self.samples())).loss is None:
            raise LearnerError("script", NO_LOSS)

    def samples(self, on: str = HELD_OUT, limit: int = 0) -> Sequence[int]:
        """Return all owners if `on` is HELD_OUT, or owner K for "peer:K". `limit` is ignored.
        Raises LearnerError for another word.
        """
        count = len(self._owners.trainers)
        return range(count) if on == HELD_OUT else [peer_in(on, count)]

    def describe(self, samples: Sequence[int]) -> str:
        """Describe for the user whose evaluation gives the losses."""
        return f"the evaluate of {len(samples)} of {len(self._owners.trainers)} owners"

    def evaluate(self, vectors: Tensor, samples: Sequence[int]) -> list[Evaluation]:
        """Return the metrics of each vector, float32 [k, d], averaged over these owners."""
        if vectors.shape[1] != self.layout.dimension:
            raise LearnerError("layout", "the script has another model now than in the stored run")
        evaluations = []
        for vector in vectors:
            self._owners.put(vector[None], samples)
            of_owners = self._owners.evaluate(samples)
            mean = mean_of(of_owners)
            # A loss that has overflowed is None. The mean of the other owners would be too low.
            is_complete = all(
                evaluation.loss is not None for evaluation in of_owners if evaluation.metrics
            )
            evaluations.append(mean if is_complete else replace(mean, loss=None))
        return evaluations


@contextmanager
def open_evaluator(stored: StoredRun) -> Iterator[ModelLosses[Any]]:
    """Yield the evaluator for a stored run's models: a `ScriptEvaluator`, or the built-in
    `Evaluator` if the run has no script. Raises LearnerError.
    """
    script = stored.spec.script
    if script is None:
        yield Evaluator(stored.job, stored.spec.data_dir)
        return
    # The settings are the same, so another key means another script.
    if Keys(stored.written.threads or 1).of(stored.spec, stored.written) != stored.key:
        print(f"{script.file} has changed since run {stored.run}", file=sys.stderr)
    # The scripts only evaluate here, so they need neither the run's algorithm nor its plan. They
    # get this job, whatever they propose when they start.
    job = replace(stored.job, algorithm=Algorithm(name="dpsgd"), plan=PlanSettings())
    with open_owners(script, job, lambda proposal: job, at_once=usable_cores()) as owners:
        yield ScriptEvaluator(owners)
