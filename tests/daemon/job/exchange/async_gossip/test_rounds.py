"""Async jobs between live peers over an in-memory network."""

import dataclasses

import pytest
import torch

from learner.job.settings import Algorithm, Gossip, Partition, Training

IDS = [letter * 52 for letter in "abcd"]


@pytest.fixture
def job(small_job):
    """Learning rate 0: a round only averages."""
    return dataclasses.replace(
        small_job,
        optimizer=dataclasses.replace(small_job.optimizer, lr=0.0),
        training=Training(
            mode="async", rounds=100_000, local_steps=1, min_peers=4, evaluate_every=10_000,
            checkpoint_every=10_000,
        ),
        partition=Partition("iid", 4),
        gossip=Gossip("complete"),
    )  # fmt: skip


def scrambled(starts):
    """Give every peer another initial model."""

    def prepare(peer):
        def scramble(learner):
            session = learner._session
            seed = torch.Generator().manual_seed(ord(peer.id[0]))
            session._trainer.put(torch.randn(1, session._layout.dimension, generator=seed))
            starts[peer.id] = session._trainer.x[0].clone()

        peer.on_configured = scramble

    return prepare


async def all_of(start, job, prepare=None):
    running = [await start(peer[0], peer_id=peer, prepare=prepare) for peer in IDS]
    for peer in running:
        await peer.until(lambda peer=peer: len(peer.overlay.links) == 3)
    await running[0].job.spreader.submit(job)
    return running


async def pause_all(running):
    for peer in running:
        peer.job.pause(True)
    for peer in running:
        await peer.until_state("paused")


def exchange_of(peer):
    return peer.job.running().exchange


def values(data):
    return torch.frombuffer(bytearray(data), dtype=torch.float32)


def steps_for(peer):
    """The sum of the steps that a peer has yet to add."""
    return sum(
        done.weight * (values(done.peer_message) - values(done.own_message))
        for done in exchange_of(peer)._edges._completed.values()
    )


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm", "ad-psgd"])
async def test_the_models_converge_and_their_sum_does_not_change(peers, job, name):
    starts, job = {}, dataclasses.replace(job, algorithm=Algorithm(name))
    async with peers() as start:
        running = await all_of(start, job, scrambled(starts))
        running[0].work_s = 1.0  # ten times slower than the others
        for peer in running:
            await peer.until(lambda peer=peer: peer.progress.position.round >= 10)
        await pause_all(running)
        for peer in running:
            await peer.until(lambda peer=peer: not exchange_of(peer)._edges._open)
        before = sum(starts.values())
        after = sum(peer.model() + steps_for(peer) for peer in running)
        assert float((after - before).norm() / before.norm()) < 1e-5
        models = torch.stack([peer.model() for peer in running])
        spread = float((models - models.mean(0)).norm())
        assert spread < 0.01 * float((torch.stack(list(starts.values())) - before / 4).norm())
        assert running[1].progress.position.round > 3 * running[0].progress.position.round


async def test_quick_peers_are_not_alone_beside_a_slow_one_which_learns_from_their_last_models(
    peers, job
):
    training = dataclasses.replace(job.training, rounds=30, min_peers=2)
    job = dataclasses.replace(job, training=training, partition=Partition("iid", 2))
    async with peers() as start:
        quick, slow = [await start(name, peer_id=name * 52) for name in "ab"]
        await quick.until(lambda: quick.overlay.links)
        slow.work_s = 2.0
        await quick.job.spreader.submit(job)
        await quick.until_state("finished")
        assert quick.progress.state == "finished"
        assert [one["kind"] for one in quick.saw("train.warning")] == ["no better"]  # rate 0
        done = slow.progress.position.round
        assert done < 10
        await slow.until_state("finished")
        rows = slow.store.rounds(slow.progress.run, since=done + 2, limit=99)
        assert all(row["mixed"] == 1 for row in rows)


async def test_a_peer_without_partners_trains_alone(peers, job):
    lonely = dataclasses.replace(
        job, training=dataclasses.replace(job.training, min_peers=1, rounds=5)
    )
    async with peers() as start:
        peer = await start("a", job=lonely)
        await peer.until_state("finished")
        assert peer.progress.results.metrics["neighbours"] == 0
