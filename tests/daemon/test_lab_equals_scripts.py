"""A script ends with the same model in the laboratory and at whole nodes in virtual time."""

import functools
import importlib
import time

import pytest

from learner.job.reading import job_from_table
from learner.lab import Conditions, Weights
from learner.lab.script_run import run_script
from learner.lab.scripts.script import Script
from tests.daemon import fixed_script, unreliable_peers

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

RING = {"gossip": {"topology": "ring"}}
BITS = {"plan": {"bits": 3.0}}
STREAMED = {"plan": {"bits": 3.0, "rounds": 2, "fragments": 4}}
# Its merge would round at random, with other numbers in the laboratory.
TOP_K = {"algorithm": "dpsgd", "gossip": {"wire": "topk"}, "training": {"merge": "never"}}
CASES = {
    "default": ({}, ""),
    "bits": (BITS, ""),
    "spans": ({"plan": {"rounds": 3}}, ""),
    "overlap": ({"plan": {"overlap": 3}}, ""),
    "bits, spans and overlap": ({"plan": {"bits": 3.0, "rounds": 2, "overlap": 13}}, ""),
    "streamed": (STREAMED, ""),
    "streamed dpsgd": (STREAMED | {"algorithm": "dpsgd"}, ""),
    "streamed, with scaled steps": (STREAMED, "sgd"),
    "streamed, with an early end": (STREAMED, "ends"),
    "a ring with bits": (RING | BITS, ""),
    "delay": ({"training": {"delay": 3}}, ""),
    "top-k": (TOP_K, ""),
    "an early end": ({}, "ends"),
    "an early end with bits": (BITS, "ends"),
    "an early end on a ring": (RING, "ends"),
    "an early end on a ring with bits": (RING | BITS, "ends"),
    "a turn that is held back": ({}, "wrecks"),
    "scaled steps with bits": (BITS, "sgd"),
    "scaled steps on a ring": (RING, "sgd"),
    "scaled steps with an overlap": ({"plan": {"overlap": 3}}, "sgd"),
    "two kinds of optimizer": ({}, "other optimizer"),
}
IN_THE_GATE = ("default", "streamed", "bits, spans and overlap", "an early end on a ring with bits")


class ScriptThread(unreliable_peers.Script):
    def run(self):
        while not (self.folder / "control.script").exists():
            time.sleep(0.002)
        fixed_script.train(self.owner.number, self.owner.trouble, data_dir=self.folder)


class Owner(unreliable_peers.Owner):
    def __init__(self, name, job, trouble):
        super().__init__(name, job)
        self.trouble = trouble

    async def start(self, start):
        await super().start(functools.partial(start, peer_id=self.name * 52))

    async def _start_script(self, between):
        self.script = self.script or ScriptThread(self)


@pytest.mark.parametrize(
    "case",
    [pytest.param(case, marks=pytest.mark.gate) for case in IN_THE_GATE]
    + [case for case in CASES if case not in IN_THE_GATE],
)
async def test_the_laboratory_ends_with_the_model_of_whole_nodes(peers, case, monkeypatch):
    sections, trouble = CASES[case]
    training = {"rounds": 8, "min_peers": 4, "evaluate_every": 8, **sections.get("training", {})}
    # A script asks for this weighting through the control API, which nodes in memory lack.
    table = {"model": {"name": "script"}, "algorithm": {"weighting": "samples"}}
    table |= {"partition": {"parts": 4}, **sections}
    job = job_from_table(table | {"training": training}, source="test")
    owners = [Owner(name, job, trouble) for name in "abcd"]
    async with peers() as start:
        await unreliable_peers.begin(start, owners)
        await unreliable_peers.finish(owners)
        live = owners[0].peer.model().clone()
        network = owners[0].peer.overlay.network_id
        rows = owners[-1].peer.saw("train.round")
        assert any(row["own_weight"] == 0 for row in rows) == (trouble in ("ends", "wrecks"))
        status = await owners[0].peer.call("train.status")
        if trouble == "sgd":
            assert status["time"]["step_factor"] < 1

    def graph_of_the_network(job, count, **_):
        return Weights(job, count, names=[owner.peer.id for owner in owners], seed=network)

    monkeypatch.setattr(importlib.import_module("learner.lab.run"), "Weights", graph_of_the_network)
    outcome = run_script(Script(fixed_script.__file__, (trouble,)), job)
    change = (live - outcome.first_weights[0]).norm()
    assert float((outcome.models[0] - live).norm() / change) < 1e-5


@pytest.mark.parametrize(
    "conditions", [Conditions(cuts=((3, 5, 0),)), Conditions(leaves=((3, 1),), joins=((6, 1),))]
)
def test_a_simulated_peer_that_returns_within_a_span_gets_the_joint_model(conditions):
    table = {"model": {"name": "script"}, "partition": {"parts": 3}}
    table |= {"training": {"rounds": 12, "merge": "never"}, "plan": {"bits": 3.0, "rounds": 3}}
    job = job_from_table(table, source="test")
    models = run_script(Script(fixed_script.__file__, ("",)), job, conditions=conditions).models
    assert (models == models[0]).all()
