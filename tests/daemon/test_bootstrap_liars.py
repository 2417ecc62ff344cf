"""Starting from the neighbours' models if some neighbours are Byzantine."""

from types import SimpleNamespace

import msgspec
import pytest
import trio

from daemon.events import EventLog
from daemon.job.exchange.downloads import SILENT_DONOR_S, STRAGGLER_S, ModelDownloads
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.round.counter import RoundCounter
from daemon.job.state.local_peer import LocalPeer, ReservedSteps
from daemon.job.state.messages import TrainState
from daemon.job.state.neighbours import View
from daemon.job.state.status_keeper import Scope
from daemon.job.training.bootstrap import (
    LOADING_S,
    STATES_S,
    TOO_FEW_DONORS_S,
    Bootstrapper,
    all_states_known,
)
from daemon.storage.sent import SentLog
from learner.job.settings import Job, Robust, Training
from learner.protocol.messages import Bootstrapped, Evaluate, Evaluated
from overlay.identity.ids import short
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

RUN, LAYOUT, DIMENSION, ROUNDS = "1-job", "layout", 2, 2 * 10**6
PEERS = [letter * 52 for letter in "abcde"]
A, B, C, D, E = PEERS
MINE = TrainState(RUN, "starting", 0, LAYOUT, "mine", 10)


def state(number, layout=LAYOUT, name="training"):
    return TrainState(RUN, name, number, layout, "theirs", 100)


def offer(number, samples=100, layout=LAYOUT, size_bytes=4 * DIMENSION):
    return Offer(1, number, layout, size_bytes, samples, bytes(16))


class Local(LocalPeer):
    """A peer whose neighbours report `states` and offer the models `offers`."""

    def __init__(self, states, offers):
        overlay = SimpleNamespace(
            fetch=self.fetch,
            my_id="z" * 52,
            links={},
            members=dict.fromkeys(PEERS, SimpleNamespace(learner=True, name="")),
            graph=SimpleNamespace(wanted=set(states)),
        )
        super().__init__(overlay, None, EventLog(), SentLog(None, None), ReservedSteps())
        for peer, said in states.items():
            self.view.on_state(peer, said)
        self.progress.run, self.progress.model.layout, self.progress.is_ready = RUN, LAYOUT, True
        self.offers, self.asked = offers, []
        self.delays = {}  # seconds by peer
        self.silent = ()  # those from which nothing comes before the end
        self.refused, self.reported, self.bootstraps = [], [], []
        self.stage = Scope(None, lambda: None)
        self.name_of = short
        self.trust.refuse = lambda *told: self.refused.append(told[:2])

    async def fetch(self, peer, scope, stream, version, *, check, progress=lambda got, of: None):
        self.asked.append(peer)
        for percent in range(100):
            await trio.sleep(self.delays.get(peer, 0) / 100)
            if peer not in self.silent:
                progress(percent + 1, 100)
        if peer not in self.offers:
            raise FetchFailed("not today")
        check(self.offers[peer])
        return self.offers[peer], bytearray(self.offers[peer].size_bytes)

    def report(self, kind, data):
        self.reported.append((kind, data))

    async def call(self, command, answer, payload=()):
        """The learner's part of this fake."""
        await trio.lowlevel.checkpoint()
        if isinstance(command, Evaluate):
            return Evaluated(0, 0.9, 0.1, 100), bytearray()
        self.bootstraps.append(command)
        return Bootstrapped(command.round, 0.9, 0.1), bytearray()


@pytest.fixture
def made():
    """made(liars, states, offers): a Bootstrapper and the peer around it."""

    def make(liars, states, offers=None):
        if offers is None:
            offers = {peer: offer(said.round) for peer, said in states.items()}
        local = Local(states, offers)
        ready = SimpleNamespace(
            layout=LAYOUT,
            layout_text="mine",
            dimension=DIMENSION,
            keeps_sum=False,
            round=0,
            trained=0,
            training=0,
        )
        job = Job(training=Training(rounds=ROUNDS), robust=Robust(liars=liars))
        setup = SimpleNamespace(local=local, job=job, configured=ready)
        exchange = SimpleNamespace(is_all_or_nothing=False)
        return Bootstrapper(
            local,
            local,
            run=RUN,
            job=job,
            configured=ready,
            tensors=b"[]",
            goes_first=lambda peer: peer < local.overlay.my_id,
            stage=local.stage,
            counter=RoundCounter(setup, exchange, history=[], had_partners=False),
        ), local

    return make


