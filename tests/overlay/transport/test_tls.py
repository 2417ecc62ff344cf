"""TLS handshakes in memory, and overlays that connect over TLS on loopback."""

import logging
import random
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from overlay.addresses import split_address
from overlay.identity.ids import short
from overlay.membership.signatures import MemberSigner
from overlay.runtime import JoinFailed, open_overlay
from overlay.timing import PROFILES
from overlay.transport import tls
from overlay.transport.tls import Tls, anonymous_context, tls_handshake
from overlay.transport.websocket import HANDSHAKE_S, HandshakeFailed, Tcp, open_client
from overlay.wire.entries import Member, MemberEntry, State
from overlay.wire.messages import CONTROL_PATH, DATA_PATH, ENROL_PATH, MAX_CONTROL_BYTES
from tests.overlay.authorities import Authority
from tests.overlay.memory_network import RecordingListener, RunningPeer


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "ours")


@pytest.fixture
def other(tmp_path):
    return Authority(tmp_path / "other")


async def both(client, server):
    """The result of a handshake at each end: a PeerStream that works in both directions, or the
    HandshakeFailed."""
    near, far = trio.testing.memory_stream_pair()
    ends = {}

    async def shake(name, stream, context, *, server_side):
        try:
            line = await tls_handshake(stream, context, server_side=server_side)
            async with line.stream:
                await line.stream.send_all(b"hello")
                if await line.stream.receive_some() != b"hello":
                    # The other side refused after this side had completed its part.
                    raise HandshakeFailed("closed")
                ends[name] = line
        except HandshakeFailed as error:
            ends[name] = error
        except trio.BrokenResourceError:
            ends[name] = HandshakeFailed("closed")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: shake("client", near, client, server_side=False))
        nursery.start_soon(lambda: shake("server", far, server, server_side=True))
    return ends["client"], ends["server"]


def test_both_ends_verify_the_other_id_with_tls_1_3(run, authority):
    one, two = authority.member(), authority.member("issuer")

    async def main():
        here, there = await both(one.contexts.client, two.contexts.server)
        assert (here.peer_id, there.peer_id) == (two.peer_id, one.peer_id)
        assert (here.certificate, there.certificate) == (two.chain[0], one.chain[0])

    run(main)


def test_older_versions_of_tls_are_refused(run, authority):
    one, two = authority.member(), authority.member()
    one.contexts.client.minimum_version = tls.ssl.TLSVersion.TLSv1_2
    one.contexts.client.maximum_version = tls.ssl.TLSVersion.TLSv1_2

    async def main():
        here, there = await both(one.contexts.client, two.contexts.server)
        assert isinstance(here, HandshakeFailed)
        assert "unsupported protocol" in str(there)

    run(main)


def test_a_member_certified_by_an_issuer_is_verified_by_its_chain(run, authority):
    issuer = authority.member("issuer")
    one, two = authority.member(by=issuer), authority.member(by=issuer)

    async def main():
        here, there = await both(one.contexts.client, two.contexts.server)
        assert (here.peer_id, there.peer_id) == (two.peer_id, one.peer_id)

    run(main)


def test_a_client_without_a_certificate_has_no_id(run, authority):
    two = authority.member()

    async def main():
        here, there = await both(anonymous_context(authority.certificate), two.contexts.server)
        assert here.peer_id == two.peer_id
        assert (there.peer_id, there.certificate) == ("", b"")

    run(main)


def test_a_certificate_of_another_authority_ends_the_handshake_on_either_side(
    run, authority, other
):
    ours, theirs = authority.member(), other.member()

    async def main():
        here, _ = await both(ours.contexts.client, theirs.contexts.server)
        assert isinstance(here, HandshakeFailed)
        assert "that peer's certificate is not of this network" in str(here)
        # A client that accepts any server, and sends a certificate of another network.
        theirs.contexts.client.verify_mode = tls.ssl.CERT_NONE
        here, there = await both(theirs.contexts.client, ours.contexts.server)
        assert isinstance(there, HandshakeFailed)
        assert "that peer's certificate is not of this network" in str(there)
        assert isinstance(here, HandshakeFailed)

    run(main)


def test_an_expired_certificate_ends_the_handshake_with_the_reason(run, authority):
    late, fresh = authority.member(lifetime_s=-10), authority.member()

    async def main():
        here, _ = await both(fresh.contexts.client, late.contexts.server)
        assert "that peer's certificate has expired" in str(here)
        _, there = await both(late.contexts.client, fresh.contexts.server)
        assert "that peer's certificate has expired" in str(there)

    run(main)


def test_a_certificate_issued_by_an_ordinary_member_is_refused(run, authority):
    member, fresh = authority.member(), authority.member()
    made = authority.member(by=member)

    async def main():
        here, _ = await both(fresh.contexts.client, made.contexts.server)
        assert isinstance(here, HandshakeFailed)
        _, there = await both(made.contexts.client, fresh.contexts.server)
        assert isinstance(there, HandshakeFailed)

    run(main)


