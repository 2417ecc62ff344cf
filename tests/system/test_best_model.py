"""Real daemons whose scripts choose one best model together."""

import json
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
from safetensors.numpy import load_file

from cli.local.daemons import local_peer
from gossipd.launch import module_command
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
FOLDS = """
import numpy as np, gossipd
for target in (2, 4):
    model = {"w": np.zeros(1, np.float32)}
    evaluate = lambda: {"loss": abs(model["w"][0] - target), "records": 20}
    peer = gossipd.attach(model, run=f"to{target}", evaluate=evaluate, best="loss")
    while not peer.finished:
        model["w"] += 1
        peer.step()
    peer.load_best()
    print(model["w"][0])
"""
WARM_UP = """
import copy, torch, gossipd
model = torch.nn.Linear(1, 1, bias=False)
model.weight.data.zero_()
average = copy.deepcopy(model)
def evaluate():
    if model.weight.item() <= 2:
        average.load_state_dict(model.state_dict())
    return {"score": average(torch.ones(1)).item(), "records": 20}
peer = gossipd.attach(model, evaluate=evaluate, best="score")
while not peer.finished:
    model.weight.data += 1
    peer.step()
print(peer.load_best(), model.weight.item())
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
    assert tensors.keys() == {"w", "noise", "order"}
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


def test_a_late_joiner_scores_the_earlier_best_model_and_counts_after_its_loss(owners):
    (hold := owners.folder / "hold-14").touch()
    owners.found("rounds = 30\nmin_peers = 2\nevaluate_every = 11", partners=["bob"])
    alice = owners.peers["alice"]
    wait_until(lambda: alice.call("train.status")["round"] == 13, LIMIT_S, "round 13")
    carol = owners.start("carol", "--join", alice.ticket, "--approve")
    wait_until(lambda: carol.call("train.status")["state"] == "training", LIMIT_S, "carol")
    (later_hold := owners.folder / "hold-26").touch()
    hold.unlink()

    def has_all_scores():
        return (alice.call("train.status")["best"] or {}).get("owners") == [*RECORDS]

    wait_until(has_all_scores, LIMIT_S, "carol's score")
    carol.process.kill()
    later_hold.unlink()
    for name in ("alice", "bob"):
        assert (owners.loaded(name)["round"], owners.loaded(name)["owners"]) == (11, [*RECORDS])
    assert owners.exported("alice")[1]["figures"]["loss"] == pytest.approx(pooled_loss(-11))


def test_the_best_model_survives_a_change_of_the_job(owners):
    (hold := owners.folder / "hold-12").touch()
    training = "rounds = 16\nevaluate_every = 1\nmin_peers = 2"
    owners.found(training, partners=["bob"])
    alice = owners.peers["alice"]
    wait_until(lambda: alice.call("train.status")["round"] == 11, LIMIT_S, "round 11")
    changed = alice.call("job.submit", toml=JOB.format("", f"{training}\npatience = 50"))
    bob = owners.peers["bob"]
    wait_until(lambda: bob.call("job.show")["run"] == changed["run"], LIMIT_S, "the new version")
    hold.unlink()
    for name in ("alice", "bob"):
        loaded = owners.loaded(name)
        assert (loaded["round"], loaded["owners"], loaded["own_steps"]) == (7, ["alice", "bob"], 7)
    assert owners.exported("alice") == owners.exported("bob")
    run = alice.call("job.runs")["runs"][0]
    assert (run["best"]["round"], run["best"]["has_model"]) == (7, True)
    assert run["best"]["candidates"] >= 16


def test_an_owner_that_cannot_store_candidates_delays_no_other_owner(owners):
    (hold := owners.folder / "hold-4").touch()
    owners.found("rounds = 12\nmin_peers = 2\nevaluate_every = 1", partners=["bob"])
    alice, bob = owners.peers.values()
    wait_until(lambda: (owners.folder / "held-bob").exists(), LIMIT_S, "round 4")
    assert bob.call("train.status")["best"] is not None
    (candidates,) = owners.folder.glob("bob/checkpoints/*/candidates")
    candidates.rename(owners.folder / "moved")
    candidates.write_bytes(b"")  # nothing can be written below a file
    hold.unlink()
    wait_until(lambda: any("round" in line for line in owners.lines("alice")), 60, "alice's end")
    assert (owners.loaded("alice")["round"], owners.loaded("alice")["owners"]) == (
        7,
        ["alice", "bob"],
    )
    assert alice.call("job.runs")["runs"][0]["best"]["round"] == 7
    assert bob.call("train.status")["best"] is None  # and not its outdated choice


def test_a_plan_with_long_turns_keeps_the_choice_and_shared_integers(owners):
    plan = "plan = {bits = 4, rounds = 3, overlap = 1}"
    owners.found("rounds = 30\nmin_peers = 3\nevaluate_every = 5", top=plan)
    for name in RECORDS:
        assert owners.loaded(name)["round"] in (15, 16, 17)  # the end of the turn with round 15
        assert owners.loaded(name)["owners"] == [*RECORDS]
    assert owners.exported("alice") == owners.exported("bob") == owners.exported("carol")
    assert sorted(load_file(owners.folder / "bob.safetensors")["order"]) == [*range(1000)]


def test_an_owner_that_is_killed_under_a_plan_returns_to_the_same_choice(owners):
    plan = "plan = {bits = 4, rounds = 3, overlap = 1}"
    (hold := owners.folder / "hold-26").touch()
    (start := owners.folder / "hold-2").touch()
    owners.found("rounds = 120\nmin_peers = 2\nevaluate_every = 5", top=plan)
    alice, carol = owners.peers["alice"], owners.peers["carol"]
    wait_until(lambda: carol.call("train.status")["state"] == "training", LIMIT_S, "carol")
    (owners.folder / "kill-carol").write_text(json.dumps({"round": 8, "pid": carol.process.pid}))
    start.unlink()
    assert carol.process.wait(LIMIT_S) == -signal.SIGKILL
    wait_until(lambda: alice.call("train.status")["round"] >= 21, LIMIT_S, "round 21")
    carol = owners.start("carol")

    def has_asked_for_a_model():  # the state may last too short for a poll to see it
        return any(row["data"]["state"] == "bootstrapping" for row in carol.events("train.state"))

    wait_until(has_asked_for_a_model, LIMIT_S, "carol")
    hold.unlink()
    choices = [(owners.loaded(name)["round"], owners.loaded(name)["owners"]) for name in RECORDS]
    assert choices == [(choices[0][0], [*RECORDS])] * 3
    assert owners.exported("alice") == owners.exported("bob") == owners.exported("carol")


def test_an_owner_that_comes_after_the_end_gets_the_same_model(owners):
    owners.found("rounds = 12\nmin_peers = 2\nevaluate_every = 1", partners=["bob"])
    assert owners.loaded("alice")["round"] == owners.loaded("bob")["round"] == 7
    owners.start("carol", "--join", owners.peers["alice"].ticket, "--approve")
    assert (owners.loaded("carol")["round"], owners.loaded("carol")["owners"]) == (
        7,
        ["alice", "bob"],
    )
    assert owners.exported("carol")[0] == owners.exported("alice")[0]


def test_a_script_that_asks_for_an_ended_run_gets_its_best_model_again(owners):
    training = "rounds = 6\nevaluate_every = 1\nmin_peers = 1"
    (owners.folder / "job.toml").write_text(JOB.format("", training))
    (owners.folder / "folds.py").write_text(FOLDS)
    command = [*module_command("cli.gossipd"), "run", "--data-dir=alice", "--job=job.toml"]
    for _ in range(2):
        done = subprocess.run([*command, "folds.py"], capture_output=True, text=True, check=True)
        assert done.stdout.split() == ["2.0", "4.0"]
    assert "this run has ended earlier" in done.stderr


def test_an_averages_warm_up_does_not_choose_the_best_model(owners):
    training = "rounds = 6\nevaluate_every = 1\nmin_peers = 1"
    (owners.folder / "job.toml").write_text(JOB.format("", training))
    (owners.folder / "average.py").write_text(WARM_UP)
    command = [*module_command("cli.gossipd"), "run", "--data-dir=alice", "--job=job.toml"]
    done = subprocess.run([*command, "average.py"], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["None", "6.0"]
    assert "no best model was chosen" in done.stderr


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
