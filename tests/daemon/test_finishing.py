"""An algorithm's call after the last round, at peers in memory."""

import pytest
import torch
import trio

from learner.job.reading import job_from_table
from learner.lab import run
from learner.protocol.messages import Finish, OfferMerge

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


def job_of(name, *, lr=0.1, **training):
    table = {
        "algorithm": f"tests.own_code:{name}",
        "model": {"name": "linear"},
        "partition": {"parts": 3},
        "optimizer": {"lr": lr},
        "training": {"rounds": 3, "local_steps": 1, "min_peers": 3, **training},
        "gossip": {"topology": "complete"},
    }
    return job_from_table(table, source="test")


async def trained(start, job, state="finished"):
    allow = {"allow": job.local_names()}
    running = [await start(name, learner=allow, work_s=2.0) for name in "abc"]
    for peer in running:
        await peer.until(lambda peer=peer: len(peer.overlay.links) == 2)
    await running[0].job.spreader.submit(job)
    for peer in running:
        await peer.until_state(state)
    return running


@pytest.mark.parametrize("name", ["Shifting", "Older"])
async def test_peers_end_as_in_the_laboratory_also_after_a_restart(peers, name):
    job = job_of(name, merge="end")
    expected = run(job).models[0]
    async with peers() as start:
        a, b, c = await trained(start, job)
        kinds = [type(command) for command in a.learner.commands]
        assert kinds.index(Finish) < kinds.index(OfferMerge)
        c.vanish()
        await trio.sleep(1)
        again = await start("c", learner={"allow": job.local_names()})
        await again.until_state("finished")
        assert Finish() in again.learner.commands
        for peer in (a, b, again):
            torch.testing.assert_close(peer.model(), expected)


async def test_the_call_follows_an_early_end(peers):
    async with peers() as start:
        job = job_of("Shifting", lr=0.0, rounds=20, patience=2, evaluate_every=1)
        first = run(job_of("Older", lr=0.0, rounds=1)).models[0]
        for peer in await trained(start, job):
            last = peer.progress.position.round
            assert last < 20
            torch.testing.assert_close(peer.model(), first + last * (first > 0))


async def test_a_call_that_fails_is_told_to_the_owner(peers):
    async with peers() as start:
        for peer in await trained(start, job_of("Overflowing"), "failed"):
            assert "not finite" in str(peer.progress.reason)
