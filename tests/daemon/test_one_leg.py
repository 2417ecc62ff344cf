"""A partner's message travels as soon as it exists: peers in memory, with latency."""

import dataclasses

import pytest
import trio

from daemon.job.exchange.gossip import rounds
from learner.job.settings import Gossip, Model, Partition
from tests.daemon.test_session import distance, linked, training
from tests.daemon.test_slow_lines import rows_of

ROUND_TRIP_S = 0.2
ROUNDS = 10
pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


async def begin(start, names, job, *, work_s=0.001, spare=0):
    start.network.one_way_s = ROUND_TRIP_S / 2
    started = [await start(name, work_s=work_s) for name in names]
    await linked(*started)
    job = dataclasses.replace(job, partition=Partition("iid", len(names)))
    seldom = {"evaluate_every": 1000, "checkpoint_every": 1000}
    await started[0].job.spreader.submit(
        training(job, rounds=ROUNDS, local_steps=1, min_peers=len(names) - spare, **seldom)
    )
    return started


async def round_trips(started):
    """How many a round waits, once the run is under way. Each round has mixed all partners."""
    for peer in started:
        await peer.until_state("finished")
    rows = [row for peer in started for row in rows_of(peer)[-6:]]
    assert all(row["mixed"] == row["neighbours"] > 0 for row in rows)
    return sum(row["wait_s"] for row in rows) / len(rows) / ROUND_TRIP_S


async def sent_to(peer, other):
    """The record of the rounds' messages."""
    await peer.local.sent.write()
    return [one for one in peer.store.sent(0, 100) if (one.peer, one.what) == (other.id, "round")]


async def test_a_round_waits_half_a_round_trip(peers, small_job):
    async with peers() as start:
        a, b = await begin(start, "ab", small_job)
        assert await round_trips([a, b]) == pytest.approx(0.5, abs=0.02)
        assert distance(a, b) < 1e-5
        assert sum(one.messages for one in await sent_to(a, b)) == ROUNDS


async def test_a_message_counts_in_its_own_round_whenever_it_travels(peers, small_job):
    """The slower peer has the other's message early, and ends a round as soon as it has its own."""
    async with peers() as start:
        two = await begin(start, "ab", small_job)
        two[0].work_s = 2 * ROUND_TRIP_S
        await round_trips(two)
        counted = [(r["bytes_sent"], r["bytes_received"]) for peer in two for r in rows_of(peer)]
        assert counted == [(2600, 2600)] * 2 * ROUNDS


async def test_what_is_fetched_between_two_rounds_counts_in_the_next(peers, small_job):
    """A joiner takes the model of a peer that waits for it."""
    job = dataclasses.replace(small_job, partition=Partition("iid", 3))
    async with peers() as start:
        a = await start("a", job=training(job, rounds=ROUNDS, min_peers=2), work_s=1.0)
        b = await start("b", work_s=1.0)
        await a.until(lambda: a.progress.position.round == 3)
        await b.call("train.stop")
        await a.until_state("waiting")
        c = await start("c", work_s=1.0)
        for peer in a, c:
            await peer.until_state("finished")
        counted = [row["bytes_sent"] for row in rows_of(a)]
        assert sum(counted) == a.local.bytes_sent == (ROUNDS + 1) * 2600


@pytest.mark.parametrize(
    ("names", "changes"),
    [
        ("abcd", {}),
        ("abcd", {"gossip": Gossip("random-matching")}),
        ("ab", {"gossip": Gossip("complete", wire="topk")}),
        ("ab", {"model": Model("mlp", {"hidden": [1300]})}),  # 390 kB
    ],
)
async def test_so_do_rounds_of_other_jobs(peers, small_job, names, changes):
    async with peers() as start:
        started = await begin(start, names, dataclasses.replace(small_job, **changes))
        assert await round_trips(started) < 0.55


@pytest.mark.parametrize(("work_s", "expected"), [(0.001, 1.0), (ROUND_TRIP_S, 0.5)])
async def test_the_request_for_a_large_message_travels_during_training(
    peers, small_job, monkeypatch, work_s, expected
):
    monkeypatch.setattr(rounds, "EARLY_BYTES", 0)
    async with peers() as start:
        started = await begin(start, "ab", small_job, work_s=work_s)
        assert await round_trips(started) == pytest.approx(expected, abs=0.02)


@pytest.mark.parametrize("how", ["blocked", "paused"])
async def test_a_request_that_waits_brings_nothing_to_who_is_no_partner_any_more(
    peers, small_job, how
):
    async with peers() as start:
        a, b, c = await begin(start, "abc", small_job, work_s=1.0, spare=1)
        a.work_s = 3.0
        await a.until(lambda: a.progress.position.round == b.progress.position.round == 3)
        await trio.sleep(0.5)
        waiting = a.overlay.links[b.id].data._uploads.values()
        assert [(one.want.version, one.want.ahead) for one in waiting] == [(4, True)]
        await a.job.block(b.id, True) if how == "blocked" else b.job.pause(True)
        await a.until_state("finished")
        last = max(row["round"] for row in rows_of(a) if b.id in row["weights"])
        assert last <= (3 if how == "blocked" else 4)
        assert max(one.last_round for one in await sent_to(a, b)) == last
        assert max(one.last_round for one in await sent_to(a, c)) == ROUNDS


async def test_requests_that_wait_go_on_over_the_next_link(peers, small_job):
    async with peers() as start:
        a, b = await begin(start, "ab", small_job, work_s=5.0)
        await a.until(lambda: a.progress.position.round == 6)
        await trio.sleep(0.5)
        a.overlay.links[b.id].scope.cancel()
        assert await round_trips([a, b]) < 0.55
