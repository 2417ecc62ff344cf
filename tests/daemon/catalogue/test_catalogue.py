"""Several jobs in one network of real sessions, in virtual time."""

import dataclasses

import pytest
import trio

from daemon.catalogue import Terms
from daemon.job.posting.board import JobRejected
from daemon.job.state.topics import REMOVE
from learner.job.settings import Gossip, Job, Model, Partition, Training

FIRST = Job(
    name="first", model=Model("linear"), partition=Partition(parts=4),
    training=Training(rounds=100_000, local_steps=1),
)  # fmt: skip
SECOND = dataclasses.replace(FIRST, name="second", seed=2, partition=Partition(parts=3))

TIME_SLICE_S = 20.0


def of(peer, name="second"):
    """The added job with this name at a peer."""
    found = [job for job in peer.catalogue.jobs() if job.name == name]
    return found[0] if found else None


async def begun(start, name):
    """A peer that can train two jobs at once; a founds the network."""
    return await start(name, job=FIRST if name == "a" else None, learner={"jobs_at_once": 2})


async def second_job(a, b):
    """A job that `a` adds and `b` joins."""
    added = await a.catalogue.add(SECOND, Terms())
    await b.until(lambda: of(b) is not None)
    await b.catalogue.join(of(b), Terms(joined=True))
    return added


def trainers(peer):
    return sorted(r.peer_id for r in of(peer).local.overlay.members.live() if r.learner)


def round_of(peer):
    return 0 if of(peer) is None else of(peer).local.progress.position.round


async def test_two_jobs_train_beside_each_other(peers):
    async with peers() as start:
        a, b, c = [await begun(start, name) for name in "abc"]
        await c.until(lambda: c.progress.position.round > 3)
        await a.catalogue.add(SECOND, Terms())
        await c.until(lambda: of(b) is not None and of(c) is not None)
        assert trainers(a) == [a.id]
        await b.catalogue.join(of(b), Terms(joined=True))
        await b.until(lambda: round_of(b) > 5 and of(b).local.progress.results.metrics.get("mixed"))
        assert trainers(b) == sorted([a.id, b.id])
        assert {of(a).local.progress.part, of(b).local.progress.part} == {0, 1}
        # Who does not take part has neither a learner for it nor messages about its rounds.
        assert of(c).local.progress.state == "off"
        assert of(c).local.view.states() == {}
        before = a.progress.position.round
        await a.until(lambda: a.progress.position.round > before + 3)  # the first job goes on


async def test_a_merge_counts_only_the_bytes_of_its_own_job(peers):
    training = Training(rounds=3, local_steps=1, merge="end", min_peers=4)
    on_a_ring = dataclasses.replace(
        SECOND, partition=Partition(parts=4), training=training, gossip=Gossip("ring")
    )
    async with peers() as start:
        start.network.one_way_s = 0.1  # the first job goes on during the merge
        a, *others = everyone = [await begun(start, name) for name in "abcd"]
        await a.catalogue.add(on_a_ring, Terms())
        for peer in others:
            await peer.until(lambda peer=peer: of(peer) is not None)
            await peer.catalogue.join(of(peer), Terms(joined=True))
        await a.until(lambda: all(of(one).local.progress.state == "finished" for one in everyone))
        for peer in everyone:
            local = of(peer).local
            counted = local.progress.time_use.whole
            assert local.progress.results.merged["models"] > 0
            assert counted.bytes_sent == local.bytes_sent
            assert counted.bytes_received == local.bytes_received > 0


async def test_jobs_take_turns_where_a_peer_trains_one_at_a_time(peers, monkeypatch):
    monkeypatch.setattr("daemon.job.training.places.TIME_SLICE_S", TIME_SLICE_S)
    async with peers() as start:
        a, b = [await start(n, job=FIRST if n == "a" else None, work_s=1.0) for n in "ab"]
        await second_job(a, b)

        def training(peer):
            return [peer.progress.state == "training", of(peer).local.progress.state == "training"]

        for _ in range(4):  # both peers train the same one
            await b.until(
                lambda: True in training(a) and training(a) == training(b), 2 * TIME_SLICE_S
            )
            now = training(a)
            assert now.count(True) == 1
            await b.until(lambda now=now: training(a) == now[::-1], 2 * TIME_SLICE_S)
        assert a.progress.position.round > 10
        assert round_of(b) > 10
        # One that is more important does not wait for its turn.
        await b.catalogue.join(of(b), Terms(joined=True, priority=1))
        await trio.sleep(3 * TIME_SLICE_S)
        assert training(b) == [False, True]


async def test_a_crash_in_one_job_costs_the_other_no_round(peers):
    async with peers() as start:
        a, b = [await begun(start, name) for name in "ab"]
        await second_job(a, b)
        await b.until(lambda: round_of(b) > 2)
        b.learner.die()
        await b.until(lambda: of(b).local.events.since(0, prefix="learner.died"))
        await b.until(lambda: round_of(b) > 10)
        assert not b.saw("learner.died")
        assert b.progress.health.alone_rounds == a.progress.health.alone_rounds == 0


async def test_who_leaves_a_job_keeps_its_model_and_can_return(peers):
    async with peers() as start:
        a, b = [await begun(start, name) for name in "ab"]
        await second_job(a, b)
        await b.until(lambda: round_of(b) > 12)
        left_at = round_of(b)
        events = of(b).local.events  # which a subscriber holds
        await b.catalogue.join(of(b), Terms())
        await a.until(lambda: trainers(a) == [a.id])
        await b.catalogue.join(of(b), Terms(joined=True))
        await b.until(lambda: round_of(b) > left_at)
        assert events.since(0, prefix="train.resumed")


async def test_a_newcomer_hears_of_all_jobs_and_of_removed_ones_too(peers):
    async with peers() as start:
        a = await start("a", job=FIRST)
        await a.catalogue.add(SECOND, Terms())
        third = await a.catalogue.add(dataclasses.replace(SECOND, name="third"), Terms())
        third.orders.give(REMOVE)
        b = await start("b")
        await b.until(lambda: of(b) is not None and of(b, "third") is not None)
        await b.until(lambda: [job.name for job in b.catalogue.shown() if job.id] == ["second"])


async def test_two_jobs_have_different_names(peers):
    async with peers() as start:
        a = await start("a", job=FIRST)
        await a.catalogue.add(SECOND, Terms())
        with pytest.raises(JobRejected, match="give this one another name"):
            await a.catalogue.add(SECOND, Terms())
        assert len(a.catalogue.jobs()) == 2
