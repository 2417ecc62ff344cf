"""A relay and a founder without a port: whole overlays with TLS, on streams in memory."""

import random
from contextlib import AsyncExitStack

import msgspec
import pytest
import trio

from overlay.addresses import NOWHERE
from overlay.enrolment import dialling
from overlay.enrolment.messages import (
    MAX_PREVIEW_BYTES,
    Apply,
    Ask,
    Denied,
    IssuerAway,
    Unreachable,
)
from overlay.enrolment.preview import TRANSFER_S, Preview, ask_for_job, pass_question_on
from overlay.enrolment.protocol import enrol, pass_on, renew
from overlay.enrolment.tickets import Ticket
from overlay.identity.certificates import read_chain, request
from overlay.identity.keys import key_id, new_key
from overlay.links import forwarding
from overlay.links.adoption import Adopt, Candidate, RelayCode, adopt, read_code, write_code
from overlay.links.manager import LiveLinks
from overlay.membership.signatures import MemberSigner
from overlay.runtime import open_overlay
from overlay.timing import Profile
from overlay.transfer.data_link import FetchFailed
from overlay.transport.tls import Tls, anonymous_context
from overlay.transport.websocket import ConnectionLost, HandshakeFailed, open_unwrapping_nursery
from overlay.wire.entries import MemberEntry
from tests.overlay.authorities import Authority
from tests.overlay.enrolment.test_protocol import SECRET, RecordingRegistrar, Streams

ADDRESS = "wss://relay:1"


class ListeningStreams(Streams):
    async def listen(self, address, handler, task_status, scheme):
        self.serving[address] = handler
        task_status.started(address)


class Host:
    """Records what the program above an overlay is told."""

    def __init__(self, overlay, registrar):
        self.overlay = overlay
        self.registrar = registrar
        self.listener = self
        self.heard = []

    def report(self, kind, data):
        self.heard.append(kind)

    def note(self, peer, body):
        self.heard.append(body)

    def linked(self, peer):
        self.heard.append(peer)

    async def provide(self, peer, want):
        self.heard.append(want)
        raise FetchFailed("nothing")


class World:
    def __init__(self, authority, streams, stack):
        self.authority = authority
        self.streams = streams
        self.ticket = Ticket(authority.network, (ADDRESS,), SECRET, 2**33)
        self._stack = stack

    async def start(self, member, listen):
        registrar = RecordingRegistrar(self.authority, member)
        opened = open_overlay(
            MemberEntry(member.peer_id, "", (), 1, read_chain(member.chain).is_relay, -1),
            lambda overlay: Host(overlay, registrar),
            network_id=self.authority.network,
            listen=listen,
            advertise=(),
            network=Tls(self.streams, member.contexts),
            profile=Profile(heartbeat_s=10.0),
            rng=random.Random(0),
            signer=MemberSigner(member.key, member.chain, self.authority.certificate),
        )
        return await self._stack.enter_async_context(opened)


@pytest.fixture
def in_world(tmp_path, run):
    """in_world(scenario): runs it when the founder has a link to the reachable member."""

    async def main(scenario, is_relay):
        authority = Authority(tmp_path)
        async with open_unwrapping_nursery() as nursery, AsyncExitStack() as stack:
            world = World(authority, ListeningStreams(nursery), stack)
            world.relay = await world.start(authority.member(is_relay=is_relay), ADDRESS)
            world.founder = await world.start(authority.member("founder"), NOWHERE)
            await world.founder.overlay.join(ADDRESS)
            await trio.sleep(1)
            await scenario(world)
            nursery.cancel_scope.cancel()

    return lambda scenario, is_relay=True: run(lambda: main(scenario, is_relay))


def test_the_program_above_the_overlay_never_meets_a_relay(in_world):
    async def scenario(world):
        founder = world.founder.overlay
        relay = world.relay.overlay
        founder.send_note(relay.my_id, b"a job")
        relay.send_note(founder.my_id, b"a request")
        with pytest.raises(FetchFailed):
            await relay.fetch(founder.my_id, "run", "model", 1, check=lambda offer: None)
        await trio.sleep(30)  # until the founder knows that it cannot be dialled
        assert list(founder.all_links) == [relay.my_id]
        assert not founder.links
        assert world.founder.heard == ["relay.changed", "relay.chosen"]
        assert b"a job" not in world.relay.heard

    in_world(scenario)


def test_a_relay_that_dials_a_data_link_gets_none(in_world, monkeypatch):
    async def scenario(world):
        site = await world.start(world.authority.member(), "wss://site:1")
        monkeypatch.setattr(LiveLinks, "_needs_data_link", lambda *_: True)
        await world.relay.overlay.join("wss://site:1")
        await trio.sleep(2)
        assert site.overlay.all_links[world.relay.overlay.my_id].data is None

    in_world(scenario)


@pytest.mark.parametrize("is_relay", [True, False])
def test_a_ticket_works_through_a_member_that_never_sees_it(in_world, is_relay):
    async def scenario(world):
        world.founder.registrar.preview = Preview(bytes(MAX_PREVIEW_BYTES if is_relay else 1))
        assert await ask_for_job(world.streams, world.ticket) == world.founder.registrar.preview
        key = new_key()
        enrolled = await enrol(world.streams, world.ticket, key)
        assert read_chain(enrolled.chain).peer_id == key_id(key)
        assert world.relay.registrar.requests == []

    in_world(scenario, is_relay=is_relay)


