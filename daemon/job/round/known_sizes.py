"""Before a round of a job whose sites tell their sizes: whether this peer knows enough of them."""

from __future__ import annotations

import trio

from daemon.job.round.work import Work
from daemon.job.state.local_peer import LocalPeer
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job
from learner.job.sizes import are_told, weighs_records

# The first round waits so long for the sizes of members that are no neighbours. A notice passes
# through the network in the first time; the second is for sites that the job needs (`min_peers`)
# and that still read their data. Whoever is later counts from the round after its notice.
TOLD_S, NEEDED_S = 3.0, 30.0
UNCOUNTED = "samples"  # a kind of warning
NO_SAMPLES = (
    "each record counts the same in this job, and the training script does not say how many it has,"
    " so it counts as {}. Add samples=len(dataset) to gossipd.attach"
)


class KnownSizes:
    """Lets all peers begin a run with the same sizes."""

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        self._is_first = are_told(job)

    async def before_round(self, work: Work) -> None:
        """Before the first round, wait for the sizes of the members that are about to train. Warn
        the owner of a script that has none."""
        local = self._local
        job = self._job
        if weighs_records(job) and job.trains_script and local.progress.data.samples <= 1:
            has_median = job.algorithm.name == SCAFFOLD  # see `learner.job.sizes.counted`
            weight = "the median of the peers that do" if has_median else "one"
            await work.warn(UNCOUNTED, NO_SAMPLES.format(weight))
        began = trio.current_time()
        while self._is_first and self._lacks_some():
            is_needed = len(local.sizes.claims) < job.training.min_peers
            with trio.move_on_at(began + (NEEDED_S if is_needed else TOLD_S)) as waiting:
                await local.changed()
            if waiting.cancelled_caught:
                break
        self._is_first = False

    def _lacks_some(self) -> bool:
        local = self._local
        overlay = self._local.overlay
        learners = {record.peer_id for record in overlay.members.live() if record.learner}
        return any(
            not local.trust.blocks(peer)
            and (peer not in overlay.links or local.view.is_ready(peer))
            for peer in learners - local.sizes.claims.keys() - local.members.left_out
        )
