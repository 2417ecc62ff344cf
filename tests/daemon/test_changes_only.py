"""Peers in memory that send only the changes of their models (gossip.wire topk)."""

import dataclasses

import pytest
import trio

from learner.job.settings import Gossip, Partition
from learner.protocol.messages import Export, Exported, Mix
from tests.daemon.test_session import distance, linked, training
from tests.daemon.test_slow_lines import Lines, cut, rows_of

FRACTION = 0.05
pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.fixture
def job(small_job):
    gossip = Gossip("complete", wire="topk", fraction=FRACTION)
    return dataclasses.replace(small_job, gossip=gossip)


def sizes(peer, sender):
    """The sizes of what the peer mixed from a sender, round by round."""
    commands = [command for command in peer.learner.commands if isinstance(command, Mix)]
    return [
        other.size_bytes
        for command in commands
        for other in command.others
        if other.sender == sender.id
    ]


async def test_peers_fetch_whole_copies_once_and_then_changes(peers, job):
    async with peers() as start:
        three = [await start(name) for name in "abc"]
        await linked(*three)
        await three[0].job.spreader.submit(training(job, rounds=15, min_peers=3))
        for peer in three:
            await peer.until_state("finished")
            assert peer.progress.results.metrics["accuracy_after"] > 0.85
            assert all(row["mixed"] == 2 for row in rows_of(peer))
        whole, *changes = sizes(three[0], three[1])
        assert len(changes) == 14
        assert set(changes) == {changes[0]}
        assert whole > 0.9 * changes[0] / FRACTION
        assert distance(three[0], three[1]) < 0.25


async def test_with_sparse_messages_only_a_joining_peer_needs_whole_copies(peers, job):
    job = dataclasses.replace(job, gossip=dataclasses.replace(job.gossip, wire="sparse"))
    async with peers() as start:
        old = [await start("a", job=training(job, rounds=25)), await start("b")]
        await old[1].until(lambda: old[1].progress.position.round >= 6)
        new = await start("c")
        for peer in (*old, new):
            await peer.until_state("finished")
            assert peer.progress.results.metrics["accuracy_after"] > 0.85
        first, *changes = sizes(old[0], old[1])
        assert {first, *changes} == {first}
        assert first < 0.03 * 4 * 650
        assert sizes(old[0], new)[0] > 4 * 650


async def test_a_joining_peer_gets_whole_copies(peers, job):
    async with peers() as start:
        old = [await start("a", job=training(job, rounds=25)), await start("b")]
        await old[1].until(lambda: old[1].progress.position.round >= 6)
        new = await start("c")
        for peer in (*old, new):
            await peer.until_state("finished")
        whole, *changes = sizes(new, old[0])
        assert len(changes) > 10
        assert whole > 10 * max(changes)
        assert sizes(old[0], new)[0] == whole
        assert distance(old[0], new) < 0.25


async def test_a_restarted_learner_and_an_imported_model_need_whole_copies_again(
    peers, job, tmp_path
):
    async with peers() as start:
        job = training(job, rounds=30, min_peers=2, checkpoint_every=5)
        one, other = [await start(name) for name in "ab"]
        await linked(one, other)
        await one.job.spreader.submit(job)
        await one.until(lambda: one.progress.position.round >= 5)
        one.learner.die()
        await one.until(lambda: len(one.learners) == 2 and one.progress.position.round >= 15)
        assert sizes(one, other)[0] > 10 * min(sizes(one, other))
        path = tmp_path / "model.safetensors"
        await other.job.running().ask(Export(str(path)), Exported)
        await one.job.running().import_model(str(path))
        for peer in (one, other):
            await peer.until_state("finished")
        from_one = sizes(other, one)
        assert sum(size > 10 * min(from_one) for size in from_one) == 3
        assert not one.saw("peer.refused")
        assert not other.saw("peer.refused")


async def test_after_an_exchange_over_several_rounds_a_slow_connection_carries_changes(peers, job):
    """Four peers; a whole copy takes 15 s over the connection of one of them."""
    gossip = dataclasses.replace(job.gossip, fraction=0.01)
    job = dataclasses.replace(job, partition=Partition("iid", 4), gossip=gossip)
    async with peers() as start:
        four = [await start(name, work_s=5) for name in "abcd"]
        await linked(*four)
        last = four[3]
        Lines({**dict.fromkeys(four, 1), last: 15}, whole_bytes=4 * 650)
        await four[0].job.spreader.submit(training(job, rounds=30, min_peers=4))
        for peer in four:
            await peer.until_state("finished", within_s=3400)
        rows = rows_of(last)
        assert any(row["exchanged"] for row in rows)
        assert [row["missing"] + row["slow"] for row in rows[-10:]] == [0] * 10


async def test_a_lost_link_costs_no_whole_copy(peers, job):
    async with peers() as start, trio.open_nursery() as nursery:
        two = [await start(name, work_s=1) for name in "ab"]
        await linked(*two)
        await two[0].job.spreader.submit(training(job, rounds=20, min_peers=2))
        nursery.start_soon(cut, two[0], 7.3)
        for peer, other in (two, reversed(two)):
            await peer.until_state("finished")
            whole, *changes = sizes(peer, other)
            assert whole > max(changes)
            assert not peer.saw("peer.refused")
        nursery.cancel_scope.cancel()