@pytest.mark.parametrize("server_side", [False, True])
def test_a_handshake_with_a_faulty_peer_fails_in_time(run, authority, server_side):
    one = authority.member().contexts
    context = one.server if server_side else one.client

    async def main():
        near, far = trio.testing.memory_stream_pair()
        async with far:
            with pytest.raises(HandshakeFailed, match="no TLS handshake in time"):
                await tls_handshake(near, context, server_side=server_side)
        assert trio.current_time() == HANDSHAKE_S
        near, far = trio.testing.memory_stream_pair()
        await far.send_all(b"GET / HTTP/1.1\r\n\r\n" + bytes(1000))
        async with far:
            with pytest.raises(HandshakeFailed):
                await tls_handshake(near, context, server_side=server_side)
        near, far = trio.testing.memory_stream_pair()
        await far.aclose()
        with pytest.raises(HandshakeFailed, match=r"ended during the TLS handshake|unexpected eof"):
            await tls_handshake(near, context, server_side=server_side)

    run(main)


# Overlays on loopback.


@asynccontextmanager
async def peer(authority, owner, *, remembered=(), registrar=None):
    """The overlay of the member `owner`, with a recording listener."""
    listener = RecordingListener()
    async with open_overlay(
        MemberEntry(owner.peer_id, "somebody", (), 1, False, -1),
        lambda overlay: RunningPeer(overlay, listener, None, registrar),
        network_id=authority.network,
        listen="127.0.0.1:0",
        advertise=(),
        network=Tls(Tcp(loopback_only=True), owner.contexts),
        profile=PROFILES["local"],
        rng=random.Random(1),
        remembered=remembered,
        signer=MemberSigner(owner.key, owner.chain, authority.certificate),
    ) as running:
        running.overlay.listener = listener
        yield running.overlay


async def until(condition, limit_s=8.0):
    with trio.fail_after(limit_s):
        while not condition():  # noqa: ASYNC110 — of any part
            await trio.sleep(0.01)


def test_members_link_over_tls_and_know_each_other(run, authority):
    one, two = authority.member("founder"), authority.member()

    async def main():
        async with peer(authority, one) as first, peer(authority, two) as second:
            assert first.address.startswith("wss://127.0.0.1:")
            assert await second.join(first.address) == one.peer_id
            ids = {one.peer_id, two.peer_id}
            await until(lambda: all(
                {r.peer_id for r in p.members.live()} == ids for p in (first, second)
            ))  # fmt: skip
            assert first.links.keys() == {two.peer_id}

    run(main, jump=False, limit_s=20)


def test_a_member_of_another_network_is_refused_with_the_reason(run, authority, other):
    one, two = authority.member("founder"), other.member("founder")

    async def main():
        async with peer(authority, one) as first, peer(other, two) as second:
            with pytest.raises(JoinFailed, match="not of this network") as failure:
                await second.join(first.address)
            assert failure.value.kind == "unreachable"
            assert not first.links

    run(main, jump=False, limit_s=20)


def test_a_client_without_a_certificate_cannot_open_links(run, authority):
    one = authority.member("founder")

    async def ask(address, path):
        host, port = split_address(address)
        stream = await trio.open_tcp_stream(host, port)
        line = await tls_handshake(
            stream, anonymous_context(authority.certificate), server_side=False
        )
        async with open_client(
            line.stream, host="x", path=path, max_message_bytes=MAX_CONTROL_BYTES
        ):
            pass

    async def main():
        async with peer(authority, one) as first:
            for path in (CONTROL_PATH, DATA_PATH, ENROL_PATH, "/"):
                with pytest.raises(HandshakeFailed, match=r"404|reject"):
                    await ask(first.address, path)
        async with peer(authority, one, registrar=object()) as issuer:
            for path in (CONTROL_PATH, DATA_PATH, "/"):
                with pytest.raises(HandshakeFailed, match=r"404|reject"):
                    await ask(issuer.address, path)

    run(main, jump=False, limit_s=20)


def test_another_peer_than_dialled_gets_a_link_only_if_it_is_not_known_as_live(
    run, authority, caplog
):
    caplog.set_level(logging.DEBUG, "gossipd.overlay")
    one, two, away = authority.member("founder"), authority.member(), authority.member()

    async def main():
        async with peer(authority, two) as second:
            signer = MemberSigner(away.key, away.chain, authority.certificate)
            record = signer.entry(MemberEntry(away.peer_id, "a", (second.address,), 1, False, -1))
            known = [Member(record, State.ALIVE)]
            async with peer(authority, one, remembered=known) as first:
                await until(lambda: first.links)
                assert list(first.links) == [two.peer_id]
                link = first.links[two.peer_id]
                words = f"another peer answers there: {short(two.peer_id)}"
                await until(lambda: words in caplog.text)
                assert first.links == {two.peer_id: link}

    run(main, jump=False, limit_s=20)
