"""Reads the neighbours' lags, and keeps an idle peer in step (see `learner.job.lags`)."""

from __future__ import annotations

import trio

from daemon.job.exchange.gossip.gathering import CHECK_S
from daemon.job.exchange.interface import Trained
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import SILENT_S


def newest_lag(local: LocalPeer, peer: str) -> int:
    """Return the lag that a neighbour has announced last, 0 if there is none."""
    view = local.view
    # A peer announces a round before it completes it, so look at the following round first.
    completed = view.round_of(peer)
    note = view.announced(peer, completed + 1) or view.announced(peer, completed)
    return 0 if note is None else note.lag


def is_complete(local: LocalPeer, number: int) -> bool:
    """Whether the graph is complete in round `number` (all peers mix with each other), and this
    peer has links to all of them.
    """
    graph = local.overlay.graph
    learners = graph.learners()
    # `graph.mixing` counts rounds from 0.
    return all(
        (peer == graph.me or peer in local.overlay.links)
        and len(graph.mixing(peer, number - 1)) == len(learners) - 1
        for peer in learners
    )


async def keep_pace(local: LocalPeer, trained: Trained, lead: int) -> None:
    """Let an idle peer wait until its neighbours have trained the previous round.

    On a graph that changes each round, it would otherwise run ahead of them, and they would
    skip rounds to catch up.
    """
    view = local.view
    if local.overlay.graph.topology.period == 1:
        return

    def is_still_training(peer: str) -> bool:
        may_announce = view.may_announce(peer, local.progress.run, trained.round - 1)
        return may_announce and trio.current_time() < view.heard_at(peer) + SILENT_S

    while not (local.pause or trained.is_run_over()):
        partners = view.partners(local.train_state(), local.overlay.links, lead=lead)
        if not any(map(is_still_training, partners)):
            return
        with trio.move_on_after(CHECK_S):
            await local.changed()
