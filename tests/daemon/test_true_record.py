"""An owner's record names the rounds whose steps are in the final model."""

import random
import time
from functools import partial
from types import SimpleNamespace

import pytest
import torch
import trio

import gossipd
from tests.daemon import unreliable_peers
from tests.daemon.test_healing import befall, end, no_relays, reach  # noqa: F401 (a fixture)
from tests.daemon.test_plans import STEPS, lines_of, small_model  # noqa: F401 (a fixture)
from tests.daemon.test_streaming import Network
from tests.daemon.unreliable_peers import begin, finish
from tests.daemon.worlds import seeds

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

OWNERS = 3
ROUNDS = 24
COPIES = 128  # of each mark, all over the model, so that every fragment has some


class Script(unreliable_peers.Script):
    """Each step adds 1 to the weights that stand for its owner and its round."""

    def run(self):
        self.marks = torch.zeros(COPIES, OWNERS, ROUNDS, requires_grad=True)
        optimizer = torch.optim.SGD([self.marks], 1.0)
        while not (self.folder / "control.script").exists() and not self.is_killed:
            time.sleep(0.002)
        try:
            self.peer = gossipd.attach({"marks": self.marks}, optimizer, data_dir=self.folder)
        except (gossipd.NotRunning, gossipd.Refused):
            assert self.is_killed
            return
        while not (self.peer.finished or self.is_killed):
            self.marks.grad = torch.zeros_like(self.marks)
            self.marks.grad[:, self.owner.number % OWNERS, self.peer.round - 1] = -1
            optimizer.step()
        self.peer.close()


def check_record(network):
    model = network.owners[0].peer.model().view(COPIES, OWNERS, ROUNDS)
    for owner in network.owners:
        steps = OWNERS * model[:, owner.number % OWNERS].mean(0)
        tally = owner.peer.job.local.contribution.tally
        print(owner.name, steps.round().tolist(), tally)
        assert steps.max() < 2 * STEPS  # no round is in the model twice
        assert owner.peer.progress.position.round == ROUNDS
        # A turn that an absence interrupts may leave a leg or two in the model.
        assert (steps > STEPS / 2).sum() <= tally.rounds - tally.unmixed_rounds <= (steps > 1).sum()


def network_of(**training):
    plan = {"bits": 8.0, "rounds": 1, "fragments": 4}
    lines = lines_of("abc", 0.5)
    network = Network(lines, rounds=ROUNDS, plan=plan, algorithm="dpsgd", training=training)
    for owner in network.owners:
        owner.script_class = Script
    return network


def drawn(seed):
    draw = random.Random(seed)
    event = draw.choice(["cut", "restart", "pause", "hang"])
    return event, draw.randint(10, 21), round(draw.uniform(2, 12), 1)


IN_LAST_TURN = [("restart", 19, 6), ("restart", 19, 7)]
IN_MERGE = [("restart", 19, 9), ("cut", 19, 11)]


@pytest.mark.parametrize(
    ("event", "round", "lasts_s"), [*IN_LAST_TURN, *IN_MERGE, *map(drawn, seeds(2))]
)
async def test_an_owner_is_away_and_returns(peers, event, round, lasts_s):
    network = network_of(min_peers=2)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], round)
        await befall(start, network.owners, event, lasts_s)
        await end(network.owners)
        check_record(network)


@pytest.mark.parametrize("checkpoint_every", [4, 100])
async def test_the_metrics_lack_the_rounds_that_all_owners_have_lost(peers, checkpoint_every):
    network = network_of(checkpoint_every=checkpoint_every)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], 7)
        await trio.sleep(0.6)
        for owner in network.owners:
            owner.crash()
        first, *others = network.owners
        await first.start(partial(start, by=SimpleNamespace(overlay=SimpleNamespace(address=""))))
        for owner in others:
            await owner.start(partial(start, by=first.peer))
        await finish(network.owners, 200)
        for owner in network.owners:
            rows = (await owner.peer.call("metrics.get"))["history"]
            rounds = [row["round"] for row in rows if row["merged"] is None]
            assert rounds == list(range(1, ROUNDS + 1))
