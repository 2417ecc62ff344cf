"""A job for a script that names no algorithm, as 0.4.0 has stored it."""

from contextlib import ExitStack

import pytest

from tests.releases.networks import Network, algorithm_at, outcome_of
from tests.releases.programs import LAST, RELEASES, TODAY
from tests.releases.test_studies import LIMIT_S

BEFORE = next(release.commit for release in RELEASES if release.version == "0.4.0")
TOO_OLD = RELEASES[-2].commit
# Each step adds 1 to the weight, with or without a correction.
SCRIPT = """
import json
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
print(json.dumps({"weight": model.weight.item(), "rounds": rounds, "steps": peer.steps_done}))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


def test_the_unchanged_file_of_a_stored_run_goes_on_with_it(network):
    outcome, _ = outcome_of(network.run(BEFORE, *network.write_job(3)))
    assert outcome["weight"] == 6
    outcome, _ = outcome_of(network.run(TODAY, *network.write_job(3)))
    assert (outcome["weight"], outcome["rounds"]) == (6, [])
    assert "job.submitted" not in (network.folder / "ann" / "daemon.log").read_text()
    outcome, errors = outcome_of(network.run(TODAY, *network.write_job(5)))
    assert (outcome["weight"], outcome["rounds"]) == (10, [4, 4, 5, 5])
    assert "this job uses dpsgd, not scaffold: it continues an earlier run" in errors


@pytest.mark.parametrize(("daemon", "script"), [(TODAY, LAST.commit), (LAST.commit, TODAY)])
def test_a_script_and_its_daemon_may_be_one_release_apart(network, daemon, script):
    ann = network.daemon("ann", daemon, *network.write_job(5, min_peers=2))
    bob = network.daemon("bob", TODAY, "--join", ann.ticket)
    scripts = [network.script(ann, script), network.script(bob, TODAY)]
    (at_ann, errors), (at_bob, _) = map(outcome_of, scripts)
    assert at_ann["weight"] == at_bob["weight"] == pytest.approx(10, abs=0.1)
    assert algorithm_at(bob) == ("scaffold", "samples")
    assert "old" not in errors


@pytest.mark.parametrize(("leader", "member"), [(TODAY, LAST.commit), (LAST.commit, TODAY)])
def test_both_releases_give_a_named_algorithm_a_plan(network, leader, member):
    flags = network.write_job(5, min_peers=2)
    file = network.folder / "job.toml"
    file.write_text(f'algorithm = "dpsgd"\n{file.read_text()}')
    ann = network.daemon("ann", leader, *flags)
    bob = network.daemon("bob", member, "--join", ann.ticket)
    for script in [network.script(ann, leader), network.script(bob, member)]:
        assert outcome_of(script)[0]["weight"] == pytest.approx(10)
    assert [peer.call("job.show")["has_plan"] for peer in (ann, bob)] == [True, True]


@pytest.mark.parametrize(
    ("daemon", "script", "first_call"),
    [
        (TODAY, TOO_OLD, ""),
        (TOO_OLD, TODAY, ""),
        (TOO_OLD, TODAY, "gossipd.config(lr=1.0)"),
        (TOO_OLD, TODAY, "gossipd.run_folder(run='a')"),
    ],
)
def test_an_older_script_or_daemon_is_refused_with_the_next_step(
    network, daemon, script, first_call
):
    (network.folder / "train.py").write_text(f"import gossipd\n{first_call}\n{SCRIPT}")
    ann = network.daemon("ann", daemon, *network.write_job(5))
    _, errors = network.script(ann, script).communicate(timeout=LIMIT_S)
    refusal = errors.splitlines()[-1]
    assert "is older than 0.9.0" in refusal
    assert "upgrade" in refusal