@pytest.mark.parametrize(
    ("liars", "rounds", "joined_at"),
    [
        (0, (50, 51, 2990), 2990),
        (1, (50, 51, 2990), 51),
        (1, (50, 51, 49), 50),
        (2, (50, 2990, 2991, 51, 52), 52),
        (1, (50, 10**6, 49), 50),
        (2, (7, 9, 10**6, 10**6, 8), 9),
    ],
)
async def test_the_highest_rounds_that_may_be_false_are_ignored(
    made, clock, liars, rounds, joined_at
):
    bootstrapper, local = made(liars, {p: state(n) for p, n in zip(PEERS, rounds, strict=False)})
    assert await bootstrapper.start(MINE) == joined_at
    assert local.bootstraps[0].round == joined_at
    assert local.progress.position.round == joined_at
    kind, told = local.reported[-1]
    assert (kind, told["round"]) == ("train.bootstrapped", joined_at)


async def test_donors_are_weighted_by_their_records_and_their_rounds(made, clock):
    offers = {A: offer(9, samples=100), B: offer(9, samples=300), C: offer(4, samples=100)}
    bootstrapper, local = made(0, dict.fromkeys(offers, state(9)), offers)
    await bootstrapper.start(MINE)
    weights = dict(zip(bootstrapper.taken_from, local.bootstraps[0].weights, strict=True))
    assert weights == {A: 100 * 10, B: 300 * 10, C: 100 * 5}


@pytest.mark.parametrize("trained", [0, 3])
async def test_only_an_untrained_peer_waits_for_a_neighbour_that_loads(made, clock, trained):
    loading = msgspec.structs.replace(state(0, layout="", name="starting"), trained=9)
    bootstrapper, _ = made(0, {A: loading})
    with trio.move_on_after(LOADING_S - 1) as waiting:
        await bootstrapper.wait_for_neighbours(msgspec.structs.replace(MINE, trained=trained))
    assert waiting.cancelled_caught == (trained == 0)


async def test_a_false_round_in_an_offer_is_ignored_too(made, clock):
    """One neighbour reports a plausible round, but offers its model with another one."""
    states = {peer: state(50) for peer in (A, B, C)}
    bootstrapper, local = made(1, states, {A: offer(50), B: offer(51), C: offer(ROUNDS)})
    assert await bootstrapper.start(MINE) == 51
    assert local.bootstraps[0].round == 51


async def test_the_peer_joins_its_neighbours_current_round_and_ignores_a_false_one(made, clock):
    states = {A: state(60), B: state(61), C: state(10**6)}
    bootstrapper, local = made(1, states, {A: offer(50), B: offer(51), C: offer(52)})
    assert await bootstrapper.start(MINE) == 61
    assert local.bootstraps[0].round == 51


@pytest.mark.parametrize(("liars", "donors"), [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (2, 4)])
async def test_twice_as_many_donors_as_byzantine_ones_are_not_enough(made, clock, liars, donors):
    bootstrapper, local = made(liars, {peer: state(9) for peer in PEERS[:donors]})
    started = []

    async def start():
        started.append(await bootstrapper.start(MINE))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(start)
        await trio.sleep(TOO_FEW_DONORS_S - 5)
        assert (started, local.asked, local.bootstraps) == ([], [], [])
        assert local.stage.activity.state == "bootstrapping"
        reason = local.stage.activity.reason
        assert reason == f"{donors} neighbours have a model, and {liars} may lie: waiting for more"
        for peer in PEERS[: 2 * liars + 1]:
            local.view.on_state(peer, state(9))
            local.offers[peer] = offer(9)
        local.touch()
    assert started == [9]
    assert len(local.bootstraps[0].weights) == 2 * liars + 1


