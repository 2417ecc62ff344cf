"""How long a lockstep round waits, and for which partners; virtual time."""

import contextlib
from types import SimpleNamespace

import pytest
import trio

from daemon.events import EventLog
from daemon.job.exchange.edges import ANSWER, ASK
from daemon.job.exchange.gossip.gathering import LATE_ROUNDS
from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.exchange.gossip.slow_connections import RETRY_ROUNDS
from daemon.job.exchange.interface import Averaged, Setup, Trained
from daemon.job.exchange.outbox import Outgoing
from daemon.job.life import State, Status
from daemon.job.state.local_peer import LocalPeer, ReservedSteps
from daemon.job.state.messages import MIX, NOTES, SLOW, Announce, Passed, Receipt, TrainState
from daemon.job.state.waiting import FIRST_GAP_S, MIN_WAIT_S, STALL_GAPS, STALL_S
from daemon.storage.sent import SentLog
from learner.job.settings import Job, Robust
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import PROTOCOL_VERSION, Offer, Want

pytestmark = pytest.mark.quick

RUN, LAYOUT, VALUES = "1-job", "layout", 2
ME, *PEERS = [letter * 52 for letter in "mabcd"]
LONG_S = 10.0
PIECES = 100


class Local(LocalPeer):
    """A peer with four neighbours, who announce each round at its beginning and deliver after
    `delays` seconds."""

    def __init__(self):
        all_peers = [ME, *PEERS]
        graph = SimpleNamespace(
            me=ME,
            topology=SimpleNamespace(period=1, links=lambda me: set(PEERS)),
            mixing=lambda peer, step: {p: 1 / 5 for p in all_peers if p != peer},
        )
        overlay = SimpleNamespace(
            my_id=ME,
            links=dict.fromkeys(PEERS),
            graph=graph,
            members=SimpleNamespace(live=list),
            version_of=lambda peer: PROTOCOL_VERSION,
            send_note=lambda peer, note: self.told.append((peer[0], NOTES.decode(note))),
            fetch=self.fetch,
        )
        super().__init__(overlay, None, EventLog(), SentLog(None, None), ReservedSteps())
        self.gate.begin_run(RUN, RoundExchange.allowed_messages)
        self.delays, self.still, self.told = {}, {}, []
        self.trust.refuse = lambda *told: pytest.fail(f"refused: {told}")
        self.progress.run, self.progress.is_ready = RUN, True
        self.progress.status = Status(State.TRAINING)
        self.progress.model.layout = LAYOUT

    async def fetch(self, peer, scope, stream, version, *, check, progress, ahead=False):
        """Send chunk by chunk; stop after the number of chunks in `still`."""
        if stream in (ASK, ANSWER):
            raise FetchFailed("not here")
        while ahead and not self.view.announced(peer, version):
            await self.changed()
        for piece in range(PIECES):
            if piece == self.still.get(peer[0]):
                await trio.sleep_forever()
            await trio.sleep(self.delays.get(peer, 0) / PIECES)
            progress(piece + 1, PIECES)
        offer = Offer(1, version, LAYOUT, 4 * VALUES, 100, bytes(16))
        check(offer)
        return offer, bytearray(4 * VALUES)


async def gathered_in(exchange, number):
    """What the exchange gives the learner to mix in round `number`."""
    trained = Trained(number, Outgoing(bytearray(4 * VALUES)), 0.0, is_cut_off=False)
    async with exchange.gathering(trained) as gathered:
        mixed = SimpleNamespace(round=number, rejected=())
        exchange.on_mixed(trained, Averaged(gathered, mixed, None))
    return gathered


