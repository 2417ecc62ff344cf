"""Connections through another member: what a member in between cannot do."""

from types import SimpleNamespace

import pytest
import trio

from overlay.addresses import relayed_address
from overlay.links.rate_limits import PUNCH, PeerRates
from overlay.links.relays import Relay, RelayedNetwork, may_meet
from overlay.transport.websocket import Tcp
from overlay.wire.messages import Ring
from tests.overlay.memory_network import open_cluster, until

RELAY, TARGET = "a" * 52, "b" * 52


@pytest.mark.parametrize("addresses", [(), ("garbage",), ("wss://nowhere:none",)])
def test_a_relay_without_a_usable_address_is_an_error_of_the_connection(addresses):
    network = RelayedNetwork(
        Tcp(), lambda relay, only_reached: addresses, my_id="c" * 52, ring=None
    )
    with pytest.raises(OSError, match="relay aaaa"):
        trio.run(network.connect, relayed_address(RELAY, TARGET))


def test_rings_for_nobody_cost_neither_side_its_link(member):
    async def main():
        async with open_cluster(member) as cluster:
            first, second = await cluster.grow(2)
            link = first.overlay.links[second.id]
            for number in range(40):
                link.put(Ring(number.to_bytes(16, "big")))
            await trio.sleep(0.5)
            await until(cluster.settled)
            assert first.overlay.links[second.id] is link

    trio.run(main)


@pytest.mark.parametrize(
    ("host", "relay", "good"),
    [
        ("198.51.100.7", "198.51.100.1", True),
        ("2001:db8::7", "2001:db8::1", True),
        ("10.0.0.7", "10.0.0.1", True),  # all of them in one company
        ("192.168.1.7", "198.51.100.1", False),  # a machine beside this one
        ("127.0.0.1", "10.0.0.1", False),
        ("0.0.0.0", "10.0.0.1", False),
        ("224.0.0.1", "198.51.100.1", False),
    ],
)
def test_a_relay_cannot_name_hosts_that_it_has_not_seen(host, relay, good):
    assert may_meet(host, relay) is good


def test_a_neighbour_can_make_this_peer_dial_only_now_and_then():
    rates = PeerRates()
    dialled = sum(not rates.count(PUNCH, 1, second) for second in range(600))
    assert dialled <= 80


@pytest.mark.parametrize(
    ("own", "others", "refusal"),
    [(1, 6, ""), (2, 0, "has too many connections of you"), (0, 8, "has too many connections")],
)
def test_a_relay_limits_all_connections_and_those_of_one_member(own, others, refusal):
    relay = Relay(None, {TARGET: None}, lambda peer: True, SimpleNamespace(relayed=8))
    relay._callers.update(caller=own, others=others)

    async def call():
        return relay._refusal(TARGET, "caller")

    assert trio.run(call) == refusal