@pytest.mark.parametrize(("liars", "donors"), [(1, 1), (1, 2), (2, 4)])
async def test_a_peer_without_enough_donors_starts_with_its_own_model(made, clock, liars, donors):
    bootstrapper, local = made(liars, {peer: state(9) for peer in PEERS[:donors]})
    began = trio.current_time()
    with trio.fail_after(600):
        assert await bootstrapper.start(MINE) is None
    assert TOO_FEW_DONORS_S <= trio.current_time() - began <= TOO_FEW_DONORS_S + 5
    assert (local.asked, local.bootstraps) == ([], [])


async def test_twice_as_many_models_as_byzantine_ones_are_not_enough(made, clock):
    three = (A, B, C)
    bootstrapper, local = made(1, {p: state(9) for p in three}, {A: offer(9), B: offer(9)})
    wrong = [
        (offer(9, layout="another"), "layout"),
        (offer(9, size_bytes=4), "size"),
        (offer(ROUNDS + 1), "wrong round"),
    ]
    assert await bootstrapper.start_from(three) is None
    for number, (offered, _) in enumerate(wrong, 1):
        local.offers[C] = offered
        assert await bootstrapper.start_from(three) is None
        assert local.refused == [(C, cause) for _, cause in wrong[:number]]
    assert local.bootstraps == []
    local.offers[C] = offer(9)
    assert await bootstrapper.start_from(three) == 9


async def test_a_peer_that_receives_too_few_models_starts_with_its_own(made, clock):
    bootstrapper, local = made(1, {p: state(9) for p in (A, B, C)}, {A: offer(9), B: offer(9)})
    began = trio.current_time()
    with trio.fail_after(600):
        assert await bootstrapper.start(MINE) is None
    assert TOO_FEW_DONORS_S <= trio.current_time() - began <= TOO_FEW_DONORS_S + 5
    assert local.asked.count(C) > 1
    assert local.bootstraps == []


async def fetched(local, donors, **options):
    """The donors whose models arrived, and the time that it took."""
    began = trio.current_time()
    models = await ModelDownloads(
        local.overlay,
        donors,
        run=RUN,
        layout=LAYOUT,
        size_bytes=4 * DIMENSION,
        rounds=100,
        refuse=local.trust.refuse,
        **options,
    ).run()
    return sorted(models), trio.current_time() - began


@pytest.mark.parametrize(("number", "fits"), [(0, True), (100, True), (101, False)])
async def test_a_model_of_a_round_beyond_the_last_one_is_refused(made, clock, number, fits):
    _, local = made(0, {A: state(9), B: state(9)}, {A: offer(9), B: offer(number)})
    models, _ = await fetched(local, (A, B))
    assert models == ([A, B] if fits else [A])
    assert local.refused == ([] if fits else [(B, "wrong round")])


@pytest.mark.parametrize(
    ("liars", "delays", "models", "after"),
    [
        (1, (1, 2, 3, 4 * STRAGGLER_S), (A, B, C), 3 + STRAGGLER_S),
        (1, (1, 2, 3, 3 + STRAGGLER_S / 2), (A, B, C, D), 3 + STRAGGLER_S / 2),
        (1, (50, 55, 60, 80), (A, B, C), 60 + STRAGGLER_S),  # two are more than may lie
        (2, (1, 2, 60, 80), (A, B), 2 + STRAGGLER_S),
        (0, (50, 55, 60, 80), (A, B, C, D), 80),
        (0, (1000, 1100, 1200, 1300), (A, B, C, D), 1300),  # a large model on slow lines
    ],
)
async def test_as_many_donors_as_may_be_byzantine_are_not_waited_for_long(
    made, clock, liars, delays, models, after
):
    four = (A, B, C, D)
    _, local = made(liars, {peer: state(9) for peer in four})
    local.delays = dict(zip(four, delays, strict=True))
    assert await fetched(local, four, max_byzantine=liars) == (list(models), pytest.approx(after))


async def test_on_slow_connections_the_last_necessary_model_is_waited_for(made, clock):
    """With one Byzantine neighbour, three models are necessary; these take half a minute."""
    three = (A, B, C)
    bootstrapper, local = made(1, {peer: state(9) for peer in three})
    local.delays = dict(zip(three, (30, 31, 40), strict=True))
    assert await bootstrapper.start(MINE) == 9


