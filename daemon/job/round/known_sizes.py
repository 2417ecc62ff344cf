"""Lets the first round wait until this peer knows how many records the other members have.

Some jobs weight each member's model by its size. Each member announces its size in a notice
(`posting.sizes`), and all should begin with the same numbers.
"""

from __future__ import annotations

import trio

from daemon.job.round.work import Work
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Job
from learner.job.sizes import are_announced, uses_median, weighs_records

# How long the first round waits for missing sizes. A later size counts from the next round on.
NOTICE_SPREAD_S = 3.0  # the time that a notice needs to pass through the network
# The wait while fewer than `training.min_peers` sizes are known: members may still read their data.
NEEDED_S = 30.0
UNCOUNTED = "samples"  # the kind of the warning NO_SAMPLES
NO_SAMPLES = (
    "each record counts the same in this job, and the training script does not say how many it has,"
    " so it counts as {}. Add samples=len(dataset) to gossipd.attach"
)


class KnownSizes:
    """The wait of one run."""

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        self._must_wait = are_announced(job)  # false once the first round has waited

    async def before_round(self, work: Work) -> None:
        """Before the first round, wait for the sizes of the members that are about to train.

        In any round, warn the owner if this peer's script does not give the size that the job
        needs.
        """
        local = self._local
        job = self._job
        # If a script gives no size, `samples` is at most 1.
        if weighs_records(job) and job.trains_script and local.progress.data.samples <= 1:
            has_median = uses_median(job, is_chosen=local.sizes.is_chosen)
            weight_in_words = "the median of the peers that do" if has_median else "one"
            await work.warn(UNCOUNTED, NO_SAMPLES.format(weight_in_words))
        began = trio.current_time()
        while self._must_wait and self._lacks_sizes():
            has_too_few_sizes = len(local.sizes.claims) < job.training.min_peers
            patience_s = NEEDED_S if has_too_few_sizes else NOTICE_SPREAD_S
            with trio.move_on_at(began + patience_s) as waiting:
                await local.changed()
            if waiting.cancelled_caught:
                break
        self._must_wait = False

    def _lacks_sizes(self) -> bool:
        """Whether a member that is about to train has not announced its size yet."""
        local = self._local
        overlay = self._local.overlay
        learners = {entry.peer_id for entry in overlay.members.live() if entry.learner}
        without_size = learners - local.sizes.claims.keys() - local.members.left_out
        # Only neighbours tell this peer whether they are ready to train. A member without a link is
        # assumed to be ready.
        return any(
            not local.trust.blocks(peer)
            and (peer not in overlay.links or local.view.is_ready(peer))
            for peer in without_size
        )
