"""The records that the simulated peers tell each other, as on the network (`learner.job.sizes`).

Rules kept here:
- a peer counts from its first round to the end, also after it has left;
- against a robust rule, liars claim as many records as a peer can. Without one they tell the truth,
  because they could take all the weight.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from torch import Tensor

from learner.job import sizes
from learner.job.settings import Job
from learner.lab.liars import Liars
from learner.lab.weights import Mixing
from learner.training.local_training import FollowsSites, LocalTraining


class Sites:
    """The sizes of the peers that have taken part so far."""

    def __init__(
        self,
        job: Job,
        parts: Sequence[Tensor],
        *,
        liars: Liars = Liars(),  # noqa: B008 (frozen)
    ) -> None:
        """`parts`: each peer's training samples."""
        self._job = job
        self._claims = [sizes.told(job, len(part)) for part in parts]
        self._told: dict[int, int] = {}
        self._outside: dict[int, int] = {}  # the claims of liars outside the graph
        self._counted: dict[int, int] = {}
        if liars.active and job.robust.active:
            self._outside = dict.fromkeys(range(-liars.each, 0), sizes.MOST_RECORDS)
            for peer in liars.peers:
                self._claims[peer] = sizes.MOST_RECORDS

    def add(self, peers: Iterable[int], weights: Mixing | None = None) -> None:
        """These peers take part from now on. The `weights` follow, if the job weighs records."""
        if not sizes.are_told(self._job):
            return
        self._told |= {peer: self._claims[peer] for peer in peers}
        self._counted = sizes.counted(self._job, self._told | self._outside)
        if weights is not None and sizes.weighs_records(self._job):
            weights.set_sizes(self._counted)

    def of(self, peer: int) -> int:
        """How much a peer counts in the mixing: its records, or 1 if all count the same."""
        return self._counted.get(peer, 1) if sizes.weighs_records(self._job) else 1

    def tell(self, trainer: LocalTraining) -> None:
        """Before a round: give a trainer the records and the number of all sites."""
        if self._counted and isinstance(trainer, FollowsSites):
            trainer.use_sites(sum(self._counted.values()), len(self._counted))
