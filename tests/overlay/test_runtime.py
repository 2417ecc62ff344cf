"""Complete peers on a network in memory: joining, transfers, and misbehaving peers."""

import errno
import gc
import itertools
import random
from contextlib import asynccontextmanager, suppress

import msgpack
import pytest
import trio
import trio.testing

from overlay.identity.ids import is_id
from overlay.links import rate_limits
from overlay.links.admission import AdmissionSettings
from overlay.links.link import OUTBOX_BYTES, OUTBOX_MESSAGES
from overlay.links.rate_limits import DEFAULT_ALLOWANCES, Allowance
from overlay.machine.events import Join
from overlay.runtime import JoinFailed, open_overlay
from overlay.timing import PROFILES
from overlay.transfer.data_link import DataLink, FetchFailed
from overlay.transport.data_socket import DataSocket
from overlay.transport.websocket import (
    HANDSHAKE_S,
    ConnectionLost,
    HandshakeFailed,
    Tcp,
    WatchedStream,
    WebSocket,
    open_client,
)
from overlay.wire import messages as wire
from overlay.wire.entries import State
from tests.overlay.memory_network import RunningPeer

SIZES = [0, 1, 300_000]


def fits(offer):
    """Accept any offer."""


@pytest.fixture
def run_cluster(run, member, memory):
    """run_cluster(scenario): runs `async def scenario(cluster)` with an empty cluster and a clock
    that jumps to the next deadline."""

    def play(scenario, *, jump=True, limit_s=300.0):
        async def main():
            async with memory.open_cluster(member) as cluster:
                await scenario(cluster)

        run(main, jump=jump, limit_s=limit_s)

    return play


@asynccontextmanager
async def connect(cluster, target, path=wire.CONTROL_PATH):
    """A websocket to a peer, on which the test sends its own messages."""
    stream = await cluster.streams.connect("test:1", target.overlay.address)
    async with open_client(
        stream, host="x", path=path, max_message_bytes=wire.MAX_DATA_BYTES
    ) as socket:
        yield socket


def hello(cluster, record, **changes):
    fields = {
        "version": wire.PROTOCOL_VERSION, "network": cluster.network_id, "record": record,
        "instance": bytes(16), "link_id": b"L" * 16, "digest": 0, "candidacy": None,
    }  # fmt: skip
    return wire.Hello(**{**fields, **changes})


async def send(socket, message):
    await socket.send(wire.CONTROL.encode(message))


async def receive(socket):
    return wire.CONTROL.decode(await socket.receive())


async def ends(socket):
    """Wait until the other side ends the connection."""
    try:
        while True:
            await socket.receive()
    except ConnectionLost:
        return


# Joining.


@pytest.mark.parametrize("count", [2, 5, 10])
def test_peers_that_join_through_one_converge(run_cluster, count):
    async def scenario(cluster):
        peers = await cluster.grow(count)
        assert all(len(peer.live) == count for peer in peers)

    run_cluster(scenario)


def test_two_connected_pairs_merge_into_one_overlay(run_cluster, memory):
    async def scenario(cluster):
        await cluster.start(0)
        await cluster.start(1, seed=0)
        await cluster.start(2)
        await cluster.start(3, seed=2)
        await cluster.peers[3].overlay.join(cluster.peers[1].overlay.address)
        await memory.until(cluster.settled)

    run_cluster(scenario)


def test_a_join_returns_the_id_of_the_other_peer(run_cluster):
    async def scenario(cluster):
        one, two = await cluster.start(0), await cluster.start(1)
        assert await two.overlay.join(one.overlay.address) == one.id

    run_cluster(scenario)


