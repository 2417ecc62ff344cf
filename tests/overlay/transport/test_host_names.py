"""The name in the TLS greeting: its form, and that every kind of dial sends it."""

from contextlib import AsyncExitStack

import pytest
import trio

from overlay.addresses import NOWHERE, relayed_address
from overlay.enrolment.preview import ask_for_job
from overlay.enrolment.protocol import enrol
from overlay.identity.keys import new_key
from overlay.links.manager import LiveLinks
from overlay.transport.host_names import server_name
from overlay.transport.websocket import open_unwrapping_nursery
from tests.overlay.authorities import Authority
from tests.overlay.links.test_relay_members import ADDRESS, ListeningStreams, World


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("relay.example.org", "relay.example.org"),
        ("Relay.Example.ORG.", "relay.example.org"),
        ("site_1", "site_1"),
        ("1.2.3.4.example", "1.2.3.4.example"),
        ("Bücher.example", "xn--bcher-kva.example"),
        ("faß.example", "xn--fa-hia.example"),
        ("bücher。example。", "xn--bcher-kva.example"),
        ("192.0.2.7", None),
        ("192.0.2.7.", None),
        ("127.1", None),
        ("0x7f000001", None),
        ("[2001:db8::a]", None),
        ("[fe80::1%eth0]", None),
        (".example", None),
        ("a..example", None),
        ("☃.example", None),
        ("a" * 64 + ".example", None),
        ("a." * 127 + "example", None),
    ],
)
def test_the_name_is_ascii_without_a_trailing_dot_and_never_an_ip_address(host, name):
    assert server_name(f"wss://{host}:443") == name


def record_greetings(member):
    """Return a list that gets the name in each greeting to this member."""
    names = []
    member.contexts.server.sni_callback = lambda _tls, name, _context: names.append(name)
    return names


def test_every_dial_has_the_name_and_a_connection_through_a_relay_has_none(
    tmp_path, run, monkeypatch
):
    monkeypatch.setattr(LiveLinks, "_needs_data_link", lambda *_: True)
    authority = Authority(tmp_path)
    relay = authority.member(is_relay=True)
    founder = authority.member("founder")
    site = authority.member()
    at_relay, at_founder, at_site = map(record_greetings, (relay, founder, site))

    async def main():
        async with open_unwrapping_nursery() as nursery, AsyncExitStack() as stack:
            world = World(authority, ListeningStreams(nursery), stack)
            between = await world.start(relay, ADDRESS)
            hidden = await world.start(founder, NOWHERE)
            reachable = await world.start(site, "wss://site.example.:1")
            await hidden.overlay.join(ADDRESS)
            await reachable.overlay.join(ADDRESS)
            await trio.sleep(30)
            assert hidden.overlay.links[site.peer_id].data is not None
            await ask_for_job(world.streams, world.ticket)
            await enrol(world.streams, world.ticket, new_key())
            way = relayed_address(relay.peer_id, founder.peer_id)
            called = await reachable.overlay.network.open_stream(way)
            await called.aclose()
            rung = await between.overlay.network.connect(way)
            await rung.stream.aclose()
            nursery.cancel_scope.cancel()

    run(main)
    assert set(at_relay) == {"relay"}
    assert set(at_site) == {"site.example"}
    assert set(at_founder) == {None}
