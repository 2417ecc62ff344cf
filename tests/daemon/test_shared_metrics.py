"""What neighbours see of each other's progress."""

import dataclasses

import pytest

from learner.job.settings import Training


@pytest.mark.long
@pytest.mark.parametrize("allowed", [True, False])
async def test_the_owner_decides_whether_neighbours_see_the_accuracy(peers, small_job, allowed):
    job = dataclasses.replace(
        small_job, training=Training(rounds=12, local_steps=4, evaluate_every=1, min_peers=2)
    )
    async with peers() as start:
        a = await start("a", share={"metrics": allowed})
        b = await start("b")
        await a.job.spreader.submit(job)
        for peer in (a, b):
            await peer.until_state("finished")
        seen = b.local.view.shared(a.id)
        assert (seen["accuracy"] is not None) == allowed
        assert (seen["loss"] is not None) == allowed
        assert a.local.view.shared(b.id) == {"accuracy": None, "loss": None}