class Rounds:
    """Runs the rounds of one exchange."""

    def __init__(self, local, exchange):
        self.local, self.exchange, self.number = local, exchange, 0

    async def play(self, **delays):
        """A round's waiting time, and the mixed peers; `delays` by a peer's first letter."""
        self.local.delays = {letter * 52: delay for letter, delay in delays.items()}
        self.number += 1
        for peer in PEERS:
            at = TrainState(RUN, "training", self.number - 1, LAYOUT, "a model", 100)
            self.local.view.on_state(peer, at)
            self.local.view.on_announce(peer, Announce(RUN, self.number, MIX, 4))
        self.local.touch()
        await self.exchange.before_training(self.number)
        self.local.progress.position.round = self.number - 1
        gathered = await gathered_in(self.exchange, self.number)
        assert gathered.partners == tuple(PEERS)
        return gathered.waited_s, "".join(sorted(peer[0] for peer in gathered.received))


@pytest.fixture
def opened(clock):
    """`async with opened(liars) as rounds`"""

    @contextlib.asynccontextmanager
    async def opened(liars):
        ready = SimpleNamespace(
            layout=LAYOUT,
            message_bytes=4 * VALUES,
            samples=100,
            keeps_sum=False,
            fragment_values=VALUES,
            buffer_values=0,
            resumed_span=1,
            round=0,
        )
        job, local = Job(robust=Robust(liars=liars)), Local()
        async with trio.open_nursery() as nursery:
            yield Rounds(
                local,
                RoundExchange(Setup(local, None, nursery, RUN, job, ready, take_model=None)),
            )
            nursery.cancel_scope.cancel()

    return opened


async def test_a_message_is_freed_early_only_if_all_its_receivers_are_past_it(opened):
    first = Want(1, RUN, "round", 1)
    async with opened(0) as rounds:
        exchange = rounds.exchange
        await rounds.play()
        for peer in PEERS[1:]:
            rounds.local.view.on_announce(peer, Announce(RUN, 2, MIX, 4))
        exchange._outbox.put(2, Outgoing(bytearray(4 * VALUES)))
        await exchange.before_training(3)
        assert (await exchange.provide(PEERS[0], first)).version == 1

        rounds.local.view.on_announce(PEERS[0], Announce(RUN, 2, MIX, 4))
        await exchange.before_training(3)
        with pytest.raises(FetchFailed, match="round 1 is not served"):
            await exchange.provide(PEERS[0], first)


async def test_as_many_partners_as_may_be_byzantine_do_not_extend_a_round(opened):
    async with opened(1) as rounds:
        for _ in range(LATE_ROUNDS):
            waited_s, mixed = await rounds.play(d=LONG_S)
            assert (mixed, waited_s <= MIN_WAIT_S) == ("abc", True)
        # After several late rounds it is not waited for until it is in time again.
        assert await rounds.play(d=LONG_S) == (pytest.approx(0), "abc")


async def test_a_partner_that_never_sends_is_waited_for_in_a_few_rounds_only(opened):
    """Without any data, its connection is not found slow."""
    async with opened(1) as rounds:
        rounds.local.still = {"d": 0}
        waits_s = [(await rounds.play())[0] for _ in range(LATE_ROUNDS + 2)]
        assert waits_s == [MIN_WAIT_S] * LATE_ROUNDS + [0, 0]


async def test_one_more_late_partner_extends_a_round(opened):
    async with opened(1) as rounds:
        for _ in range(3):
            waited_s, mixed = await rounds.play(b=LONG_S, c=LONG_S, d=LONG_S + 1)
            assert (waited_s, mixed) == (pytest.approx(LONG_S + 1), "abcd")


@pytest.mark.parametrize("lasts_s", [LONG_S, 45.0, 900.0])
async def test_equally_slow_connections_are_waited_for(opened, lasts_s):
    async with opened(0) as rounds:
        for _ in range(3):
            waited_s, mixed = await rounds.play(a=lasts_s, b=lasts_s, c=lasts_s, d=1.2 * lasts_s)
            assert (waited_s, mixed) == (pytest.approx(1.2 * lasts_s), "abcd")


