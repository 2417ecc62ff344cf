"""What neighbours see of each other's progress."""

import dataclasses

import pytest

from learner.job.settings import Training


@pytest.mark.long
@pytest.mark.parametrize(
    ("share", "seen_figures"),
    [
        ({"metrics": True}, {"accuracy", "loss"}),
        ({"metrics": False}, set()),
        ({"metrics": True, "least_records": 200}, {"accuracy"}),  # a round has 4 batches of 32
        ({"metrics": True, "least_records": 361}, set()),
    ],
)
async def test_the_owner_decides_what_neighbours_see(peers, small_job, share, seen_figures):
    job = dataclasses.replace(
        small_job, training=Training(rounds=12, local_steps=4, evaluate_every=1, min_peers=2)
    )
    async with peers() as start:
        a = await start("a", share=share)
        b = await start("b")
        await a.job.spreader.submit(job)
        for peer in (a, b):
            await peer.until_state("finished")
        seen = b.local.view.shared(a.id)
        assert {name for name, value in seen.items() if value is not None} == seen_figures
        assert bool(a.saw("share.withheld")) == ("least_records" in share)
        assert a.local.view.shared(b.id) == {"accuracy": None, "loss": None}
