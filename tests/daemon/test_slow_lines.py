"""Large models over slow connections: peers in memory, with limited bandwidth, in virtual time."""

import dataclasses
from collections import Counter

import pytest
import trio

from daemon.job.exchange.edges import ASK
from learner.job.settings import Algorithm, Gossip, Partition
from learner.protocol.messages import Export, Exported
from tests.daemon.test_session import distance, linked, training

PIECES = 20
pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


class Lines:
    """Every peer has a line over which a message takes so many seconds, each way, by itself; those
    on their way at the same time share it."""

    def __init__(self, seconds, whole_bytes=0):
        """`seconds`: the duration of a single transfer, by peer; with `whole_bytes` that of so many
        bytes."""
        self.whole_bytes = whole_bytes
        self.seconds = {peer.id: time for peer, time in seconds.items()}
        self.down, self.up, self.fetched = Counter(), Counter(), []
        self.sizes = []  # the bytes of each fetched blob
        for peer in seconds:
            peer.overlay.fetch = self._slowly(peer.id, peer.overlay.fetch)

    def _slowly(self, me, fetch):
        async def fetch_slowly(other, scope, stream, version, progress=lambda *_: None, **options):
            answer = await fetch(other, scope, stream, version, **options)
            self.fetched.append((me, other, stream))
            self.sizes.append(len(answer[1]))
            mine, theirs = self.seconds[me], self.seconds.get(other, 0)
            share = len(answer[1]) / self.whole_bytes if self.whole_bytes else 1
            pieces = max(1, round(share * PIECES))
            # Of the quicker line a transfer takes no more than the slower one lets through.
            down, up = min(1, mine / (theirs or mine)), min(1, theirs / mine)
            self.down[me] += down
            self.up[other] += up
            try:
                for piece in range(pieces):
                    slower_s = max(
                        self.seconds[me] * self.down[me],
                        self.seconds.get(other, 0) * self.up[other],
                    )
                    await trio.sleep(share * slower_s / pieces)
                    progress((piece + 1) * len(answer[1]) // pieces, len(answer[1]))
            finally:
                self.down[me] -= down
                self.up[other] -= up
            return answer

        return fetch_slowly


def rows_of(peer):
    return peer.store.rounds(peer.job.board.posted.run, since=0, limit=9999)


def share(peer):
    """The share of the partners' models that were mixed, over all rounds."""
    rows = rows_of(peer)
    return sum(row["mixed"] for row in rows) / sum(row["neighbours"] for row in rows)


async def running(start, names, job, **sections):
    job = training(job, min_peers=len(names), evaluate_every=1000, checkpoint_every=10**6)
    started = [await start(name, **sections) for name in names]
    await linked(*started)
    return started, job


@pytest.mark.parametrize("seconds", [5, 31, 100])
async def test_equally_slow_connections_are_waited_for_in_every_round(peers, small_job, seconds):
    async with peers() as start:
        two, job = await running(start, "ab", training(small_job, rounds=5))
        Lines(dict.fromkeys(two, seconds))
        await two[0].job.spreader.submit(job)
        for peer in two:
            await peer.until_state("finished", within_s=3400)
            assert (share(peer), peer.progress.state) == (1.0, "finished")
            assert not peer.saw("train.warning")
        assert distance(*two) < 1e-5


async def cut(peer, every_s):
    """Break the peer's links again and again."""
    while True:
        await trio.sleep(every_s)
        for link in list(peer.overlay.links.values()):
            link.scope.cancel()


@pytest.mark.parametrize("every_s", [3, 13])
async def test_a_lost_link_costs_no_round(peers, small_job, every_s):
    """A message takes 20 s."""
    async with peers() as start, trio.open_nursery() as nursery:
        two, job = await running(start, "ab", training(small_job, rounds=5))
        Lines(dict.fromkeys(two, 20))
        await two[0].job.spreader.submit(job)
        nursery.start_soon(cut, two[0], every_s)
        for peer in two:
            await peer.until_state("finished", within_s=3400)
            assert share(peer) == 1.0
        assert distance(*two) < 1e-5
        nursery.cancel_scope.cancel()


async def test_a_peer_waits_for_a_partner_that_still_fetches_its_message(peers, small_job):
    """One direction is fast, in the other a message takes 8 minutes."""
    async with peers() as start:
        two, job = await running(start, "ab", training(small_job, rounds=2))
        Lines({two[1]: 500})
        await two[0].job.spreader.submit(job)
        for peer in two:
            await peer.until_state("finished", within_s=3400)
            assert share(peer) == 1.0


async def test_mixing_continues_when_a_connection_becomes_slower(peers, small_job):
    async with peers() as start:
        two, job = await running(start, "ab", training(small_job, rounds=20))
        lines = Lines(dict.fromkeys(two, 5))
        await two[0].job.spreader.submit(job)
        await two[0].until(lambda: two[0].progress.position.round >= 10, 3400)
        lines.seconds = dict.fromkeys(lines.seconds, 20)
        for peer in two:
            await peer.until_state("finished", within_s=3400)
            assert share(peer) == 1.0


@pytest.mark.parametrize("seconds", [0.5, 1.5, 10])
async def test_async_peers_complete_a_transfer_although_a_newer_model_exists(
    peers, small_job, seconds
):
    async with peers() as start:
        two, job = await running(start, "ab", training(small_job, rounds=60, mode="async"))
        for peer in two:
            peer.work_s = 1.0
        Lines(dict.fromkeys(two, seconds))
        await two[0].job.spreader.submit(job)
        for peer in two:
            await peer.until_state("finished", within_s=3400)
            exchanged = share(peer) * 60
            assert exchanged >= 0.6 * min(60, 60 / (seconds + 1)), exchanged
        assert distance(*two) < 0.25


@pytest.mark.parametrize("seconds", [130, 600])
async def test_a_joining_peer_waits_for_its_first_model(peers, small_job, seconds):
    async with peers() as start:
        job = training(small_job, rounds=100_000, checkpoint_every=10**6, evaluate_every=10**6)
        old = await start("a", job=job, work_s=20)
        await old.until(lambda: old.progress.position.round >= 3)
        new = await start("b")
        Lines({new: seconds})
        await new.until(lambda: new.saw("train.bootstrapped"), 1.2 * seconds + 60)


@pytest.mark.parametrize("breaks", [False, True])
async def test_one_slow_peer_does_not_delay_the_others_and_exchanges_with_them_in_turn(
    peers, small_job, breaks
):
    """Four peers; a message takes 3 s, but 30 s over the connection of one of them, which may break
    again and again."""
    job = dataclasses.replace(
        training(small_job, rounds=20), partition=Partition("iid", 4), gossip=Gossip("complete")
    )
    async with peers() as start, trio.open_nursery() as nursery:
        four, job = await running(start, "abcd", job)
        last, others = four[3], four[:3]
        Lines({**dict.fromkeys(others, 3), last: 30})
        await four[0].job.spreader.submit(job)
        if breaks:
            nursery.start_soon(cut, last, 7)
        for peer in four:
            await peer.until_state("finished", within_s=3400)
        nursery.cancel_scope.cancel()
        rows = rows_of(others[0])
        # Each shares its line between two others, and for a tenth of it the slow one.
        assert sum(row["round_s"] for row in rows) < 20 * 2.1 * 3 + 10
        served = [peer for row in rows_of(last) for peer in row["exchanged"]]
        assert {peer.id for peer in others} == set(served)
        assert max(map(served.count, served)) - min(map(served.count, served)) <= 1
        assert last.progress.state == "finished"


async def test_async_peers_fetch_only_the_messages_that_they_mix(peers, small_job):
    """Eight peers on a ring have more neighbours than partners."""
    job = dataclasses.replace(
        training(small_job, rounds=12, mode="async"),
        partition=Partition("iid", 8),
        gossip=Gossip("ring"),
    )
    async with peers() as start:
        eight = [await start(name, peer_id=name * 52) for name in "abcdefgh"]
        one = eight[0]
        await one.until(lambda: all(len(peer.overlay.links) >= 4 for peer in eight))
        lines = Lines(dict.fromkeys(eight, 0.001))
        await one.job.spreader.submit(training(job, min_peers=8, evaluate_every=100))
        for peer in eight:
            await peer.until_state("finished")
        fetched = [other for me, other, _ in lines.fetched if me == one.id]
        assert set(fetched) == set(one.overlay.graph.mixing(one.id, 1))
        assert sum(row["mixed"] for row in rows_of(one)) <= len(fetched) <= 2 * 12


async def test_the_metrics_show_the_final_weights(peers, small_job):
    """gossip-learning computes weights from ages: a new peer takes over the others' knowledge."""
    job = dataclasses.replace(
        training(small_job, rounds=30, checkpoint_every=100), algorithm=Algorithm("gossip-learning")
    )
    async with peers() as start:
        old = await start("a", job=job, work_s=1)
        await old.until(lambda: old.progress.position.round >= 10)
        new = await start("b", work_s=1)
        await new.until_state("finished")
        weights = [row["weights"][old.id] for row in rows_of(new) if row["weights"]]
        owns = [row["own_weight"] for row in rows_of(new) if row["weights"]]
        assert weights[0] > 0.8  # by Metropolis it would be a half
        assert [own + weight for own, weight in zip(owns, weights, strict=True)] == [
            pytest.approx(1)
        ] * len(owns)


@pytest.mark.parametrize("mode", ["sync", "async"])
async def test_an_imported_model_gets_no_step_of_an_exchange_that_began_before(
    peers, small_job, tmp_path, mode
):
    """An exchange with the slow peer takes 30 s, and is a third done at the import."""
    async with peers() as start:
        three, job = await running(start, "abc", training(small_job, rounds=1000, mode=mode))
        slow, path = three[2], str(tmp_path / "model.safetensors")
        for peer in three:
            peer.work_s = 3.0
        lines = Lines({**dict.fromkeys(three, 0.1), slow: 30 if mode == "sync" else 15})
        await three[0].job.spreader.submit(job)
        await slow.until(lambda: any(slow.id in one and ASK in one for one in lines.fetched))
        await trio.sleep(10)
        await slow.job.running().ask(Export(path), Exported)
        await slow.job.running().import_model(path)
        before = len(slow.saw("train.round"))
        await trio.sleep(27)
        assert {row["mixed"] for row in slow.saw("train.round")[before:]} == {0}
        await slow.until(lambda: slow.progress.results.metrics["mixed"], 60)


async def test_two_slow_sites_do_not_hold_up_three_fast_ones_and_one_returns_soon(peers, small_job):
    """A message takes 1 s or 10 s, so 40 s if four partners share a slow line."""
    job = dataclasses.replace(training(small_job, rounds=1000), partition=Partition("iid", 5))
    async with peers() as start:
        five, job = await running(start, "abcde", job)
        fast, slow = five[0], five[4]
        Lines(dict(zip(five, (1, 1, 1, 10, 10), strict=True)))
        await fast.job.spreader.submit(job)
        await fast.until(lambda: fast.progress.position.round >= 12)
        assert sum(row["round_s"] for row in rows_of(fast)[-6:]) < 6 * 7
        slow.work_s = 2.0
        start.cut_off("e")
        await trio.sleep(40)
        start.cut_off()
        await slow.until(lambda: slow.overlay.links)
        await slow.until(lambda: slow.progress.results.metrics["mixed"], 25)
