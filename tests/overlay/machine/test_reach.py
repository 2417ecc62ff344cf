"""Peers that nobody can dial, in a simulated network: members through which others reach them, and
direct ways that open later."""

import itertools

import pytest

from overlay.addresses import punched_address, relayed_address
from overlay.machine.events import Arrived, Dial, LinkUp, Received, Wake
from overlay.machine.reach import RELAYS
from overlay.membership.signatures import NoSigner
from overlay.wire.messages import Heartbeat
from tests.overlay.one_machine import make_machine, of


@pytest.fixture
def homes(make_world):
    """homes(public, hidden): a network that began with its public peers."""

    def make(public, hidden, **options):
        world = make_world(seed=5, **options)
        for number in range(public + hidden):
            if number >= public:
                world.hidden.add(world._member(number).peer_id)
            world.start(number, seeds=() if number == 0 else (0,))
            world.run(0.1)
        world.run(25.0)
        return world

    return make


def relays(world, number):
    """Through whom a peer says that it is reached."""
    numbers = {peer.id: peer.number for peer in world.peers.values()}
    return {numbers[relay] for relay in world.peers[number].machine.table.me.relays}


def test_hidden_peers_announce_two_others_and_are_linked_through_them(homes):
    world = homes(3, 9)
    assert world.converged(), world
    for number in range(3):
        assert relays(world, number) == set()
        assert world.peers[number].machine.reach.is_hidden is False
    for number in range(3, 12):
        assert len(relays(world, number)) == RELAYS
        assert relays(world, number) <= {0, 1, 2}
    assert world.heard("member.dead") == []


def test_hidden_peers_reach_each_other_without_a_common_neighbour(homes):
    """With 30 peers, most pairs of neighbours have no neighbour in common that others can dial."""
    world = homes(4, 26)
    assert world.converged(), world


def test_a_relay_that_dies_is_replaced(homes):
    world = homes(3, 9)
    world.kill(1)
    assert world.run_until(lambda: world.believed(1, "dead"), 10.0) is not None
    world.run(10.0)
    assert all(relays(world, number) == {0, 2} for number in range(3, 12))
    assert world.converged(), world
    assert {said.about for said in world.heard("member.dead")} == {world.peers[1].id}


def test_a_peer_that_can_be_dialled_again_needs_no_others(homes):
    world = homes(2, 4)
    peer = world.peers[5]
    assert relays(world, 5)
    world.hidden.discard(peer.id)
    peer.machine.describe_me(world.now, addresses=(peer.address, "wss://router:1"))
    world.run(10.0)
    assert relays(world, 5) == set()
    assert peer.machine.reach.is_hidden is False


def test_members_that_pass_on_nothing_are_no_relays(make_world):
    world = make_world(seed=5)
    for number in range(6):
        if number > 2:
            world.hidden.add(world._member(number).peer_id)
        world.start(number, seeds=() if number == 0 else (0,))
        world.peers[number].machine.reach.passes_on = number != 1
        world.run(0.1)
    world.run(25.0)
    assert all(relays(world, number) == {0, 2} for number in range(3, 6))


def test_direct_ways_are_tried_less_and_less_often(homes):
    world = homes(1, 2)
    hidden = {world.peers[1].id, world.peers[2].id}
    world.run(600.0)
    tried = [
        at - 1000.0
        for at, _, dial in world.dialled
        if dial.target in hidden and dial.addresses[0].startswith("punch://")
    ]
    assert 3 <= len(tried) <= 8, tried
    gaps = [after - before for before, after in itertools.pairwise(tried)]
    assert gaps == sorted(gaps)


def test_a_hidden_member_is_called_before_its_own_addresses_are_tried(homes, member):
    world = homes(2, 2)
    reach, target = world.peers[2].machine.reach, world.peers[3]
    record = target.machine.table.me
    ways = [relayed_address(relay, target.id) for relay in record.relays]
    found = list(reach.ways_to(target.id, record.addresses))
    assert found == [*ways, target.address]
    assert list(reach.ways_to(target.id, record.addresses, with_relays=False)) == [target.address]
    # An improvement of a live link has its own addresses.
    punched = punched_address(world.peers[0].id, target.id)
    assert list(reach.routes(Dial(target.id, (punched,), 3.0))) == [punched]


def test_a_member_that_this_peer_has_reached_is_not_called_through_others(homes):
    world = homes(2, 2)
    reach, target = world.peers[2].machine.reach, world.peers[0]
    assert reach.is_reached(target.id)
    assert list(reach.ways_to(target.id, (target.address,))) == [target.address]


def test_each_change_of_the_addresses_is_tried_by_the_others(homes):
    world = homes(6, 0)
    peer = world.peers[1]
    home = peer.machine.table.me.addresses
    for addresses, is_hidden in ((("wss://nowhere:1",), True), (home, False)):
        world.perform(peer, peer.machine.describe_me(world.now, addresses=addresses))
        world.run(10.0)
        assert peer.machine.reach.is_hidden is is_hidden
        assert bool(relays(world, 1)) is is_hidden


def test_a_peer_whose_port_closes_later_notices_it(homes):
    world = homes(6, 0)
    world.hidden.add(world.peers[5].id)
    world.cut_off(5)
    world.run(6.0)
    world.restore(5)
    world.run(30.0)
    assert len(relays(world, 5)) == RELAYS
    assert world.converged(), world


def test_a_joiner_that_arrives_before_its_record_has_arrived(member):
    machine, joiner = make_machine(member, signer=NoSigner(member(0).peer_id)), member(1)
    machine.handle(Arrived(joiner.peer_id), 0.9)
    machine.handle(Wake(), 1.0)  # the heartbeat between its TLS handshake and its hello
    machine.handle(LinkUp(joiner, machine.table.digest, ""), 1.1)
    for now in range(2, 10):
        machine.handle(Received(joiner.peer_id, Heartbeat(machine.table.digest)), float(now))
        machine.handle(Wake(), float(now))
    assert machine.reach.is_hidden is False


def test_a_direct_way_that_breaks_again_and_again_is_tried_less_and_less_often(member):
    machine, relay = make_machine(member, signer=NoSigner(member(0).peer_id)), member(1)
    home = member(2, addresses=("wss://192.168.1.5:1", f"relay://{relay.peer_id}"))
    machine.handle(LinkUp(relay, 0, relay.peer_id), 0.0)

    def up(way, now):
        machine.handle(LinkUp(home, 0, home.peer_id, way=way), now)

    up("relayed", 0.0)
    tried, breaks_at = 0, 1e9
    for tenth in range(1, 3000):
        now = tenth / 10
        if now >= breaks_at:
            up("relayed", now)
            breaks_at = 1e9
        effects = machine.handle(Wake(), now)
        for peer in machine.links:
            effects += machine.handle(Received(peer, Heartbeat(machine.table.digest)), now)
        if any(dial.target == home.peer_id for dial in of(Dial, effects)):
            tried += 1
            up("punched", now)
            breaks_at = now + 5
    assert 3 <= tried <= 6


def test_without_certificates_nobody_is_judged(member):
    machine = make_machine(member)
    machine.handle(Arrived("a" * 52), 1.0)
    assert machine.reach.beat(100.0) == []
    assert machine.reach.is_hidden is None
