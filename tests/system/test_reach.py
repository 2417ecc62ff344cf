"""Peers in homes of their own, behind routers of different kinds."""

import pytest

from tests.system.namespaces import open_internet
from tests.system.swarm import declared_dead, open_swarm
from tests.system.waiting import wait_until

LINKED_S, DIRECT_S = 20.0, 30.0


@pytest.fixture
def meet(tmp_path_factory):
    """meet(kind, other): two peers behind such routers, which joined a public one; the way of their
    link, as soon as it is no longer `but`."""

    def run(*kinds, but):
        folder = tmp_path_factory.mktemp("r")
        with open_internet(0.005) as internet, open_swarm(folder, "--listen", "*:0") as swarm:
            founder = swarm.start("hub", "--no-learner", prefix=internet.public().prefix)
            join = ("--no-learner", "--join", founder.ticket)
            one, other = (
                swarm.start(kind, *join, prefix=internet.home(kind)[0].prefix) for kind in kinds
            )

            def way():
                found = one.call("node.status")["connections"].get(other.peer_id)
                return found["way"] if found else ""

            wait_until(way, LINKED_S, "a link")
            wait_until(lambda: way() not in ("", but), DIRECT_S, "the way")
            assert declared_dead([founder, one, other]) == set()
            return way(), founder.call("node.doctor")["findings"]

    return run


def test_two_peers_behind_routers_that_keep_ports_are_linked_directly(meet):
    way, _ = meet("drop", "refuse", but="relayed")
    assert way == "punched"


def test_two_peers_behind_routers_with_random_ports_are_linked_through_a_third_one(meet):
    way, findings = meet("random", "drop", but="direct")
    assert way == "relayed"
    assert not [finding for finding in findings if finding["state"] == "problem"]


def test_a_router_that_forwards_ports_makes_its_peer_reachable(meet):
    way, _ = meet("upnp", "random", but="relayed")
    assert way == "direct"


def test_somebody_at_home_invites_somebody_in_another_home(tmp_path_factory):
    """Without any public machine."""
    folder = tmp_path_factory.mktemp("r")
    with open_internet(0.005) as internet, open_swarm(folder, "--no-learner") as swarm:
        homes = [internet.home(kind)[0] for kind in ("upnp", "drop")]
        founder = swarm.start("founder", "--listen", "*:0", prefix=homes[0].prefix)
        invited = founder.call("network.invite")
        assert invited["warning"] == ""
        friend = swarm.start("friend", "--join", invited["ticket"], prefix=homes[1].prefix)
        wait_until(lambda: friend.call("node.status")["neighbours"], LINKED_S, "a link")


def test_a_ticket_that_works_at_home_only_says_so(tmp_path_factory):
    folder = tmp_path_factory.mktemp("r")
    with open_internet() as internet, open_swarm(folder, "--no-learner") as swarm:
        (home,) = internet.home("drop")
        founder = swarm.start("founder", "--listen", "*:0", prefix=home.prefix)
        warning = founder.call("network.invite")["warning"]
        assert "no router forwards a port to this daemon" in warning
