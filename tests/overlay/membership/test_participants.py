"""Relays in the member table and its graphs. Their records claim that they train."""

import networkx
import pytest

from overlay.membership.neighbours import Neighbourhood
from overlay.membership.participants import Participants
from overlay.membership.table import FORGET_S, Membership
from overlay.topology.mixing_graph import Choice
from overlay.wire.entries import Fate, State


@pytest.fixture
def sites(network):
    return [network.person(number) for number in range(9)]


@pytest.fixture
def relays(network):
    return [network.person(number, is_relay=True) for number in range(100, 140)]


def table_of(me, everybody):
    table = Membership(me.record, signer=me.signer)
    for person in everybody:
        if person is not me:
            table.merge(person.record, 0.0)
    return table


def test_no_query_and_no_job_has_a_relay(network, sites, relays):
    table = table_of(sites[0], sites + relays)
    members = Participants(table)
    without = table_of(sites[0], sites)
    for query in ("entries", "live", "members"):
        assert getattr(members, query)() == getattr(without, query)()
    for query in ("get", "state", "is_live"):
        assert not getattr(members, query)(relays[0].id)
    assert members.live_count == len(sites)
    graph = Neighbourhood(network.id, table)
    graph.set_job("added", Choice(), frozenset(table.live_ids()))
    assert set(graph.learners()) == set(graph.graph("added").learners()) == set(without.live_ids())


def test_sites_stay_connected_among_themselves_between_many_relays(network, sites, relays):
    links = networkx.DiGraph()
    for site in sites:
        graph = Neighbourhood(network.id, table_of(site, sites + relays))
        graph.limit_job("", frozenset())  # no links for a job
        links.add_edges_from((site.id, peer) for peer in graph.wanted)
    assert set(links) == {site.id for site in sites}
    assert networkx.is_strongly_connected(links)
    assert networkx.reciprocity(links) == 1


def test_a_dead_relay_is_remembered_unless_it_is_revoked(network, sites, relays):
    dead, removed = relays[:2]
    table = table_of(sites[0], [dead, removed])
    table.judge(Fate(dead.id, 1, State.DEAD), 0.0)
    table.revoke(network.revocation(removed.id), 0.0)
    assert table.forget(2 * FORGET_S) == [removed.id]
    assert table.relays == {dead.id}