async def test_a_much_slower_connection_does_not_extend_the_round_and_both_sides_know(opened):
    async with opened(0) as rounds:
        waited_s, mixed = await rounds.play(a=10, b=10, c=10, d=100)
        assert (mixed, waited_s) == ("abc", pytest.approx(10, abs=1.1))
        assert ("d", Passed(RUN, 1, slow=True)) in rounds.local.told
        rounds.local.told.clear()
        # From now on it is told at once, and its message is not fetched.
        assert await rounds.play(a=10, b=10, c=10, d=100) == (pytest.approx(10, abs=0.2), "abc")
        pairs = {peer: n.pair for peer, n in rounds.local.told if isinstance(n, Announce)}
        assert pairs == {"a": MIX, "b": MIX, "c": MIX, "d": SLOW}


async def test_a_slow_connection_is_tried_again_later(opened):
    async with opened(0) as rounds:
        await rounds.play(a=10, b=10, c=10, d=100)
        mixed = [(await rounds.play(a=10, b=10, c=10, d=10))[1] for _ in range(RETRY_ROUNDS)]
        assert mixed == ["abc"] * (RETRY_ROUNDS - 1) + ["abcd"]


async def test_a_slow_connection_stays_slow_if_its_try_stalls(opened):
    """On a full line, the request itself waits behind other data."""
    async with opened(0) as rounds:
        for _ in range(RETRY_ROUNDS):
            await rounds.play(a=10, b=10, c=10, d=100)
        rounds.local.still = {"d": 0}
        await rounds.play(a=10, b=10, c=10)
        assert ("d", Passed(RUN, RETRY_ROUNDS + 1, slow=True)) in rounds.local.told


async def test_a_connection_whose_transfers_begin_late_is_not_given_up_for_good(opened):
    async with opened(0) as rounds:
        rounds.local.still = dict.fromkeys("abcd", 0)
        await rounds.play()
        rounds.local.still = {}
        late = dict.fromkeys("abcd", (STALL_S + 1) * PIECES)
        mixed = [(await rounds.play(**late))[1] for _ in range(LATE_ROUNDS + RETRY_ROUNDS)]
        assert ("d", Passed(RUN, LATE_ROUNDS, slow=True)) in rounds.local.told
        assert mixed[-2:] == ["abcd"] * 2


async def test_taking_up_a_later_round_is_no_reason_to_try_slow_connections_again(opened):
    async with opened(0) as rounds:
        await rounds.play(a=10, b=10, c=10, d=100)
        rounds.number += 50
        rounds.exchange.on_rounds_skipped(50)
        assert (await rounds.play(a=10, b=10, c=10, d=10))[1] == "abc"


async def test_a_stalled_transfer_is_not_waited_for(opened):
    async with opened(0) as rounds:
        rounds.local.still = {"b": 50}
        waited_s, mixed = await rounds.play(a=10, b=10, c=10, d=10)
        assert (mixed, waited_s < 10 + STALL_S) == ("acd", True)
        assert ("b", Passed(RUN, 1, slow=False)) in rounds.local.told


async def test_a_stalled_transfer_from_a_single_partner_is_not_waited_for(opened):
    async with opened(0) as rounds:
        rounds.local.still = dict.fromkeys("abcd", 0)
        for limit_s in (
            STALL_GAPS * FIRST_GAP_S,
            STALL_S,
        ):  # for the first transfer, and for later ones
            assert await rounds.play() == (pytest.approx(limit_s), "")


async def test_a_partner_that_continued_without_this_peer_is_not_mixed_here_either(opened):
    async with opened(0) as rounds, trio.open_nursery() as nursery:

        async def pass_by():
            await trio.sleep(5)
            note = Passed(RUN, 1, slow=True)
            rounds.local.view.on_passed(PEERS[0], note)
            rounds.exchange.on_note(PEERS[0], note)
            rounds.local.touch()

        nursery.start_soon(pass_by)
        assert await rounds.play(a=1, b=10, c=10, d=10) == (pytest.approx(10), "bcd")


