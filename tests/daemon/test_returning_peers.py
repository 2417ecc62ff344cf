"""Peers that were cut off from the others train on, return, and lose nobody's work. Peers in
memory, virtual time."""

import dataclasses

import pytest
import trio

from learner.job.settings import Partition
from learner.protocol.messages import Bootstrap, RunLocal
from tests.daemon.test_session import distance, start_all, training

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]


@pytest.fixture
def long_job(small_job):
    job = dataclasses.replace(small_job, partition=Partition("iid", 5))
    never = {"checkpoint_every": 10**6, "evaluate_every": 10**6}
    return training(job, rounds=5000, local_steps=1, **never)


async def reach(peers, round, within_s=60.0):
    for peer in peers:
        await peer.until(lambda peer=peer: peer.progress.position.round >= round, within_s)


async def together(peers):
    """Wait until all peers mix with all others."""
    for peer in peers:
        await peer.until(
            lambda peer=peer: peer.progress.results.metrics["mixed"] == len(peers) - 1, 60
        )
    rounds = [peer.progress.position.round for peer in peers]
    assert max(rounds) - min(rounds) <= 1


def fetched(peers):
    """How many models each peer has fetched."""
    commands = [[c for learner in peer.learners for c in learner.commands] for peer in peers]
    return [sum(isinstance(command, Bootstrap) for command in of_one) for of_one in commands]


@pytest.mark.quick
@pytest.mark.parametrize("missed", [3, 12])
async def test_a_peer_that_was_cut_off_takes_up_the_round_of_the_others(peers, long_job, missed):
    async with peers() as start:
        *others, lone = await start_all(start, 4, long_job, together=False)
        await reach([*others, lone], 5)
        lone.work_s, at, before = 0.01, lone.progress.position.round, fetched([*others, lone])
        start.cut_off("d")
        await reach(others, others[0].progress.position.round + missed)
        assert lone.progress.position.round <= at + 2
        trained = len([c for c in lone.learner.commands if isinstance(c, RunLocal)])
        assert trained > 2 * at
        start.cut_off()
        lone.work_s = 0.1
        await together([*others, lone])
        (told,) = lone.saw("train.rejoined")
        assert told["from"] <= at + 2 < told["round"]
        assert not any(peer.saw("train.rejoined") for peer in others)
        assert fetched([*others, lone]) == before


async def test_a_small_group_that_ran_far_ahead_takes_up_the_round_of_the_large_one(
    peers, long_job
):
    async with peers() as start:
        five = await start_all(start, 5, training(long_job, rounds=400), together=False)
        await reach(five, 4)
        before = fetched(five)
        for peer in five[:3]:
            peer.work_s = 20.0
        start.cut_off("d", "e")
        for peer in five[3:]:
            peer.work_s = 2.0
        at = five[0].progress.position.round
        await reach(five[:3], at + 10, 600)  # until all know the size of their group (MEAN_S)
        for peer in five[3:]:
            assert peer.progress.position.round > five[0].progress.position.round + 30
        start.cut_off()
        for peer in five:
            peer.work_s = 1.0
        await together(five)
        assert five[0].progress.position.round < at + 30
        assert not any(peer.saw("train.rejoined") for peer in five[:3])
        assert fetched(five) == before


async def test_a_job_that_a_peer_finished_alone_goes_on_when_the_others_return(peers, small_job):
    async with peers() as start:
        job = training(small_job, rounds=60, checkpoint_every=10**6)
        *others, lone = await start_all(start, 3, job, together=False)
        await reach([*others, lone], 10)
        start.cut_off("c")
        lone.work_s = 0.001
        await lone.until(lambda: lone.progress.state == "finished alone")
        assert lone.progress.position.round < 20
        (told,) = lone.saw("train.finished_alone")
        assert told["round"] == lone.progress.position.round
        await reach(others, 30)
        lone.work_s = 0.1
        start.cut_off()
        for peer in (*others, lone):
            await peer.until(lambda peer=peer: peer.progress.state == "finished")
            assert peer.progress.position.round == 60
        assert distance(others[0], lone) < 1e-4


@pytest.mark.quick
async def test_a_restarted_learner_takes_the_model_of_the_others(peers, long_job):
    """Averaging with its outdated checkpoint would undo a third of their rounds."""
    async with peers() as start:
        three = await start_all(start, 3, training(long_job, checkpoint_every=5), together=False)
        await reach(three, 12)
        before = fetched(three)
        three[2].configure_s = 2.0
        three[2].learner.die()
        await reach(three[:2], 25)
        await together(three)
        assert fetched(three) == [*before[:2], before[2] + 1]
        assert not three[2].saw("train.rejoined")


async def test_a_learner_that_restarts_after_training_cut_off_keeps_its_model(peers, long_job):
    async with peers() as start:
        *others, lone = await start_all(start, 3, long_job, together=False)
        await reach([*others, lone], 5)
        before = fetched([lone])
        start.cut_off("c")
        lone.work_s = 0.01
        await reach(others, others[0].progress.position.round + 12)
        await lone.job.stop(True)
        lone.work_s = 0.1
        start.cut_off()
        await lone.until(lambda: len(lone.overlay.links) == 2)
        await lone.job.stop(False)
        await lone.until(lambda: lone.saw("train.rejoined"), 60)
        await together([*others, lone])
        assert fetched([lone]) == before


async def test_in_async_mode_a_lone_peer_does_not_run_ahead_either(peers, long_job):
    async with peers() as start:
        *others, lone = await start_all(start, 3, training(long_job, mode="async"), together=False)
        await reach([*others, lone], 10)
        before = fetched([lone])
        start.cut_off("c")
        lone.work_s = 0.01
        await reach(others, others[0].progress.position.round + 15)
        assert lone.progress.position.round < 20
        start.cut_off()
        lone.work_s = 0.1
        await lone.until(
            lambda: lone.progress.position.round >= others[0].progress.position.round - 1
        )
        await lone.until(lambda: lone.progress.results.metrics["mixed"])
        assert fetched([lone]) == before


@pytest.mark.parametrize(("paused", "behind"), [(1, 1), (1, 2), (2, 2)])
async def test_peers_just_behind_equally_fast_ones_catch_up(peers, long_job, paused, behind):
    """Two rounds behind, they are not waited for, and see the others only one round ahead."""
    async with peers() as start:
        four = await start_all(start, 4, long_job, together=False)
        await four[0].until(lambda: all(p.progress.results.metrics.get("mixed") == 3 for p in four))
        await trio.sleep(0.03)
        for peer in four[:paused]:
            peer.job.pause(True)
        await trio.sleep(0.1 * (behind + 1))  # a round takes 0.1 s, and this one is completed
        for peer in four[:paused]:
            peer.job.pause(False)
        await trio.sleep(0.6)
        assert [peer.progress.results.metrics["mixed"] for peer in four] == [3] * 4