def test_a_relay_renews_its_certificate_at_a_founder_that_it_cannot_dial(in_world):
    async def scenario(world):
        overlay = world.relay.overlay
        me = world.relay.registrar.member
        (way,) = overlay.ways_to(world.founder.overlay.my_id)
        authority = world.authority.certificate
        await renew(overlay.network, way, chain=me.chain, key=me.key, authority=authority)
        assert world.founder.registrar.requests == [(me.chain, me.peer_id, None)]

    in_world(scenario)


def test_without_an_issuer_a_caller_reaches_no_other_member(in_world):
    async def scenario(world):
        await world.founder.overlay.leave()
        site = await world.start(world.authority.member(), NOWHERE)
        await site.overlay.join(ADDRESS)
        with pytest.raises(IssuerAway):
            await enrol(world.streams, world.ticket, new_key())
        assert site.registrar.requests == []

    in_world(scenario)


def test_a_relay_that_answers_in_the_place_of_an_issuer_gets_no_secret(in_world, monkeypatch):
    monkeypatch.setattr(LiveLinks, "ways_to_issuers", lambda _: [ADDRESS])

    async def scenario(world):
        with pytest.raises(Unreachable, match="with an issuer"):
            await enrol(world.streams, world.ticket, new_key())
        assert world.relay.registrar.requests == []

    in_world(scenario)


def test_an_issuer_that_asks_another_gives_a_relay_no_secret(in_world):
    async def scenario(world):
        network = world.founder.overlay.network
        application = Apply(SECRET, request(new_key()))
        with pytest.raises(Unreachable, match="is no issuer"):
            await pass_on(network, ADDRESS, application, authority=world.authority.certificate)
        with pytest.raises(Unreachable, match="is no issuer"):
            await pass_question_on(network, ADDRESS, Ask(SECRET, ""), trio.lowlevel.checkpoint)
        assert world.relay.registrar.requests == []

    in_world(scenario)


def test_an_issuer_forwards_no_caller(in_world):
    async def scenario(world):
        context = anonymous_context(world.authority.certificate)
        founder = await dialling._reach_issuer(world.streams, ADDRESS, context)
        with pytest.raises(ConnectionLost):
            await dialling._ask_to_forward(founder, ADDRESS)

    in_world(scenario)


def test_a_relay_that_hangs_up_gets_no_secret(in_world):
    async def scenario(world):
        world.streams.serving[ADDRESS] = world.relay.registrar.serve
        with pytest.raises(Unreachable):
            await enrol(world.streams, world.ticket, new_key())
        assert world.relay.registrar.requests == []

    in_world(scenario)


@pytest.mark.parametrize("limit", ["MAX_CALLERS", "MAX_CALLERS_PER_ADDRESS"])
def test_callers_are_limited_in_number_and_idle_ones_lose_their_place(in_world, monkeypatch, limit):
    monkeypatch.setattr(forwarding, limit, 1)

    async def scenario(world):
        context = anonymous_context(world.authority.certificate)
        await dialling._reach_issuer(world.streams, ADDRESS, context)
        with pytest.raises(HandshakeFailed, match="too many"):
            await dialling._reach_issuer(world.streams, ADDRESS, context)
        await trio.sleep(TRANSFER_S)
        assert await enrol(world.streams, world.ticket, new_key())

    in_world(scenario)


@pytest.mark.parametrize(
    ("limit", "value"),
    [
        ("MAX_REQUEST_BYTES", 100),
        ("MAX_ANSWER_BYTES", 10_000),
        ("TRANSFER_S", 1.0),
        ("ALL_CALLS", forwarding.Allowance(0, 0)),
        ("CALLS_PER_ADDRESS", forwarding.Allowance(0, 0)),
    ],
)
def test_a_call_ends_at_each_limit(in_world, monkeypatch, limit, value):
    monkeypatch.setattr(forwarding, limit, value)

    async def scenario(world):
        world.founder.registrar.preview = Preview(bytes(20_000))
        world.founder.registrar.delay_s = 2.0
        with pytest.raises(Unreachable):
            await ask_for_job(world.streams, world.ticket)

    in_world(scenario)


def test_a_code_needs_its_key_its_secret_and_a_relays_certificate_and_works_once(in_world):
    async def scenario(world):
        authority = world.authority
        fresh = authority.member()
        kept = []
        candidate = Candidate(fresh.peer_id, SECRET, fresh.contexts.server, kept.append)
        world.streams.serving["wss://new:1"] = candidate.accept
        code = read_code(write_code(RelayCode(fresh.peer_id, ("wss://new:1",), SECRET)))

        async def add(code, *, is_relay=True):
            chain = authority.certify(fresh.key.public_key(), is_relay=is_relay)
            offer = Adopt(code.secret, authority.certificate, chain, "lan")
            await adopt(world.streams, code, lambda key: offer)

        with pytest.raises(Unreachable, match="another key"):
            await add(msgspec.structs.replace(code, relay=key_id(new_key())))
        with pytest.raises(Denied, match="another code"):
            await add(msgspec.structs.replace(code, secret=bytes(16)))
        with pytest.raises(Denied, match="not for this relay"):
            await add(code, is_relay=False)
        await add(code)
        with pytest.raises(Denied, match="used already"):
            await add(code)
        assert len(kept) == 1

    in_world(scenario)