async def test_after_a_donors_failure_a_byzantine_one_cannot_delay_the_start(made, clock):
    four = (A, B, C, D)
    _, local = made(1, {peer: state(9) for peer in four}, {p: offer(9) for p in (A, B, D)})
    local.delays = dict(zip(four, (1, 2, 3, 900), strict=True))
    assert await fetched(local, four, max_byzantine=1) == ([A, B], pytest.approx(3 + STRAGGLER_S))


async def test_a_donor_much_slower_than_most_is_skipped(made, clock):
    four = (A, B, C, D)
    _, local = made(0, {peer: state(9) for peer in four})
    local.delays = dict(zip(four, (50, 55, 60, 900), strict=True))
    models, took_s = await fetched(local, four)
    assert (models, took_s < 62) == ([A, B, C], True)


async def test_a_silent_donor_is_skipped(made, clock):
    _, local = made(0, {peer: state(9) for peer in (A, B)})
    local.delays, local.silent = {A: 10, B: 900}, (B,)
    models, took_s = await fetched(local, (A, B))
    assert (models, took_s <= SILENT_DONOR_S) == ([A], True)


async def test_without_donors_a_peer_starts_with_its_own_model(made, clock):
    bootstrapper, local = made(1, {peer: state(0) for peer in PEERS})
    assert await bootstrapper.start(MINE) is None
    assert local.stage.activity is None


@pytest.mark.parametrize(
    ("liars", "rounds", "donors"),
    [
        (0, (9, 12), (B,)),
        (1, (9, 12), ()),
        (1, (9, 10**6), ()),
        (1, (12, 10**6), (A, B)),
        (2, (12, 12, 11), ()),  # 11 is not too far ahead of 10, with a lead of 1
        (2, (12, 12, 13), (A, B, C)),
    ],
)
def test_a_lead_counts_only_if_more_neighbours_than_may_be_byzantine_report_it(
    made, liars, rounds, donors
):
    bootstrapper, _ = made(liars, {p: state(n) for p, n in zip(PEERS, rounds, strict=False)})
    mine = TrainState(RUN, "training", 10, LAYOUT, "mine", 10)
    assert bootstrapper.peers_to_follow(mine, lead=1) == donors


@pytest.mark.parametrize(("blocked", "spoken"), [((), False), ((B,), True), ((A,), False)])
async def test_blocked_neighbours_are_not_waited_for(made, clock, blocked, spoken):
    """B is blocked, so its report is hidden; A has reported its state; C is not a wanted link."""
    bootstrapper, local = made(1, {A: state(0), B: state(0)})
    local.view = View(blocked.__contains__)
    local.view.on_state(A, state(0))
    if blocked:
        local.view.on_state(B, state(0))
    if blocked == (A,):
        local.overlay.graph.wanted.add(C)
    assert all_states_known(local.overlay, local.view, RUN) is spoken
    began = trio.current_time()
    await bootstrapper.wait_for_neighbours(MINE)
    assert trio.current_time() - began == (0 if spoken else pytest.approx(STATES_S))


async def test_a_joining_peer_with_a_layout_of_its_own_gets_an_error(made, clock):
    states = {A: state(0, "another"), B: state(0, "another")}
    bootstrapper, _ = made(1, states)
    with pytest.raises(LearnerFailed, match="is not the network's"):
        await bootstrapper.wait_for_neighbours(MINE)


async def test_a_joining_peer_that_shares_its_layout_with_one_neighbour_continues(made, clock):
    bootstrapper, _ = made(1, {A: state(0, "another"), B: state(0)})
    await bootstrapper.wait_for_neighbours(MINE)


async def test_other_layouts_of_as_many_as_may_be_byzantine_are_ignored(made, clock):
    bootstrapper, _ = made(1, {A: state(0, "another")})
    await bootstrapper.wait_for_neighbours(MINE)


async def test_one_false_round_among_new_peers_does_not_prevent_their_start(made, clock):
    fresh = {peer: state(0, name="waiting") for peer in (B, C, D, E)}
    bootstrapper, _ = made(1, {A: state(3), **fresh})
    began = trio.current_time()
    with trio.fail_after(600):
        assert await bootstrapper.start(MINE) is None
    assert TOO_FEW_DONORS_S <= trio.current_time() - began <= TOO_FEW_DONORS_S + 5
