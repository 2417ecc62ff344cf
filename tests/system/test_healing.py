"""Real daemons and scripts under a plan: what a return costs, and owners behind routers."""

import shlex
import sys

from tests.system.namespaces import open_internet
from tests.system.swarm import open_swarm
from tests.system.waiting import wait_until

WEIGHTS = 300 * 300
SCRIPT = """
import time, torch, gossipd
torch.manual_seed(0)
model = torch.nn.Linear(300, 300, bias=False)
optimizer = torch.optim.AdamW(model.parameters(), 1e-4)
torch.seed()
peer = gossipd.attach(model, optimizer)
while not peer.finished:
    x = torch.randn(8, 300)
    optimizer.zero_grad()
    (model(x) - x).square().mean().backward()
    optimizer.step()
    time.sleep(0.02)
    peer.step()
"""
JOB = 'model.name = "script"\nplan.bits = 3\ntraining.rounds = 100000\ntraining.min_peers = {}\n'
TRAIN = ("--approve", "--train", shlex.join([sys.executable, "-c", SCRIPT]))
WAIT_S = 180


def rows(peer):
    return peer.call("metrics.get", limit=1000)["history"]


def await_partners(peer, count):
    def has_them():
        return [row["mixed"] for row in rows(peer)[-5:]] == [count] * 5

    wait_until(has_them, WAIT_S, f"five exchanges with {count} partners")


def test_a_return_costs_the_others_at_most_four_models(tmp_path_factory):
    with open_swarm(tmp_path_factory.mktemp("h"), *TRAIN) as swarm:
        *others, last = swarm.found(4)
        others[0].call("job.submit", toml=JOB.format(3))
        await_partners(others[0], 3)
        last.call("node.stop")
        last.process.wait(WAIT_S)
        await_partners(others[0], 2)
        away = rows(others[0])[-1]["round"]
        swarm.start(last.name)
        await_partners(others[0], 3)

        since = [row for peer in others for row in rows(peer) if row["round"] > away]
        assert all(row["plan"]["bits"] for row in since)
        # A round's compressed slices are about a sixth of a model, so they leave no whole one.
        models = sum(row["bytes_sent"] // (4 * WEIGHTS) for row in since)
        print(f"{models} models")
        assert models <= 4


def test_two_owners_behind_routers_mix_with_each_other_from_the_first_round(tmp_path_factory):
    folder = tmp_path_factory.mktemp("h")
    with open_internet(0.02) as internet, open_swarm(folder, "--listen", "*:0", *TRAIN) as swarm:
        founder = swarm.start("hub", prefix=internet.public().prefix)
        founder.call("job.submit", toml=JOB.format(3))
        for kind in ("random", "drop"):
            hidden = swarm.start(
                kind, "--join", founder.ticket, prefix=internet.home(kind)[0].prefix
            )
        await_partners(hidden, 2)
        assert {(row["mixed"], row["plan"]["bits"]) for row in rows(hidden)} == {(2, 3)}
