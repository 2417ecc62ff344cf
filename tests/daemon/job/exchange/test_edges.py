"""Exchanges over several rounds: several peers, the first with a slow connection; virtual time."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from daemon.job.exchange.edges import ASK, Edges, Exchanged
from overlay.transfer.data_link import Blob, FetchFailed

SLOW, *OTHERS = "sabc"
LATENCY_S, TAKES_S, ROUND_S = 0.2, 30.0, 10.0


class Network:
    """Delivers requests and messages between the peers after about `LATENCY_S`."""

    def __init__(self, nursery, seed=0):
        self.rng = random.Random(seed)
        self.nursery, self.peers = nursery, {}
        self.links = {peer: SimpleNamespace(data=object()) for peer in (SLOW, *OTHERS)}
        self.asked, self.done, self.rounds = Counter(), Counter(), Counter()

    def add(self, me):
        async def fetch(peer, run, stream, newest, *, check, progress):
            self.asked[me] += 1
            await trio.sleep(LATENCY_S)
            try:
                blob = self.peers[peer].provide(me, stream)
            finally:
                await trio.sleep(LATENCY_S)
            for piece in range(10):
                await trio.sleep(TAKES_S / 10)
                progress(piece + 1, 10)
            return SimpleNamespace(version=blob.version), bytearray(4)

        async def say(peer, note):
            await trio.sleep(LATENCY_S * self.rng.uniform(0.9, 1.3))
            self.peers[peer].on_have(me, note)

        def newest(peer):
            return Blob(self.rounds[me], "", 1, bytes(4))

        local = SimpleNamespace(
            overlay=SimpleNamespace(fetch=fetch, links=self.links),
            send=lambda peer, note: self.nursery.start_soon(say, peer, note),
            bytes_received=0,
            touch=lambda: None,
            changed=trio.sleep_forever,
        )
        self.peers[me] = Edges(
            local,
            self.nursery,
            run="1-job",
            configured=SimpleNamespace(layout="", message_bytes=4),
            newest=newest,
            accepts=lambda peer: SLOW in (me, peer),
        )

    async def train(self, me):
        """Train one round after the other."""
        slow = [peer for peer in self.peers if peer != me] if me == SLOW else [SLOW]
        while True:
            await trio.sleep(ROUND_S * self.rng.uniform(1, 1.06))
            self.done[me] += len(self.peers[me].take_completed())
            self.rounds[me] += 1
            self.peers[me].begin(slow)


@pytest.mark.parametrize("others", [OTHERS[:1], OTHERS])
@pytest.mark.parametrize("seed", range(3))
async def test_the_slow_peer_exchanges_with_all_in_turn_and_requests_are_limited(
    clock, seed, others
):
    rounds = 60
    async with trio.open_nursery() as nursery:
        network = Network(nursery, seed)
        for me in (SLOW, *others):
            network.add(me)
        for me in (SLOW, *others):
            nursery.start_soon(network.train, me)
        await trio.sleep(rounds * ROUND_S)
        nursery.cancel_scope.cancel()
    # An exchange takes three rounds, and may begin a round later.
    assert network.done[SLOW] >= rounds / 5
    shares = [network.done[other] for other in others]
    assert abs(sum(shares) - network.done[SLOW]) <= 1
    assert max(shares) <= min(shares) + 2
    # Each asks once a round at the most, the slow peer each of the others.
    assert max(network.asked.values()) <= rounds * len(others)


async def test_a_neighbour_is_refused_during_an_exchange_with_another(clock):
    async with trio.open_nursery() as nursery:
        network = Network(nursery)
        for me in (SLOW, *OTHERS):
            network.add(me)
        network.peers[OTHERS[0]].begin([SLOW])
        await trio.sleep(1)
        with pytest.raises(FetchFailed):
            network.peers[SLOW].provide(OTHERS[1], "slow")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("link_is_new", "version"), [(True, 0), (False, 1)])
async def test_a_second_request_gets_the_same_message_only_over_a_new_data_link(
    clock, link_is_new, version
):
    """Its transfer then goes on where it was interrupted."""
    async with trio.open_nursery() as nursery:
        network = Network(nursery)
        for me in (SLOW, "a"):
            network.add(me)
        network.peers["a"].begin([SLOW])
        await trio.sleep(TAKES_S / 2)
        network.rounds[SLOW] += 1
        if link_is_new:
            network.links["a"].data = object()
        assert network.peers[SLOW].provide("a", ASK).version == version
        nursery.cancel_scope.cancel()


async def test_steps_that_would_overshoot_the_average_wait_for_the_next_round(clock):
    """Three exchanges began beside one other neighbour, or beside four."""
    async with trio.open_nursery() as nursery:
        network = Network(nursery)
        network.add(SLOW)
        edges = network.peers[SLOW]
        for peer, weight in zip(OTHERS, (0.5, 0.5, 0.2), strict=True):
            done = Exchanged(peer, bytes(4), bytearray(4), weight, 1.0, offer=None, sent=1)
            edges._completed[peer] = done
        taken = [[done.peer for done in edges.take_completed()] for _ in range(3)]
        assert taken == [OTHERS[:2], OTHERS[2:], []]


@pytest.mark.parametrize("confirms", [True, False])
async def test_the_end_waits_for_a_confirmation_as_long_as_a_transfer_takes(clock, confirms):
    async with trio.open_nursery() as nursery:
        network = Network(nursery)
        for me in (SLOW, "a"):
            network.add(me)
        edges = network.peers[SLOW]
        if not confirms:
            edges.on_have = lambda peer, note: None
        edges.begin(["a"])
        await trio.sleep(1)
        assert len(await edges.finish()) == confirms
        assert trio.current_time() == pytest.approx(TAKES_S * (1 if confirms else 2), abs=3)
