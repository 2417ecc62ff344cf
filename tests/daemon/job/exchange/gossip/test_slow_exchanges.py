"""A peer among fast and slow lines; virtual time."""

import contextlib
from types import SimpleNamespace

import pytest
import trio

from daemon.job.exchange.edges import ASK
from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.exchange.gossip.slow_exchanges import EXCHANGE_ROUNDS
from daemon.job.exchange.interface import Setup
from daemon.job.state.messages import MIX, SLOW, Announce, Have, TrainState
from learner.job.settings import Gossip, Job, Robust
from learner.protocol.messages import Met
from tests.daemon.job.exchange.gossip.test_rounds import (
    LAYOUT,
    PEERS,
    RUN,
    VALUES,
    Local,
    gathered_in,
)

FAST_S, SLOW_S = 1.0, 10.0


class Site:
    """Its neighbours tell the times in `told_s`, and accept every exchange."""

    def __init__(self, nursery, own_s, told_s, job):
        self.own_s, self.told_s = own_s, dict(zip(PEERS, told_s, strict=True))
        self.local, self.number, self.shares = Local(), 0, []
        self.local.overlay.fetch = self.fetch
        ready = SimpleNamespace(
            layout=LAYOUT,
            message_bytes=4 * VALUES,
            buffer_values=0,
            samples=1,
            keeps_sum=False,
            fragment_values=VALUES,
            resumed_span=1,
            round=0,
        )
        self.exchange = RoundExchange(Setup(self.local, self, nursery, RUN, job, ready, None))

    async def call(self, command, answer, payload):
        self.shares.append(command.share)
        return Met(rejected=False), b""

    async def fetch(self, peer, scope, stream, version, **options):
        sent, sharing = self.number, 1 if stream == ASK else len(PEERS)
        self.local.delays[peer] = max(sharing * self.own_s, self.told_s[peer])
        answer = await self.local.fetch(peer, scope, "round", max(version, 1), **options)
        if stream == ASK:
            self.exchange.on_note(peer, Have(RUN, sent))
        return answer

    async def play(self, slow=""):
        """A round in which the neighbours with these letters find the connection slow."""
        self.local.progress.position.round, self.number = self.number, self.number + 1
        for peer, line_s in self.told_s.items():
            note = Announce(RUN, self.number, SLOW if peer[0] in slow else MIX, 4, line_s=line_s)
            state = TrainState(RUN, "training", self.number - 1, LAYOUT, "a model", 100)
            self.local.view.on_state(peer, state)
            self.local.view.on_announce(peer, note)
            self.exchange.on_note(peer, note)
        self.local.touch()
        await self.exchange.before_training(self.number)
        return await gathered_in(self.exchange, self.number)


@contextlib.asynccontextmanager
async def after_one_round(own_s=SLOW_S, told_s=(FAST_S, FAST_S, SLOW_S, SLOW_S), slow="", **job):
    async with trio.open_nursery() as nursery:
        site = Site(nursery, own_s, told_s, Job(**job))
        await site.play(slow)
        yield site
        nursery.cancel_scope.cancel()


async def test_a_slow_site_mixes_in_every_round_while_all_wait_for_it(clock):
    async with after_one_round() as site:
        assert list((await site.play()).received) == PEERS


async def test_a_slow_site_that_one_partner_leaves_out_exchanges_with_all_in_turn(clock):
    async with after_one_round() as site:
        rounds = [await site.play(slow="a") for _ in range(4 * (EXCHANGE_ROUNDS + 1) + 1)]
        assert not any(one.received for one in rounds)
        assert max(one.waited_s for one in rounds) == pytest.approx(
            SLOW_S / EXCHANGE_ROUNDS, rel=0.1
        )
        assert [peer for one in rounds for peer in one.exchanged][:4] == PEERS


@pytest.mark.parametrize("job", [{"robust": Robust(liars=1)}, {"gossip": Gossip(fragments=2)}])
async def test_a_slow_site_goes_on_mixing_in_a_job_without_such_exchanges(clock, job):
    async with after_one_round(**job) as site:
        for _ in range(3):
            assert list((await site.play(slow="a")).received) == PEERS[1:]


async def test_the_only_slow_site_does_not_extend_its_rounds(clock):
    async with after_one_round(told_s=[FAST_S] * 4) as site:
        assert (await site.play(slow="a")).waited_s == 0


async def test_a_site_returns_with_one_exchange_which_shows_a_faster_line(clock):
    async with after_one_round() as site:
        await site.play(slow="a")
        for peer in PEERS:
            site.exchange.on_lost(peer)
            site.local.view.forget(peer)
        site.own_s = FAST_S / 2
        assert list((await site.play()).slow) == PEERS
        await site.play()
        assert (await site.play()).received


@pytest.mark.parametrize("keeps_model", [True, False])
async def test_an_exchange_outlasts_a_jump_to_a_later_round_with_the_same_model(clock, keeps_model):
    async with after_one_round() as site:
        await site.play(slow="a")
        if keeps_model:
            site.exchange.on_rounds_skipped(2)
        else:
            site.exchange.on_model_replaced()
        await trio.sleep(SLOW_S)
        assert len(await site.exchange.add_completed()) == keeps_model


@pytest.mark.parametrize(
    ("told_s", "slow", "shares"),
    [
        pytest.param((SLOW_S, FAST_S, FAST_S, FAST_S), "a", [1 / 2], id="one"),
        pytest.param((SLOW_S, SLOW_S, SLOW_S, FAST_S), "abc", [1 / 3, 1 / 3], id="several"),
        pytest.param((0, SLOW_S, SLOW_S, FAST_S), "abc", [1 / 2, 1 / 3], id="one without a time"),
    ],
)
async def test_a_fast_site_serves_two_slow_lines_with_smaller_steps(clock, told_s, slow, shares):
    async with after_one_round(FAST_S, told_s, slow) as site:
        await trio.sleep(3 * SLOW_S)
        await site.exchange.add_completed()
        assert site.shares == pytest.approx(shares)
