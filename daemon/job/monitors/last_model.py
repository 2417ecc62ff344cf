"""The figures of the last model, when it has changed since the last evaluation of a round.

While rounds go on, the status has the newest evaluation and names its round. When the model stands
still (a pause, a wait, the end, an import), the figures are those of exactly the weights that
`gossipctl model export` writes, or there are none. After a stop, they are the checkpoint's.
"""

from __future__ import annotations

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from learner.protocol.messages import Evaluate, Evaluated


async def evaluate_last(
    local: LocalPeer, learner: Learner, *, is_mixed: bool = True
) -> Evaluated | None:
    """Evaluate the model unless that is done already. `is_mixed`: no local steps have followed the
    last mixing. Raises LearnerDied."""
    progress = local.progress
    try:
        seen, _ = await learner.call(Evaluate(if_changed=True), Evaluated)
    except LearnerFailed as error:  # the next round meets it again; a pause or the end goes on
        progress.results.last = None
        local.report(
            "train.warning",
            {
                "kind": "evaluation",
                "round": progress.position.round,
                "reason": f"the last model has no figures: {error}",
            },
        )
        return None
    progress.on_evaluated(seen, is_mixed=is_mixed)
    return seen
