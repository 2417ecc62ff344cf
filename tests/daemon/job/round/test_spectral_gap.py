"""The spectral gap of the current mixing graph during live training."""

import dataclasses

import pytest

from learner.job.settings import Gossip, Partition, Training

IDS = [letter * 52 for letter in "abcd"]


# Of a ring of four with weights of 1/3 the eigenvalues are 1, 1/3, 1/3 and −1/3.
@pytest.mark.parametrize(("topology", "gap"), [("ring", 2 / 3), ("complete", 1.0)])
async def test_training_reports_the_spectral_gap_of_its_graph(peers, small_job, topology, gap):
    job = dataclasses.replace(
        small_job,
        training=Training(rounds=100_000, local_steps=1, min_peers=4, evaluate_every=10_000),
        partition=Partition("iid", 4),
        gossip=Gossip(topology),
    )
    async with peers() as start:
        running = [await start(peer[0], peer_id=peer) for peer in IDS]
        await running[0].job.spreader.submit(job)
        for peer in running:
            await peer.until(
                lambda peer=peer: (
                    peer.progress.results.metrics.get("spectral_gap")
                    == pytest.approx(gap, abs=0.01)
                )
            )
