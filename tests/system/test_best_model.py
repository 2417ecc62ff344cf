"""Real daemons whose scripts choose one best model together."""

import json
import signal
import sys
from contextlib import ExitStack

import pytest
from safetensors.numpy import load_file

from cli.local.daemons import local_peer
from gossipd.system import shell
from learner.metadata.checkpoint_metadata import read_metadata
from learner.metadata.model_figures import EXPORTED
from tests.system import best_script
from tests.system.best_script import RECORDS, loss_at
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix
LIMIT_S = 150.0
JOB = """
algorithm = "dpsgd"
model.name = "script"
{}
[training]
local_steps = 1
guard = false
{}
"""


class Owners:
    def __init__(self, folder, stack):
        self.folder = folder
        self.stack = stack
        self.peers = {}

    def start(self, name, *flags):
        train = ["--train", shell.join([sys.executable, best_script.__file__, name])]
        daemon = local_peer(name, self.folder / name, [*train, *flags])
        self.peers[name] = self.stack.enter_context(daemon)
        return self.peers[name]

    def found(self, training, *, top="", partners=("bob", "carol")):
        (self.folder / "job.toml").write_text(JOB.format(top, training))
        alice = self.start("alice", "--job", "job.toml")
        for name in partners:
            self.start(name, "--join", alice.ticket, "--approve")

    def lines(self, name):
        file = self.folder / f"{name}.jsonl"
        return [*map(json.loads, file.read_text().splitlines())] if file.exists() else []

    def loaded(self, name):
        """Wait for the model that a script loads at its end."""
        wait_until(lambda: any("round" in line for line in self.lines(name)), LIMIT_S, name)
        return self.lines(name)[-1]

    def exported(self, name):
        file = self.folder / f"{name}.safetensors"
        self.peers[name].call("model.export", path=str(file), best=True)
        tensors = {key: values.tobytes() for key, values in load_file(file).items()}
        return tensors, json.loads(read_metadata(file)[EXPORTED])


@pytest.fixture
def owners(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("b")
    monkeypatch.chdir(folder)
    with ExitStack() as stack:
        yield Owners(folder, stack)


def pooled_loss(w, weights=RECORDS):
    return sum(weights[name] * loss_at(name, w) for name in weights) / sum(weights.values())


def test_three_owners_export_the_pooled_choice_although_one_is_killed(owners):
    owners.found("rounds = 30\nmin_peers = 3\nevaluate_every = 2", partners=())
    carol = owners.start("carol", "--join", owners.peers["alice"].ticket, "--approve")
    (owners.folder / "kill-carol").write_text(json.dumps({"round": 18, "pid": carol.process.pid}))
    owners.start("bob", "--join", owners.peers["alice"].ticket, "--approve")
    assert carol.process.wait(LIMIT_S) == -signal.SIGKILL
    owners.start("carol")

    loaded = {name: owners.loaded(name) for name in RECORDS}
    tensors, metadata = owners.exported("alice")
    assert owners.exported("bob") == owners.exported("carol") == (tensors, metadata)
    assert tensors.keys() == {"w", "noise"}
    # The candidates are the joint models of the even rounds. The pooled loss is lowest at -14.65.
    best = min(range(-2, -31, -2), key=pooled_loss)
    assert metadata["figures"] == {"loss": pytest.approx(pooled_loss(best), rel=1e-4)}
    for line in loaded.values():
        assert (line["round"], line["owners"]) == (-best, ["alice", "bob", "carol"])
        assert line["w"] == loaded["alice"]["w"] == pytest.approx(best)
    assert loaded["alice"]["own_steps"] == -best
    status = owners.peers["bob"].call("train.status")["best"]
    assert "on the records of alice, bob, carol" in status["text"]
    assert len([*owners.folder.glob("bob/checkpoints/*/candidates/*")]) <= 3


def test_an_owner_that_comes_after_the_end_gets_the_same_model(owners):
    owners.found("rounds = 12\nmin_peers = 2\nevaluate_every = 1", partners=["bob"])
    assert owners.loaded("alice")["round"] == owners.loaded("bob")["round"] == 7
    owners.start("carol", "--join", owners.peers["alice"].ticket, "--approve")
    assert (owners.loaded("carol")["round"], owners.loaded("carol")["owners"]) == (
        7,
        ["alice", "bob"],
    )
    assert owners.exported("carol")[0] == owners.exported("alice")[0]


def test_patience_follows_the_mean_and_secure_sums_round_its_weights(owners):
    training = "rounds = 100000\nmin_peers = 3\nevaluate_every = 1\npatience = 4"
    owners.found(training, top="privacy.secure_aggregation = true")
    loaded = owners.loaded("alice")
    assert loaded["round"] == 14
    assert loaded["rounds"] < 100_000
    _, metadata = owners.exported("alice")
    rounded = {"alice": 16, "bob": 64, "carol": 128}
    assert metadata["figures"]["loss"] == pytest.approx(pooled_loss(-14, rounded), rel=1e-3)


def test_owners_with_different_models_score_the_same_ones(owners):
    edges = 'gossip = {topology = "static", edges = ["alice bob", "bob carol"]}'
    owners.found("rounds = 24\nmin_peers = 3\nevaluate_every = 7", top=edges)
    for name in RECORDS:
        loaded = owners.loaded(name)
        assert (loaded["round"], loaded["owners"]) == (14, ["alice", "bob", "carol"])
    assert owners.exported("alice") == owners.exported("bob") == owners.exported("carol")
