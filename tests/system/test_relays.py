"""Members that nobody can dial: each has a door in front of it that refuses all connections."""

from contextlib import ExitStack

import pytest

from tests.system.proxied import open_proxied
from tests.system.swarm import assert_sound, declared_dead, is_whole, open_swarm
from tests.system.waiting import wait_until

JOB = {
    "model": {"name": "mlp", "options": {"hidden": [600, 600]}},
    "training": {"rounds": 1_000_000, "local_steps": 1, "min_peers": 4},
    "gossip": {"topology": "complete"},
}


def train_together(peers, job=JOB):
    """Train until each has mixed with all others in three rounds, one after the other."""
    peers[0].call("job.submit", job=job)

    def is_mixed(peer):
        rows = peer.call("metrics.get", limit=3)["history"]
        return [row["mixed"] for row in rows] == [len(peers) - 1] * 3

    wait_until(lambda: all(map(is_mixed, peers)), 60, "three whole rounds of everybody")


@pytest.fixture
def closed(tmp_path_factory):
    """closed(count, open_ones): a network in which only the first daemons can be dialled."""
    with ExitStack() as stack:

        def start(count, open_ones):
            folder = tmp_path_factory.mktemp("r")
            swarm = stack.enter_context(open_swarm(folder, "--profile", "local"))
            web = stack.enter_context(open_proxied(swarm, count, seed=1))
            for number in range(open_ones, count):
                web.refuse_from_start(f"p{number}")
            web.found()  # waits until all links are up
            return web

        yield start


@pytest.mark.alone  # it allows no false death
def test_members_that_cannot_be_dialled_train_through_another_one(closed):
    web = closed(4, open_ones=1)
    train_together(web.peers)
    assert declared_dead(web.peers) == set()
    assert_sound(web.peers)


@pytest.mark.alone
def test_a_relay_that_crashes_is_replaced_and_nobody_else_is_declared_dead(closed):
    web = closed(5, open_ones=2)
    founder, *others = web.peers
    founder.kill()
    wait_until(lambda: declared_dead(others) == {"p0"}, 20, "the others know")
    wait_until(lambda: is_whole(others), 20, "the others have all links again")
    assert declared_dead(others) == {"p0"}
    assert_sound(others)


@pytest.mark.alone
def test_a_relay_that_stops_to_answer_costs_nobody_else_its_place(closed):
    web = closed(5, open_ones=2)
    founder, *others = web.peers
    founder.stop()
    try:
        wait_until(lambda: declared_dead(others) == {"p0"}, 30, "the others know")
        wait_until(lambda: is_whole(others), 30, "the others have all links again")
        assert declared_dead(others) == {"p0"}
    finally:
        founder.resume()


@pytest.mark.cold  # a masked sum of peers with different seeds of `hash`
def test_members_that_close_their_doors_later_are_linked_through_another_one(closed):
    web = closed(4, open_ones=4)
    for name in ("p2", "p3"):
        web.proxies[name].refuse()
        web.proxies[name].cut()
    train_together(web.peers, JOB | {"privacy": {"secure_aggregation": True}})  # needs every link