def test_two_dials_that_are_both_welcomed_leave_one_link(run_cluster, memory, monkeypatch):
    receive = WebSocket.receive

    async def over_a_full_line(socket):
        data = await receive(socket)
        await trio.sleep(0.2)
        return data

    async def scenario(cluster):
        one, two = await cluster.start(0), await cluster.start(1)
        await two.overlay.join(one.overlay.address)
        await memory.until(cluster.settled)
        await trio.sleep(5)
        monkeypatch.setattr(WebSocket, "receive", over_a_full_line)
        monkeypatch.setattr(type(one.listener), "may_change_network", lambda self: False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(dial, one, two)
            nursery.start_soon(dial, two, one)
        chosen = [link for peer in (one, two) for link in peer.overlay.links.values()]
        await trio.sleep(5)
        here, there = chosen
        assert here.link_id == there.link_id
        assert not any(link.ended.is_set() for link in chosen)

    async def dial(one, two):
        with suppress(JoinFailed):
            await one.overlay.join(two.overlay.address)

    run_cluster(scenario)


def test_simultaneous_dials_end_in_exactly_one_link(run_cluster, memory):
    async def scenario(cluster):
        for _ in range(5):
            one, two = await cluster.start(0), await cluster.start(1)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(try_to_join, one, two)
                nursery.start_soon(try_to_join, two, one)
            await memory.until(cluster.settled)
            await trio.sleep(5)
            assert cluster.settled()
            (here,), (there,) = one.overlay.links.values(), two.overlay.links.values()
            assert here.link_id == there.link_id
            assert here.dialled is not there.dialled
            assert not one.listener.kinds("member.suspect", "member.dead")
            assert {reply.kind for reply in replies} <= {"declined"}
            cluster.kill(0)
            cluster.kill(1)
            await trio.testing.wait_all_tasks_blocked()

    replies = []

    async def try_to_join(one, two):
        with trio.move_on_after(5):
            try:
                await one.overlay.join(two.overlay.address)
            except JoinFailed as error:
                replies.append(error)

    run_cluster(scenario)


def test_a_peer_without_a_network_joins_the_network_of_its_seed(run_cluster, memory):
    async def scenario(cluster):
        await cluster.start(0)
        newcomer = await cluster.start(1, seed=0, network_id="")
        await memory.until(cluster.settled)
        assert newcomer.listener.adopted == [cluster.network_id]
        assert newcomer.overlay.network_id == cluster.network_id

    run_cluster(scenario)


def test_a_single_peer_may_change_its_network(run_cluster, memory, id_of):
    async def scenario(cluster):
        await cluster.start(0)
        founder = await cluster.start(1, seed=0, network_id=id_of("other"), may_adopt=True)
        await memory.until(cluster.settled)
        assert founder.listener.adopted == [cluster.network_id]

    run_cluster(scenario)


def test_peers_that_all_join_each_other_found_one_network_and_are_told_its_id(run_cluster, memory):
    async def scenario(cluster):
        peers = [await cluster.start(number, network_id="") for number in range(5)]
        addresses = tuple(peer.overlay.address for peer in peers)
        for peer in peers:
            peer.overlay.step(Join(addresses))
            await trio.sleep(0.3)
        await memory.until(cluster.settled)
        (network_id,) = {peer.overlay.network_id for peer in peers}
        assert is_id(network_id)
        assert [peer.listener.adopted for peer in peers] == [[network_id]] * 5
        assert not any(peer.listener.kinds("member.suspect", "member.dead") for peer in peers)

    run_cluster(scenario)


def test_peers_that_join_each_other_in_a_chain_found_one_network(run_cluster, memory):
    async def scenario(cluster):
        peers = [await cluster.start(number, network_id="") for number in range(8)]
        for peer, seed in zip(peers, [*peers[1:], peers[-2]], strict=True):
            peer.overlay.step(Join((seed.overlay.address,)))
        await memory.until(cluster.settled, limit_s=60.0)
        assert len({peer.overlay.network_id for peer in peers}) == 1
        assert all(len(peer.listener.adopted) == 1 for peer in peers)

    run_cluster(scenario)


def test_no_network_is_founded_before_all_seeds_answered(run_cluster, memory):
    async def scenario(cluster):
        peers = [await cluster.start(number, network_id="") for number in range(3)]
        addresses = tuple(f"ws://peer{number}:1" for number in range(4))
        for peer in peers:
            peer.overlay.step(Join(addresses))
        await trio.sleep(15)
        assert [peer.overlay.network_id for peer in peers] == [""] * 3
        late = await cluster.start(3, network_id="")
        late.overlay.step(Join(addresses))
        await memory.until(cluster.settled)
        assert len({tuple(peer.listener.adopted) for peer in [*peers, late]}) == 1

    run_cluster(scenario)


def test_a_busy_seed_accepts_new_peers_later(run_cluster, member, memory, monkeypatch):
    async def scenario(cluster):
        seed, *_ = await cluster.grow(12)
        monkeypatch.setattr("overlay.machine.machine.MAX_GUESTS", 0)
        async with connect(cluster, seed) as socket:
            await send(socket, hello(cluster, member(30), network=""))
            assert (await receive(socket)).kind == "busy"
            await ends(socket)
        assert member(30).peer_id not in seed.live
        newcomers = [await cluster.start(number, network_id="") for number in (20, 21, 22)]
        for newcomer in newcomers:
            with pytest.raises(JoinFailed, match="as many newcomers as it takes") as failure:
                await newcomer.overlay.join(seed.overlay.address)
            assert failure.value.kind == "declined"
        assert len(seed.live) == 12
        assert all(newcomer.listener.adopted == [] for newcomer in newcomers)
        monkeypatch.setattr("overlay.machine.machine.MAX_GUESTS", 1)
        await memory.until(cluster.settled)
        assert all(newcomer.listener.adopted == [cluster.network_id] for newcomer in newcomers)
        assert len(seed.live) == 15

    run_cluster(scenario)


# Refusals.


def refused_join(run_cluster, match, kind, **changes):
    async def scenario(cluster):
        one = await cluster.start(0)
        two = await cluster.start(1, **changes)
        with pytest.raises(JoinFailed, match=match) as failure:
            await two.overlay.join(one.overlay.address)
        assert failure.value.kind == kind
        assert one.live == {one.id}
        assert not one.overlay.links

    run_cluster(scenario)


def test_a_peer_of_another_network_is_refused_with_the_reason(run_cluster, id_of):
    refused_join(run_cluster, "belongs to network", "declined", network_id=id_of("other"))


def test_joining_the_own_address_is_refused_with_the_reason(run_cluster):
    async def scenario(cluster):
        one = await cluster.start(0)
        with pytest.raises(JoinFailed, match="your own address") as failure:
            await one.overlay.join(one.overlay.address)
        assert failure.value.kind == "declined"

    run_cluster(scenario)


def test_joining_a_closed_port_is_refused(run_cluster):
    async def scenario(cluster):
        one = await cluster.start(0)
        with pytest.raises(JoinFailed, match="refused by ws://peer9:1") as failure:
            await one.overlay.join("ws://peer9:1")
        assert failure.value.kind == "refused"
        with pytest.raises(ValueError, match="write wss://host:port"):
            await one.overlay.join("peer9")

    run_cluster(scenario)


def test_joining_a_silent_address_times_out(run_cluster):
    async def scenario(cluster):
        one = await cluster.start(0)
        cluster.streams.cut("peer9:1")
        with pytest.raises(JoinFailed, match="no answer from ws://peer9:1") as failure:
            await one.overlay.join("ws://peer9:1")
        assert failure.value.kind == "unreachable"

    run_cluster(scenario)


def test_a_seed_without_a_network_refuses_the_join(run_cluster):
    async def scenario(cluster):
        one = await cluster.start(0, network_id="")
        two = await cluster.start(1)
        with pytest.raises(JoinFailed, match="no network yet"):
            await two.overlay.join(one.overlay.address)

    run_cluster(scenario)


@pytest.mark.parametrize(
    ("changes", "kind"),
    [
        ({"version": 0}, "version"),
        ({"version": 99, "oldest": 99}, "version"),
        ({"network": "a" * 52}, "network"),
    ],
)
def test_an_incompatible_hello_is_refused_with_the_kind_of_problem(
    run_cluster, member, changes, kind
):
    async def scenario(cluster):
        one = await cluster.start(0)
        async with connect(cluster, one) as socket:
            await send(socket, hello(cluster, member(7), **changes))
            assert (await receive(socket)).kind == kind
            await ends(socket)
        assert one.live == {one.id}

    run_cluster(scenario)


def test_a_later_release_that_still_speaks_this_version_gets_a_link(run_cluster, member):
    async def scenario(cluster):
        one = await cluster.start(0)
        async with connect(cluster, one) as socket:
            later = {"version": wire.PROTOCOL_VERSION + 1, "oldest": wire.PROTOCOL_VERSION}
            await send(socket, hello(cluster, member(7), **later))
            assert (await receive(socket)).version == wire.PROTOCOL_VERSION
            assert one.overlay.version_of(member(7).peer_id) == wire.PROTOCOL_VERSION

    run_cluster(scenario)


def test_a_link_speaks_the_older_version_of_both_peers(run_cluster, member, impostor):
    async def scenario(cluster):
        one, older = await cluster.start(0), member(7).peer_id
        async with connect(cluster, one) as socket:
            greeting = hello(cluster, member(7), version=26, oldest=25)
            await socket.send(wire.CONTROL.encode(greeting))
            assert isinstance(await receive(socket), wire.Welcome)
            assert one.overlay.version_of(older) == 26
        answer = wire.Welcome(cluster.network_id, member(8), bytes(16), 0, version=26)
        async with trio.open_nursery() as nursery:
            await impostor(cluster, wire.CONTROL.encode(answer), nursery)
            assert one.overlay.version_of(await one.overlay.join("ws://impostor:1")) == 26
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


def test_a_peer_of_the_first_release_learns_that_it_is_too_old(run_cluster, member):
    """It sends and reads a hello with seven fields only."""

    async def scenario(cluster):
        one, old = await cluster.start(0), member(7, name="old")
        async with connect(cluster, one) as socket:
            fields = msgpack.unpackb(wire.CONTROL.encode(hello(cluster, old, version=5)))
            await socket.send(msgpack.packb(fields[: 1 + 7]))
            answer = await receive(socket)
        assert answer.kind == "version"
        assert answer.reason.endswith("version 5: upgrade gossipd at old to 0.9.0 or later")
        (conflict,) = one.overlay.version_conflicts()
        assert (conflict.peer, conflict.newest) == (old.peer_id, 5)
        assert [data["name"] for _, data in one.listener.kinds("peer.incompatible")] == ["old"]

    run_cluster(scenario)


def test_a_network_is_adopted_only_from_a_compatible_peer(run_cluster, id_of, member):
    async def scenario(cluster):
        one, other = [await cluster.start(number, network_id="") for number in (0, 1)]
        one.overlay._machine._founding.meet(other.overlay._machine.candidacy(0.0), 0.0)
        assert one.overlay._machine.follows
        for changes, kind in (({"version": 4}, "version"), ({}, None)):
            async with connect(cluster, one) as socket:
                await send(socket, hello(cluster, member(7), network=id_of(900), **changes))
                answer = await receive(socket)
            assert getattr(answer, "kind", None) == kind
            assert one.overlay.network_id == ("" if kind else id_of(900))

    run_cluster(scenario)


def test_a_hello_with_the_own_id_is_refused(run_cluster, member):
    async def scenario(cluster):
        one = await cluster.start(0)
        async with connect(cluster, one) as socket:
            await send(socket, hello(cluster, member(0, incarnation=99)))
            assert (await receive(socket)).kind == "self"

    run_cluster(scenario)


@pytest.fixture
def impostor(member):
    """impostor(cluster, answer, nursery): a server at ws://impostor:1 that sends this answer to
    every hello."""

    async def listen(cluster, answer, nursery):
        async def handler(stream):
            try:
                async with wire_server(stream) as socket:
                    await socket.receive()
                    await socket.send(answer)
                    await ends(socket)
            except (HandshakeFailed, ConnectionLost):
                pass

        await nursery.start(cluster.streams.listen, "impostor:1", handler)

    return listen


def wire_server(stream):
    from overlay.transport.websocket import open_server

    return open_server(
        stream, paths=(wire.CONTROL_PATH, wire.DATA_PATH), max_message_bytes=wire.MAX_DATA_BYTES
    )


def test_a_welcome_with_the_own_id_gives_no_link(run_cluster, member, impostor):
    async def scenario(cluster):
        one = await cluster.start(0)
        mirror = wire.Welcome(cluster.network_id, member(0, incarnation=9), bytes(16), 0)
        async with trio.open_nursery() as nursery:
            await impostor(cluster, wire.CONTROL.encode(mirror), nursery)
            with pytest.raises(JoinFailed):
                await one.overlay.join("ws://impostor:1")
            assert not one.overlay.links
            assert not one.overlay._machine.links
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


@pytest.mark.parametrize(
    "answer", [b"", b"\xc1\xc1", wire.CONTROL.encode(wire.Heartbeat(1)), bytes(60_000)]
)
def test_an_invalid_answer_fails_the_join(run_cluster, impostor, answer):
    async def scenario(cluster):
        one = await cluster.start(0)
        async with trio.open_nursery() as nursery:
            await impostor(cluster, answer, nursery)
            with pytest.raises(JoinFailed) as failure:
                await one.overlay.join("ws://impostor:1")
            assert failure.value.kind == "unreachable"
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


def test_a_welcome_from_another_network_fails_the_join(run_cluster, member, impostor, id_of):
    async def scenario(cluster):
        one = await cluster.start(0)
        answer = wire.Welcome(id_of("other"), member(7), bytes(16), 0)
        async with trio.open_nursery() as nursery:
            await impostor(cluster, wire.CONTROL.encode(answer), nursery)
            with pytest.raises(JoinFailed, match="belongs to network"):
                await one.overlay.join("ws://impostor:1")
            nursery.cancel_scope.cancel()
        assert one.overlay.network_id == cluster.network_id

    run_cluster(scenario)


# Verified ids.


@asynccontextmanager
async def verified_cluster(cluster, *, test_peer_id, count=2):
    """Peers with verified ids; the test's own streams have the verified id `test_peer_id`."""
    cluster.streams.verified_ids = {"test:1": test_peer_id}
    for number in range(count):
        cluster.streams.verified_ids[f"peer{number}:1"] = cluster.id_of(number)
    yield await cluster.grow(count)


def test_peers_with_verified_ids_are_linked(run_cluster, member):
    async def scenario(cluster):
        async with verified_cluster(cluster, test_peer_id="", count=3) as peers:
            assert cluster.settled()
            assert all(len(peer.overlay.links) == 2 for peer in peers)

    run_cluster(scenario)


def test_a_client_without_a_verified_id_cannot_open_links(run_cluster):
    async def scenario(cluster):
        async with verified_cluster(cluster, test_peer_id="") as (one, _):
            for path in (wire.CONTROL_PATH, wire.DATA_PATH, wire.ENROL_PATH, "/"):
                with pytest.raises(HandshakeFailed, match="404"):
                    async with connect(cluster, one, path):
                        pass
            assert cluster.settled()

    run_cluster(scenario)


def test_a_hello_with_the_id_of_another_peer_is_refused(run_cluster, member):
    async def scenario(cluster):
        async with verified_cluster(cluster, test_peer_id=member(7).peer_id) as (one, two):
            before = one.overlay.members.get(two.id)
            for stolen in (member(8), member(1, incarnation=99)):
                async with connect(cluster, one) as socket:
                    await send(socket, hello(cluster, stolen))
                    await ends(socket)
            assert one.live == {one.id, two.id}
            assert one.overlay.members.get(two.id) == before
            assert cluster.settled()
            # With its own id it is accepted.
            async with connect(cluster, one) as socket:
                await send(socket, hello(cluster, member(7)))
                assert isinstance(await receive(socket), wire.Welcome)

    run_cluster(scenario)


def test_only_the_peer_of_the_control_link_can_open_its_data_link(run_cluster, member):
    async def scenario(cluster):
        async with (
            verified_cluster(cluster, test_peer_id=member(7).peer_id) as (one, _),
            connect(cluster, one) as control,
        ):
            await send(control, hello(cluster, member(7, addresses=())))
            assert isinstance(await receive(control), wire.Welcome)
            cluster.streams.verified_ids["test:1"] = member(8).peer_id
            async with connect(cluster, one, wire.DATA_PATH) as data:
                await data.send(wire.DATA.encode(wire.DataHello(b"L" * 16)))
                with pytest.raises(ConnectionLost):
                    await data.receive()
            cluster.streams.verified_ids["test:1"] = member(7).peer_id
            async with connect(cluster, one, wire.DATA_PATH) as data:
                await data.send(wire.DATA.encode(wire.DataHello(b"L" * 16)))
                assert isinstance(wire.DATA.decode(await data.receive()), wire.DataWelcome)

    run_cluster(scenario)


def test_a_welcome_with_the_id_of_another_peer_is_refused(run_cluster, member, impostor):
    async def scenario(cluster):
        async with (
            verified_cluster(cluster, test_peer_id="") as (one, two),
            trio.open_nursery() as nursery,
        ):
            cluster.streams.verified_ids["impostor:1"] = member(7).peer_id
            answer = wire.Welcome(cluster.network_id, member(8), bytes(16), 0)
            await impostor(cluster, wire.CONTROL.encode(answer), nursery)
            with pytest.raises(JoinFailed, match="speaks in the name of") as failure:
                await one.overlay.join("ws://impostor:1")
            assert failure.value.kind == "unreachable"
            assert one.live == {one.id, two.id}
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


# Notes and blobs.


def test_notes_arrive_in_order_and_only_at_their_receiver(run_cluster, memory):
    async def scenario(cluster):
        one, two, three = await cluster.grow(3)
        bodies = [bytes([n]) * n for n in range(100)]
        for body in bodies:
            one.overlay.send_note(two.id, body)
        one.overlay.send_note("nobody", b"lost")
        await memory.until(lambda: len(two.listener.notes) == 100)
        assert two.listener.notes == [(one.id, body) for body in bodies]
        assert three.listener.notes == []

    run_cluster(scenario)


def test_a_neighbour_whose_heartbeats_wait_behind_its_notes_is_not_silent(run_cluster, monkeypatch):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        link = two.overlay.links[one.id]
        socket = one.overlay.links[two.id].socket
        send_at_once = socket.send

        async def send_slowly(data):
            await trio.sleep(0.2)
            await send_at_once(data)

        monkeypatch.setattr(socket, "send", send_slowly)
        for _ in range(100):
            one.overlay.send_note(two.id, b"round")
        await trio.sleep(30)
        assert (len(two.listener.notes), two.overlay.links[one.id]) == (100, link)

    run_cluster(scenario)


async def fetch_into(received, peer, other, name):
    _, data = await peer.overlay.fetch(other.id, "job", name, 1, check=fits)
    received[name] = data


def test_blobs_are_fetched_in_both_directions_at_the_same_time(run_cluster):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        content = random.Random(1)
        one.listener.blobs = {f"one{size}": content.randbytes(size) for size in SIZES}
        two.listener.blobs = {f"two{size}": content.randbytes(size) for size in SIZES}
        received = {}
        async with trio.open_nursery() as nursery:
            for name in two.listener.blobs:
                nursery.start_soon(fetch_into, received, one, two, name)
            for name in one.listener.blobs:
                nursery.start_soon(fetch_into, received, two, one, name)
        assert received == {**one.listener.blobs, **two.listener.blobs}
        traffic = one.overlay.traffic()
        assert traffic.data_sent > 300_000
        assert traffic.data_received > 300_000
        assert traffic.control_sent < 10_000

    run_cluster(scenario)


def test_heartbeats_continue_during_a_large_transfer(run_cluster):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        two.listener.blobs["model"] = random.Random(1).randbytes(1_500_000)
        received = {}
        await fetch_into(received, one, two, "model")
        assert received == two.listener.blobs
        assert one.overlay._machine.links == {two.id}

    run_cluster(scenario, jump=False, limit_s=20)


def test_a_fetch_from_an_unknown_peer_or_of_an_unknown_stream_fails(run_cluster, id_of):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        with pytest.raises(FetchFailed, match="no link"):
            await one.overlay.fetch(id_of(9), "job", "model", 1, check=fits)
        with pytest.raises(FetchFailed, match="no such stream"):
            await one.overlay.fetch(two.id, "job", "model", 1, check=fits)

    run_cluster(scenario)


def test_two_trackers_have_no_data_link(run_cluster, memory):
    async def scenario(cluster):
        one = await cluster.start(0, learner=False)
        two = await cluster.start(1, seed=0, learner=False)
        await trio.sleep(5)
        assert one.overlay.links.keys() == {two.id}
        assert one.overlay.links[two.id].data is None

    run_cluster(scenario)


# Leaving and crashing.


def test_all_peers_learn_that_a_member_left(run_cluster, memory):
    async def scenario(cluster):
        peers = await cluster.grow(5)
        leaver, *others = peers
        began = trio.current_time()
        await leaver.overlay.leave()
        cluster.kill(0)
        assert trio.current_time() - began <= PROFILES["local"].goodbye_s
        await memory.until(cluster.settled)
        await trio.sleep(10)
        for peer in others:
            assert peer.overlay.members.state(leaver.id) is State.LEFT
            assert peer.listener.kinds("member.left")
            assert not peer.listener.kinds("member.dead", "member.suspect")

    run_cluster(scenario)


def test_a_killed_peer_is_dead_for_all_within_a_second(run_cluster, memory):
    async def scenario(cluster):
        peers = await cluster.grow(8)
        cluster.kill(3)
        began = trio.current_time()
        await memory.until(lambda: all(peers[3].id not in p.live for p in peers if p != peers[3]))
        assert trio.current_time() - began <= 1.0
        await memory.until(cluster.settled)

    run_cluster(scenario)


def test_a_restarted_peer_is_linked_again(run_cluster, memory):
    async def scenario(cluster):
        await cluster.grow(4)
        cluster.kill(2)
        await memory.until(cluster.settled)
        await cluster.start(2, seed=0, incarnation=5)
        await memory.until(cluster.settled)

    run_cluster(scenario)


def test_a_lost_link_leaves_nothing_to_the_garbage_collector(run_cluster, memory):
    """Its buffers would wait for a full collection, which a daemon seldom needs."""

    async def scenario(cluster):
        def kept():
            kinds = (DataSocket, DataLink, WatchedStream)
            return sum(issubclass(type(each), kinds) for each in gc.get_objects())

        first, second = await cluster.grow(2)
        gc.collect()
        at_first = kept()
        gc.disable()
        try:
            for peer in (first, second) * 3:
                (link,) = peer.overlay.links.values()
                await trio.aclose_forcefully(link.socket.stream)
                await link.ended.wait()
                del link
                await memory.until(cluster.settled)
            assert kept() == at_first
        finally:
            gc.enable()

    run_cluster(scenario)


def test_closing_a_stalled_link_takes_a_bounded_time(run_cluster, memory):
    async def scenario(cluster):
        _, two, _ = await cluster.grow(3)
        victim = next(link for link in two.overlay.links.values() if link.dialled)
        cluster.streams.stalled += ["peer0:1", "peer1:1", "peer2:1"]
        two.overlay.send_note(victim.peer, b"stuck")
        await trio.testing.wait_all_tasks_blocked()
        victim.close("test")
        with trio.fail_after(3):
            await victim.ended.wait()

    run_cluster(scenario)


def test_too_many_waiting_messages_end_the_link(run_cluster, memory):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = one.overlay.links.values()
        cluster.streams.stalled += ["peer0:1", "peer1:1"]
        for _ in range(OUTBOX_MESSAGES + 10):
            one.overlay.send_note(two.id, b"x")
        with trio.fail_after(1):
            await link.ended.wait()

    run_cluster(scenario)


# Misbehaviour.


def misbehaved_peers(cluster, peer):
    return [data["peer"] for _, data in cluster.peers[peer].listener.kinds("peer.misbehaved")]


@pytest.mark.parametrize(
    "nonsense",
    [
        b"", b"\xc1", bytes(1000), b"\x91\xa2hb", b"\x92\xa2hb\xff",
        wire.CONTROL.encode(wire.Refuse("again", "and again")),
        wire.DATA.encode(wire.Finish(1)),
        bytes(wire.MAX_CONTROL_BYTES + 1),
    ],
)  # fmt: skip
def test_an_invalid_control_message_ends_only_its_link(run_cluster, member, memory, nonsense):
    async def scenario(cluster):
        one, two, three = await cluster.grow(3)
        async with connect(cluster, one) as socket:
            await send(socket, hello(cluster, member(7, addresses=())))
            assert isinstance(await receive(socket), wire.Welcome)
            await socket.send(nonsense)
            await ends(socket)
        assert misbehaved_peers(cluster, 0) == [member(7).peer_id]
        assert member(7).peer_id not in one.overlay.links
        assert {two.id, three.id} <= one.overlay.links.keys()
        one.overlay.send_note(two.id, b"still here")
        await memory.until(lambda: two.listener.notes == [(one.id, b"still here")])

    run_cluster(scenario)


@asynccontextmanager
async def manual_links(cluster, member, target):
    """The control and data link of member 7, on which the test sends its own messages."""
    async with connect(cluster, target) as control:
        await send(control, hello(cluster, member(7, addresses=())))
        assert isinstance(await receive(control), wire.Welcome)
        async with connect(cluster, target, wire.DATA_PATH) as data:
            await data.send(wire.DATA.encode(wire.DataHello(b"L" * 16)))
            assert isinstance(wire.DATA.decode(await data.receive()), wire.DataWelcome)
            yield control, data


@pytest.mark.parametrize(
    "nonsense", [b"", b"\xc1", bytes(1000), wire.CONTROL.encode(wire.Note(b""))]
)
def test_an_invalid_data_message_ends_both_links(run_cluster, member, nonsense):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        async with manual_links(cluster, member, one) as (control, data):
            await data.send(nonsense)
            await ends(control)
            await ends(data)
        assert misbehaved_peers(cluster, 0) == [member(7).peer_id]
        assert one.overlay.links.keys() == {two.id}

    run_cluster(scenario)


def test_an_invalid_control_message_ends_the_data_link_too(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        async with manual_links(cluster, member, one) as (control, data):
            await control.send(b"\xc1")
            with trio.fail_after(5):
                await ends(data)
        assert one.overlay.traffic().data_received > 0

    run_cluster(scenario)


def test_a_chunk_that_was_not_requested_ends_the_link_and_fails_the_fetch(run_cluster, member):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        async with (
            manual_links(cluster, member, one) as (control, data),
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(fetch_in_vain, one, member(7).peer_id)
            want = wire.DATA.decode(await data.receive())
            offer = wire.Offer(want.request, 1, "layout", 10, 1, bytes(16))
            await data.send(wire.DATA.encode(offer))
            await data.send(wire.DATA.encode(wire.Chunk(want.request, 5, 0, b"12345")))
            await ends(control)
        assert misbehaved_peers(cluster, 0) == [member(7).peer_id]
        assert one.overlay.links.keys() == {two.id}

    async def fetch_in_vain(peer, other):
        with pytest.raises(FetchFailed, match="broke the protocol"):
            await peer.overlay.fetch(other, "job", "model", 1, check=fits)

    run_cluster(scenario)


def test_a_text_message_ends_the_link(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        async with connect(cluster, one) as socket:
            await send(socket, hello(cluster, member(7, addresses=())))
            await receive(socket)
            await socket._connection.send_message("text")
            await ends(socket)

    run_cluster(scenario)


@pytest.mark.parametrize("link_id", [b"x" * 16, None])
def test_a_data_link_without_its_control_link_is_refused(run_cluster, link_id):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = two.overlay.links.values()
        guess = link_id or link.link_id
        dialler = two if link.dialled else one  # only the dialled peer accepts a data link
        async with connect(cluster, dialler, wire.DATA_PATH) as socket:
            await socket.send(wire.DATA.encode(wire.DataHello(guess)))
            await ends(socket)
        assert cluster.settled()

    run_cluster(scenario)


@pytest.mark.parametrize(
    ("path", "first"),
    [
        (wire.CONTROL_PATH, b"\xc1"),
        (wire.CONTROL_PATH, wire.CONTROL.encode(wire.Heartbeat(0))),
        (wire.CONTROL_PATH, wire.CONTROL.encode(wire.SyncRequest((0,) * 64))),
        (wire.CONTROL_PATH, bytes(wire.MAX_CONTROL_BYTES + 1)),
        (wire.DATA_PATH, b""),
        (wire.DATA_PATH, wire.DATA.encode(wire.Want(1, "", "", 1))),
    ],
)
def test_a_connection_without_a_hello_is_closed(run_cluster, path, first):
    async def scenario(cluster):
        one = await cluster.start(0)
        async with connect(cluster, one, path) as socket:
            await socket.send(first)
            await ends(socket)
        assert len(one.overlay._acceptor._admission) == 0

    run_cluster(scenario)


UPGRADE = (
    b"GET /control HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: gossipd.1\r\n\r\n"
)


@pytest.mark.parametrize(
    "opening",
    [
        b"",
        random.Random(5).randbytes(4096),
        UPGRADE[:50],
        UPGRADE,  # and then nothing
        UPGRADE.replace(b"/control", b"/other"),
        UPGRADE.replace(b"gossipd.1", b"gossipd.0"),
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        UPGRADE + b"\x82\xff" + (10**9).to_bytes(8) + b"mask" + bytes(100),  # a frame of 1 GB
        UPGRADE + b"\x82\x81maskx",
        UPGRADE + b"\x81\x81mask\x00",
        UPGRADE + b"\xff\xff\xff\xff",
        UPGRADE + b"\x89\x80mask" * 50,  # nothing but pings
    ],
)
@pytest.mark.parametrize("half_closes", [True, False])
def test_invalid_connections_are_closed_in_bounded_time(run_cluster, memory, opening, half_closes):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        began = trio.current_time()
        stream = await cluster.streams.connect("test:1", one.overlay.address)
        await stream.send_all(opening)
        if half_closes:
            await stream._inner.send_eof()
        try:
            while await stream.receive_some():
                pass
        except trio.BrokenResourceError:
            pass
        assert trio.current_time() - began <= HANDSHAKE_S + 1
        await memory.until(lambda: len(one.overlay._acceptor._admission) == 0)
        await cluster.start(2, seed=0)
        await memory.until(cluster.settled)

    run_cluster(scenario)


@pytest.fixture
def three_slots(monkeypatch):
    monkeypatch.setattr(
        "overlay.links.acceptor.AdmissionSettings", lambda: AdmissionSettings(total=3)
    )


def test_a_new_connection_replaces_the_oldest_one_in_the_handshake(run_cluster, three_slots):
    async def scenario(cluster):
        one = await cluster.start(0)
        streams = [await cluster.streams.connect("test:1", one.overlay.address) for _ in range(5)]
        await trio.testing.wait_all_tasks_blocked()
        for oldest in streams[:2]:
            assert await oldest.receive_some() == b""
        assert len(one.overlay._acceptor._admission) == 3
        await trio.sleep(HANDSHAKE_S + 1)
        assert len(one.overlay._acceptor._admission) == 0

    run_cluster(scenario)


def test_idle_connections_do_not_block_new_peers(run_cluster, three_slots, memory):
    async def keep_dialling(cluster, target):
        while True:
            stream = await cluster.streams.connect("loris:1", target.overlay.address)
            await stream.send_all(UPGRADE[:20])
            await trio.sleep(0.05)

    async def scenario(cluster):
        one = await cluster.start(0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_dialling, cluster, one)
            await trio.sleep(2 * HANDSHAKE_S)
            for number in (1, 2, 3):
                await cluster.start(number, seed=0)
            await memory.until(cluster.settled)
            assert len(one.overlay._acceptor._admission) == 3
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


def test_a_neighbour_that_breaks_every_link_is_dialled_rarely(run_cluster, member, memory):
    async def scenario(cluster):
        one = await cluster.start(0)
        welcome = wire.Welcome(
            cluster.network_id, member(7, addresses=("ws://bad:1",)), bytes(16), 0
        )

        async def misbehave(stream):
            try:
                async with wire_server(stream) as socket:
                    await socket.receive()
                    await send(socket, welcome)
                    await socket.send(b"\xc1")
                    await ends(socket)
            except (HandshakeFailed, ConnectionLost):
                pass

        async with trio.open_nursery() as nursery:
            await nursery.start(cluster.streams.listen, "bad:1", misbehave)
            await one.overlay.join("ws://bad:1")
            before = cluster.streams.dials
            await trio.sleep(10)
            assert cluster.streams.dials - before < 100
            nursery.cancel_scope.cancel()

    run_cluster(scenario)


# Rate limits.


async def flood(socket, codec, messages):
    """Send all messages, then receive until the other side closes; returns its reason."""
    try:
        for message in messages:
            await socket.send(codec.encode(message))
        while True:
            await socket.receive()
    except ConnectionLost as error:
        return str(error)


FLOODS = [
    wire.Heartbeat(1),
    wire.News((), (), ()),
    wire.SyncRequest((0,) * 64),
    wire.SyncPage((), ()),
    wire.Note(b"again"),
]


@pytest.mark.parametrize("message", FLOODS, ids=lambda message: type(message).__name__)
def test_a_flooding_peer_loses_its_link_and_is_told_the_reason(
    run_cluster, member, memory, message
):
    kind = type(message).__name__

    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = one.overlay.links.values()
        async with connect(cluster, one) as socket:
            await send(socket, hello(cluster, member(7, addresses=())))
            assert isinstance(await receive(socket), wire.Welcome)
            with trio.fail_after(1):
                said = [message] * (int(DEFAULT_ALLOWANCES[type(message)].burst) + 10)
                reason = await flood(socket, wire.CONTROL, said)
        assert reason == f"more than {DEFAULT_ALLOWANCES[type(message)].rate:.0f} {kind} a second"
        misbehaved = one.listener.kinds("peer.misbehaved")
        assert misbehaved == [
            ("peer.misbehaved", {"peer": member(7).peer_id, "reason": reason}),
        ]
        assert list(one.overlay.links.values()) == [link]
        two.overlay.send_note(one.id, b"still here")
        await memory.until(lambda: (two.id, b"still here") in one.listener.notes)

    run_cluster(scenario)


async def break_protocol(cluster, record, target):
    """Send a hello and an invalid message; returns the refusal if the hello was refused."""
    async with connect(cluster, target) as socket:
        await send(socket, hello(cluster, record))
        if isinstance(answer := await receive(socket), wire.Refuse):
            return answer
        await socket.send(b"\xc1")
        await ends(socket)
    return None


def test_each_violation_doubles_the_time_of_refusal(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        bad = member(7, addresses=())
        assert await break_protocol(cluster, bad, one) is None
        for wait_s in (1, 2, 4):
            refused = await break_protocol(cluster, bad, one)
            assert (refused.kind, refused.reason) == (
                "busy", f"you exceeded a limit of this peer; it refuses you for {wait_s} s",
            )  # fmt: skip
            assert await break_protocol(cluster, member(8 + wait_s, addresses=()), one) is None
            await trio.sleep(wait_s)
            assert await break_protocol(cluster, bad, one) is None

    run_cluster(scenario)


def test_reconnecting_does_not_reset_the_rate_limits(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        most = [wire.Heartbeat(1)] * int(DEFAULT_ALLOWANCES[wire.Heartbeat].burst * 0.7)
        for link in range(2):
            async with connect(cluster, one) as socket:
                await send(socket, hello(cluster, member(7, addresses=())))
                await receive(socket)
                with trio.move_on_after(0.1):
                    await flood(socket, wire.CONTROL, most)
            assert misbehaved_peers(cluster, 0) == [member(7).peer_id] * link

    run_cluster(scenario)


def test_a_peer_with_a_penalty_is_not_dialled(run_cluster, member, memory):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = one.overlay.links.values()
        before = cluster.streams.dials
        one.overlay._live.drop_misbehaving(link, "said too much")
        await trio.sleep(0.9)
        assert not one.overlay.links
        assert not two.overlay.links
        assert cluster.streams.dials - before <= 4  # refused dials of the other side
        assert not one.listener.kinds("member.suspect", "member.dead")
        with pytest.raises(JoinFailed, match="which refuses it for 1 s"):
            await one.overlay.join(two.overlay.address)
        await memory.until(cluster.settled)

    run_cluster(scenario)


def test_too_many_wants_end_the_link_with_the_reason(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        async with manual_links(cluster, member, one) as (control, data):
            one.listener.blobs["model"] = b"x"
            often = int(DEFAULT_ALLOWANCES[wire.Want].burst) + 10
            wants = [wire.Want(number, "job", "model", 1) for number in range(often)]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(flood, data, wire.DATA, wants)
                reason = await flood(control, wire.CONTROL, [])
            assert reason == "more than 1000 Want a second"
        assert misbehaved_peers(cluster, 0) == [member(7).peer_id]

    run_cluster(scenario)


def test_a_second_data_link_ends_the_first(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        async with (
            manual_links(cluster, member, one) as (_, data),
            connect(cluster, one, wire.DATA_PATH) as newer,
        ):
            await newer.send(wire.DATA.encode(wire.DataHello(b"L" * 16)))
            assert isinstance(wire.DATA.decode(await newer.receive()), wire.DataWelcome)
            await ends(data)
            assert one.overlay.links[member(7).peer_id].data is not None
        assert not misbehaved_peers(cluster, 0)

    run_cluster(scenario)


def test_too_many_waiting_bytes_end_the_link(run_cluster):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = one.overlay.links.values()
        cluster.streams.stalled += ["peer0:1", "peer1:1"]
        note = bytes(60_000)
        for _ in range(OUTBOX_BYTES // 62_000):
            one.overlay.send_note(two.id, note)
        assert not link.scope.cancel_called
        for _ in range(20):
            one.overlay.send_note(two.id, note)
        with trio.fail_after(1):
            await link.ended.wait()

    run_cluster(scenario)


def test_sent_messages_do_not_count_as_waiting(run_cluster, memory):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        (link,) = one.overlay.links.values()
        for round in range(1, 4):
            for _ in range(120):
                one.overlay.send_note(two.id, bytes(60_000))
            await memory.until(lambda: len(two.listener.notes) == 120 * round)  # noqa: B023
        assert link.waiting_bytes < 60_000

    run_cluster(scenario)


def test_a_fetch_without_a_data_link_times_out(run_cluster, member):
    async def scenario(cluster):
        one, _ = await cluster.grow(2)
        async with connect(cluster, one) as control, trio.open_nursery() as nursery:
            await send(control, hello(cluster, member(7, addresses=())))
            await receive(control)
            nursery.start_soon(keep_beating, control)
            with pytest.raises(FetchFailed, match="the data link is down"):
                await one.overlay.fetch(member(7).peer_id, "job", "model", 1, check=fits)
            nursery.cancel_scope.cancel()

    async def keep_beating(control):
        while True:
            await send(control, wire.Heartbeat(1))
            await trio.sleep(0.5)

    run_cluster(scenario)


# Real sockets.


@asynccontextmanager
async def open_peer(member, number, listener, *, profile="local"):
    async with open_overlay(
        member(number, addresses=()),
        lambda overlay: RunningPeer(overlay, listener, None),
        network_id=member("network").peer_id,
        listen="127.0.0.1:0",
        advertise=(),
        network=Tcp(),
        profile=PROFILES[profile],
        rng=random.Random(number),
    ) as running:
        yield running.overlay


def test_a_flood_over_tcp_ends_the_link(run, member, memory, monkeypatch):
    # A busy machine may not send the thousand messages a second that are allowed.
    few = DEFAULT_ALLOWANCES | {wire.Note: Allowance(100, 400)}
    monkeypatch.setattr(rate_limits, "DEFAULT_ALLOWANCES", few)

    async def main():
        listener = memory.RecordingListener()
        async with (
            # The profile with long timeouts, because the flood may be slow on a busy machine.
            open_peer(member, 0, listener, profile="wan") as one,
            open_peer(member, 1, memory.RecordingListener(), profile="wan") as two,
        ):
            await one.join(two.address)
            line = await Tcp().connect(one.address)
            async with open_client(
                line.stream, host="x", path=wire.CONTROL_PATH, max_message_bytes=wire.MAX_DATA_BYTES
            ) as socket:
                greeting = wire.Hello(
                    wire.PROTOCOL_VERSION, member("network").peer_id,
                    member(7, addresses=()), bytes(16), b"L" * 16, 0, None,
                )  # fmt: skip
                await send(socket, greeting)
                assert isinstance(await receive(socket), wire.Welcome)
                with trio.fail_after(15):
                    for number in itertools.count(1):
                        try:
                            await send(socket, wire.Note(bytes(100)))
                            if number % 500 == 0:  # so that a slow flood is not silent
                                await send(socket, wire.Heartbeat(number // 500))
                        except ConnectionLost as error:
                            reason = str(error)
                            break
                assert reason == "more than 100 Note a second"
            assert listener.kinds("peer.misbehaved")
            assert one.links.keys() == {two.my_id}

    run(main, jump=False, limit_s=20)


def test_peers_over_tcp_on_loopback(run, member, memory):
    async def main():
        here, there = (
            memory.RecordingListener(),
            memory.RecordingListener(blobs={"model": bytes(1_000_000)}),
        )
        async with open_peer(member, 0, here) as one, open_peer(member, 1, there) as two:
            assert one.members.me.addresses == (one.address,)
            assert await one.join(two.address) == two.my_id
            _, data = await one.fetch(two.my_id, "job", "model", 1, check=fits)
            assert data == there.blobs["model"]
            two.send_note(one.my_id, b"note")
            await memory.until(lambda: here.notes == [(two.my_id, b"note")])
            await two.leave()
            await memory.until(lambda: here.kinds("member.left"))

    run(main, jump=False, limit_s=20)


def test_an_address_in_use_is_an_os_error(run, member, memory):
    async def main():
        options = {
            "network_id": "n" * 52, "advertise": (), "network": Tcp(),
            "profile": PROFILES["local"], "rng": random.Random(0),
        }  # fmt: skip

        def host(overlay):
            return RunningPeer(overlay, memory.RecordingListener(), None)

        async with open_overlay(member(0), host, listen="127.0.0.1:0", **options) as one:
            taken = one.overlay.address.removeprefix("ws://")
            with pytest.raises(OSError, match=rf" {errno.EADDRINUSE}\]"):
                async with open_overlay(member(1), host, listen=taken, **options):
                    raise AssertionError

    run(main, jump=False, limit_s=10)


@pytest.mark.usefixtures("hashed_at_once")
@pytest.mark.parametrize("lost", ["data link", "both links"])
def test_a_transfer_goes_on_after_a_lost_link(run_cluster, lost):
    async def scenario(cluster):
        one, two = await cluster.grow(2)
        data = random.Random(1).randbytes(9_000_000)
        two.listener.blobs["model"] = data
        losses = iter((0.3, 0.6))
        next_loss = next(losses)

        def cut(received, size):
            nonlocal next_loss
            if received >= next_loss * size:
                next_loss = next(losses, 2)
                link = one.overlay.links[two.id]
                link.data.end() if lost == "data link" else link.scope.cancel()

        before = one.overlay.traffic().data_received
        _, arrived = await one.overlay.fetch(two.id, "j", "model", 1, check=fits, progress=cut)
        assert arrived == data
        assert next_loss == 2
        # A chunk or two of each lost link were on their way.
        assert one.overlay.traffic().data_received - before < 1.4 * len(data)

    run_cluster(scenario)


@pytest.mark.usefixtures("hashed_at_once")
def test_a_transfer_from_a_dead_peer_fails(run_cluster):
    async def scenario(cluster):
        one, two, _ = await cluster.grow(3)
        two.listener.blobs["model"] = bytes(9_000_000)

        def kill(received, size):
            cluster.kill(1)

        began = trio.current_time()
        with pytest.raises(FetchFailed, match="no link"):
            await one.overlay.fetch(two.id, "j", "model", 1, check=fits, progress=kill)
        assert trio.current_time() - began < 5

    run_cluster(scenario)
