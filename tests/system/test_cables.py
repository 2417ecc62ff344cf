"""Training over real networks: a network namespace for each daemon, and a cable that is pulled."""

import pytest

from tests.system.namespaces import split_network
from tests.system.swarm import assert_sound, declared_dead, is_whole, open_swarm
from tests.system.waiting import wait_until

START_S, HEALED_S = 60.0, 35.0
ROUNDS_S = 120.0  # for training beside other tests
JOB = """
name = "over a cable"
model.name = "linear"
partition.parts = 3
training = { rounds = 1000000, local_steps = 5, min_peers = 3 }
gossip.topology = "complete"
"""


def round_of(peer):
    return peer.call("train.status")["round"]


def waits(peer):
    return peer.call("train.status")["state"] == "waiting"


def test_daemons_train_over_a_network_and_go_on_when_a_pulled_cable_is_back(tmp_path_factory):
    """Three are needed: while one is cut off, all wait."""
    folder = tmp_path_factory.mktemp("k")
    with split_network(2, 1) as network, open_swarm(folder, "--profile", "local") as swarm:
        pull_and_put_back(swarm, network)


def pull_and_put_back(swarm, network):
    first, second, far = network.left + network.right
    file = swarm.folder / "job.toml"
    file.write_text(JOB)

    def start(name, host, *flags):
        # They find out their addresses themselves.
        return swarm.start(name, "--listen", "*:0", *flags, prefix=host.prefix)

    founder = start("p0", first, "--job", str(file))
    join = ("--join", founder.ticket)
    peers = [founder, start("p1", second, *join), start("p2", far, *join)]
    wait_until(lambda: min(map(round_of, peers)) >= 3, START_S, "three rounds of everybody")
    network.partition()
    wait_until(lambda: declared_dead(peers[:2]) == {"p2"}, START_S, "the far one is missed")
    wait_until(
        lambda: all(p.call("train.status")["state"] == "waiting" for p in peers),
        START_S,
        "all wait",
    )
    at = max(map(round_of, peers))
    network.join()
    wait_until(lambda: is_whole(peers), HEALED_S, "one network again")
    try:
        wait_until(lambda: min(map(round_of, peers)) >= at + 3, ROUNDS_S, "three more rounds")
    except TimeoutError:
        for peer in peers:
            print(peer.name, peer.call("train.status"), peer.log[-1500:])
        raise
    assert_sound(peers)


@pytest.mark.alone
def test_a_peer_whose_address_changes_is_back_at_once(tmp_path_factory):
    folder = tmp_path_factory.mktemp("k")
    with split_network(2, 1) as network, open_swarm(folder, "--profile", "lan") as swarm:
        move(swarm, network)


def move(swarm, network):
    hosts, flags = network.left + network.right, ("--listen", "*:0")
    founder = swarm.start("p0", *flags, prefix=hosts[0].prefix)
    join = (*flags, "--join", founder.ticket)
    peers = [founder, *(swarm.start(f"p{n}", *join, prefix=hosts[n].prefix) for n in (1, 2))]
    wait_until(lambda: is_whole(peers), START_S, "a network")
    moved, others = peers[1], [founder, peers[2]]

    def is_back():
        members = [m for peer in others for m in peer.call("overlay.members") if m["name"] == "p1"]
        return all("10.77.0.99" in str(m["addresses"]) and m["neighbour"] for m in members)

    hosts[1].move("10.77.0.99")
    assert wait_until(is_back, START_S, "the others have links to the new address") < 5
    assert declared_dead(peers) <= {"p1"}
    wait_until(lambda: len(moved.call("node.status")["neighbours"]) == 2, 5, "both links")
