"""Jobs for scripts that name no algorithm, with the daemons and the scripts of 0.4.0."""

from contextlib import ExitStack

import pytest

from cli.local.daemons import wait_until
from tests.releases.networks import Network, algorithm_at, outcome_of
from tests.releases.programs import RELEASES, TODAY
from tests.releases.test_studies import LIMIT_S

BEFORE = next(release.commit for release in RELEASES if release.version == "0.4.0")
# Each step adds 1 to the weight, with or without a correction. While the file `slow` exists, a step
# takes 0.2 s.
SCRIPT = """
import json, pathlib, time
import torch, gossipd

model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
peer = gossipd.attach(model, optimizer, samples=300)
rounds = []
while not peer.finished:
    rounds.append(peer.round)
    optimizer.zero_grad()
    (-model.weight.sum()).backward()
    optimizer.step()
    if pathlib.Path("slow").exists():
        time.sleep(0.2)
print(json.dumps({"weight": model.weight.item(), "rounds": rounds, "steps": peer.steps_done}))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


@pytest.mark.parametrize("has_begun", [False, True])
def test_an_older_member_joins_a_founder_that_has_scaffold(network, has_begun):
    (network.folder / "slow").touch()
    ann = network.daemon("ann", TODAY, *network.write_job(150, min_peers=1 if has_begun else 2))
    first = network.script(ann, TODAY)
    wait_until(lambda: algorithm_at(ann) == ("scaffold", "samples"), LIMIT_S, "the script's plan")
    if has_begun:
        wait_until(lambda: ann.call("train.status")["round"] >= 3, LIMIT_S, "three rounds")
    bob = network.daemon("bob", BEFORE, "--join", ann.ticket)
    second = network.script(bob, BEFORE)
    wait_until(lambda: bob.call("train.status")["state"] == "training", LIMIT_S, "bob trains")
    (network.folder / "slow").unlink()
    at_ann, errors = outcome_of(first)
    at_bob, _ = outcome_of(second)
    assert algorithm_at(bob) == ("dpsgd", "equal")
    assert errors.count("this job uses dpsgd, not scaffold: the gossipd of bob is too old") == 1
    assert "your partners learn this number: samples=300" in errors or not has_begun
    assert at_ann["weight"] == at_bob["weight"] == pytest.approx(300, abs=2)
    assert at_ann["rounds"] == sorted(at_ann["rounds"])
    assert at_ann["steps"] == 300
    assert len(at_ann["rounds"]) <= 302  # one round may be repeated


def test_the_unchanged_file_of_a_stored_run_goes_on_with_it(network):
    outcome, _ = outcome_of(network.run(BEFORE, *network.write_job(3)))
    assert outcome["weight"] == 6
    outcome, _ = outcome_of(network.run(TODAY, *network.write_job(3)))
    assert (outcome["weight"], outcome["rounds"]) == (6, [])
    assert "job.submitted" not in (network.folder / "ann" / "daemon.log").read_text()
    outcome, errors = outcome_of(network.run(TODAY, *network.write_job(5)))
    assert (outcome["weight"], outcome["rounds"]) == (10, [4, 4, 5, 5])
    assert "this job uses dpsgd, not scaffold: it continues an earlier run" in errors


def test_the_leaders_script_may_have_an_older_copy_of_gossipd(network):
    ann = network.daemon("ann", TODAY, *network.write_job(5, min_peers=2))
    bob = network.daemon("bob", TODAY, "--join", ann.ticket)
    scripts = [network.script(ann, BEFORE), network.script(bob, TODAY)]
    weights = [outcome_of(script)[0]["weight"] for script in scripts]
    assert weights[0] == weights[1] == pytest.approx(10, abs=0.1)
    assert algorithm_at(bob) == ("scaffold", "equal")