@pytest.mark.parametrize("before", ["another message", "no message yet"])
async def test_a_peer_that_restarts_in_a_round_is_mixed_with_its_new_message(opened, before):
    async with opened(0) as rounds:
        local, exchange, peer = rounds.local, rounds.exchange, PEERS[0]
        has_restarted = False

        async def fetch(other, scope, stream, version, *, check, progress, ahead):
            if not has_restarted and before == "no message yet":
                raise FetchFailed("this peer is starting")
            progress(1, 1)
            return Offer(1, version, LAYOUT, 4 * VALUES, 100, bytes(16)), bytearray([has_restarted])

        def announce(neighbours):
            for neighbour in neighbours:
                note = Announce(RUN, 1, MIX, 4)
                local.view.on_announce(neighbour, note)
                exchange.on_note(neighbour, note)

        local.overlay.fetch = fetch
        for neighbour in PEERS:
            local.view.on_state(neighbour, TrainState(RUN, "training", 0, LAYOUT, "m", 100))
        await exchange.before_training(1)
        announce([peer])
        await trio.sleep(1)
        local.view.on_lost(peer)
        local.view.on_linked(peer)
        for state in ("starting", "training"):
            if local.view.on_state(peer, TrainState(RUN, state, 0, LAYOUT, "m", 100)):
                exchange.on_restarted(peer)
        has_restarted = True
        announce(PEERS)
        await trio.sleep(1)
        gathered = await gathered_in(exchange, 1)
        assert gathered.received[peer].vectors == bytearray([True])


async def test_a_slow_neighbour_that_left_may_return_over_a_faster_connection(opened):
    async with opened(0) as rounds:
        await rounds.play(a=10, b=10, c=10, d=100)
        rounds.exchange.on_lost("d" * 52)
        rounds.local.view.forget("d" * 52)
        assert (await rounds.play(a=10, b=10, c=10, d=10))[1] == "abcd"


async def test_a_message_is_freed_when_its_last_receiver_confirms_it(opened):
    first = Want(1, RUN, "round", 1)
    async with opened(0) as rounds:
        await rounds.play()
        for peer in [*PEERS[1:], PEERS[1], "stranger"]:
            rounds.exchange.on_note(peer, Receipt(RUN, 1))
        rounds.exchange.on_note(PEERS[0], Receipt(RUN, 2))
        assert (await rounds.exchange.provide(PEERS[0], first)).version == 1
        rounds.exchange.on_note(PEERS[0], Receipt(RUN, 1))
        with pytest.raises(FetchFailed, match="not served"):
            await rounds.exchange.provide(PEERS[0], first)


async def test_an_unconfirmed_message_is_freed_while_later_ones_are_confirmed(opened):
    async with opened(0) as rounds:
        await rounds.play()
        for number in range(2, rounds.exchange.lead + 4):
            await rounds.play()
            for peer in PEERS:
                rounds.exchange.on_note(peer, Receipt(RUN, number))
        assert not rounds.exchange._outbox._messages


async def test_a_confirmed_message_stays_for_a_neighbour_on_a_slow_connection(opened):
    async with opened(0) as rounds:
        await rounds.play(d=1000)
        assert ("d", Passed(RUN, 1, slow=True)) in rounds.local.told
        await rounds.play(d=1000)
        for peer in PEERS[:3]:
            rounds.exchange.on_note(peer, Receipt(RUN, 2))
        assert rounds.exchange._newest(PEERS[3]).version == 2


async def test_only_large_messages_are_confirmed(opened, monkeypatch):
    async with opened(0) as rounds:
        await rounds.play()
        monkeypatch.setattr("daemon.job.exchange.gossip.rounds.RECEIPT_BYTES", 4 * VALUES)
        await rounds.play()
        receipts = [told for told in rounds.local.told if isinstance(told[1], Receipt)]
        assert receipts == [(peer, Receipt(RUN, 2)) for peer in "abcd"]
