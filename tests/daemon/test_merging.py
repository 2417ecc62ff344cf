"""The merge at the end of a job, in networks of peers in memory."""

import dataclasses
import math

import pytest
import torch
import trio

from daemon.job.merging.merge import MergeAtEnd
from daemon.job.state.round_result import RoundResult
from daemon.job.training.loop import Loop
from learner.job.settings import Gossip, Partition, Training
from learner.protocol.messages import Merge, OfferMerge

NAMES = "abcdef"


@pytest.fixture
def merging_job(small_job):
    """Each owner has other classes, and a sparse graph leaves the models apart."""
    return dataclasses.replace(
        small_job,
        partition=Partition("shards", len(NAMES)),
        training=Training(rounds=3, local_steps=4, merge="end", min_peers=5),
        gossip=Gossip(topology="ring"),
    )


async def started(start, job, names=NAMES):
    running = [await start(name) for name in names]
    for peer in running:
        await peer.until(lambda peer=peer: len(peer.overlay.links) == len(running) - 1)
    await running[0].job.spreader.submit(job)
    return running


def merges(peer, step=1):
    """Whether a peer has reached this exchange of the merge."""
    commands = [command for learner in peer.learners for command in learner.commands]
    offers = [command.step for command in commands if isinstance(command, OfferMerge)]
    return max(offers, default=0) >= step


def distance(running):
    """The largest distance of a model from the mean, relative to its length."""
    models = torch.stack([peer.model() for peer in running])
    mean = models.mean(0)
    return float((models - mean).norm(dim=1).max() / mean.norm())


async def finished(running):
    for peer in running:
        await peer.until(lambda peer=peer: peer.progress.state == "finished")


@pytest.mark.gate
async def test_status_and_metrics_say_that_all_have_one_model(peers, merging_job):
    training = dataclasses.replace(merging_job.training, min_peers=len(NAMES))
    async with peers() as start:
        running = await started(start, dataclasses.replace(merging_job, training=training))
        await finished(running)
        for peer in running:
            assert torch.equal(peer.model(), running[0].model())
            assert peer.progress.position.round == 3
            exchanges = peer.progress.to_json()["merged"]["models"]
            assert 2 <= exchanges <= 4
            assert peer.progress.results.merged["equal"]
            last, merged = peer.saw("train.round")[-2:]
            assert last["round"] == merged["round"] == 3
            assert merged["merged"] == exchanges
            assert merged["accuracy_after"] == peer.progress.results.metrics["accuracy_after"]
            assert last["consensus_distance"] > 0.01
            # Up to as many again make the last bits equal.
            assert exchanges * 2600 <= merged["bytes_sent"] < (2 * exchanges + 1) * 2600


@pytest.mark.gate
@pytest.mark.parametrize("late", [0, 2, 4])
async def test_a_peer_that_comes_last_is_in_the_average(peers, merging_job, monkeypatch, late):
    run, before = MergeAtEnd.run, []

    async def delayed(merge, *arguments, **options):
        (peer,) = (peer for peer in running if peer.local is merge._local)
        before.append(peer.model().clone())
        await trio.sleep(0.5 * (peer is running[late]))
        return await run(merge, *arguments, **options)

    monkeypatch.setattr(MergeAtEnd, "run", delayed)
    async with peers() as start:
        running = await started(start, merging_job, NAMES[:5])
        await finished(running)
        for peer in running:
            torch.testing.assert_close(peer.model(), torch.stack(before).mean(0))


async def test_given_edges_are_the_only_ones_that_are_used(peers, merging_job):
    edges = ("a b", "b c", "c d", "d e", "e f")
    job = dataclasses.replace(merging_job, gossip=Gossip(topology="static", edges=edges))
    async with peers() as start:
        running = await started(start, job)
        await finished(running)
        assert distance(running) < 1e-5
        for peer, name in zip(running, NAMES, strict=True):
            merges = [c for c in peer.learner.commands if isinstance(c, Merge)]
            senders = {peer.local.name_of(sender) for merge in merges for sender in merge.senders}
            assert {f"{min(name, one)} {max(name, one)}" for one in senders} <= {*edges}


async def test_a_large_model_is_merged_by_fragments(peers, merging_job):
    job = dataclasses.replace(merging_job, gossip=Gossip(topology="ring", fragments=4))
    async with peers() as start:
        running = await started(start, job)
        await finished(running)
        assert distance(running) < 1e-5
        message = running[0].learner.learner._session._merging.message_bytes
        assert message == 4 * math.ceil(650 / 4)


@pytest.mark.parametrize("step", [1, 2, 3, 6])
async def test_the_others_are_equal_if_a_peer_vanishes_in_the_merge(peers, merging_job, step):
    async with peers() as start:
        lost, *rest = reversed(await started(start, merging_job))
        await lost.until(lambda: merges(lost, step))
        lost.vanish()
        with trio.fail_after(30):  # no step waits for a partner that is done
            await finished(rest)
        assert distance(rest) < 1e-5
        assert all(peer.progress.results.merged["equal"] for peer in rest)


async def test_a_peer_that_vanished_in_the_merge_takes_the_result(peers, merging_job):
    async with peers() as start:
        lost, *rest = reversed(await started(start, merging_job))
        await lost.until(lambda: merges(lost, 2))
        lost.vanish()
        await finished(rest)
        back = await start("f")
        await finished([back])
        assert distance([back, *rest]) < 1e-5
        assert back.progress.results.merged["equal"]


async def test_a_peer_joins_during_the_merge(peers, merging_job):
    job = dataclasses.replace(merging_job, partition=Partition("shards", 7))
    async with peers() as start:
        running = await started(start, job)
        await running[0].until(lambda: merges(running[0]))
        late = await start("g")
        await finished([late, *running])
        assert distance([late, *running]) < 1e-5


async def test_who_trained_alone_until_the_merge_does_not_finish_alone(
    peers, merging_job, monkeypatch
):
    merge, warned = Loop._merge, []

    async def after_rounds_alone(loop):
        for _ in range(3):
            loop._monitors.add(RoundResult(3, neighbours=2, mixed=0))
        warned.append(loop._monitors.is_alone and loop._local.progress.warnings != [])
        await merge(loop)

    monkeypatch.setattr(Loop, "_merge", after_rounds_alone)
    async with peers() as start:
        one, *rest = await started(start, merging_job)
        await finished([one, *rest])
        assert warned == [True] * len(NAMES)
        assert one.progress.warnings == []


async def test_a_pause_in_the_merge_stops_nobody_else(peers, merging_job):
    async with peers() as start:
        one, *rest = await started(start, merging_job)
        await one.until(lambda: merges(one))
        one.job.pause(True)
        await finished(rest)
        one.job.pause(False)
        await finished([one])
        assert distance([one, *rest]) < 1e-5


@pytest.mark.gate
async def test_a_finished_peer_that_restarts_keeps_its_model(peers, merging_job):
    async with peers() as start:
        one, *rest = reversed(await started(start, merging_job))
        await finished([one, *rest])
        one.vanish()
        back = await start("f")
        await finished([back])
        assert distance([back, *rest]) < 1e-5
        assert not back.saw("train.bootstrapped")


async def test_a_job_goes_on_from_the_merged_model(peers, merging_job):
    longer = dataclasses.replace(
        merging_job, training=dataclasses.replace(merging_job.training, rounds=5)
    )
    async with peers() as start:
        running = await started(start, merging_job)
        await finished(running)
        merged = running[0].model()
        await running[0].job.spreader.submit(longer)
        for peer in running:
            await peer.until(lambda peer=peer: peer.progress.position.round == 5)
        await finished(running)
        assert [row["round"] for row in running[1].saw("train.round")] == [1, 2, 3, 3, 4, 5, 5]
        assert distance(running) < 1e-5
        assert not torch.equal(running[0].model(), merged)


async def test_all_peers_alone_finish_without_a_merge(peers, merging_job):
    job = dataclasses.replace(
        merging_job, training=dataclasses.replace(merging_job.training, min_peers=1)
    )
    async with peers() as start:
        alone = await start("a", job=job)
        await finished([alone])
        assert alone.progress.results.merged is None
        assert [row["round"] for row in alone.saw("train.round")] == [1, 2, 3]


@pytest.mark.parametrize(("merge", "is_merged"), [("", True), ("never", False)])
async def test_a_new_job_ends_with_a_merge_unless_it_says_otherwise(
    peers, merging_job, merge, is_merged
):
    training = dataclasses.replace(merging_job.training, merge=merge)
    async with peers() as start:
        running = [await start(name) for name in NAMES]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == 5)
        await running[0].job.submit(dataclasses.replace(merging_job, training=training))
        await finished(running)
        assert (distance(running) < 1e-5) == is_merged
        posted = running[1].job.board.posted
        assert posted.job.training.merge == merge  # so that older peers can read the job
