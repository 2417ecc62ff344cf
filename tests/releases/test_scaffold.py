"""An experiment with `scaffold` goes on through an upgrade, beside a release, and after a way back.

How fast correction and momentum grow differs between releases. So the models are compared with the
optimum of the pooled records, and not round by round.
"""

import json
from contextlib import ExitStack

import pytest

from cli.gossipd import main
from learner.job.algorithms import REVISIONS
from tests.releases.answers import comparable
from tests.releases.networks import Network, algorithm_at, outcome_of, stop
from tests.releases.programs import LAST, RELEASES, TODAY, beside_today, unexplained
from tests.releases.script_corpus import script_of_manual
from tests.releases.test_studies import LIMIT_S

pytestmark = pytest.mark.gate

WITH_SCAFFOLD = [release.commit for release in RELEASES if release.protocol >= 21]
STORED_REVISIONS = {"4993cb2be": "4", "34447cd3e": "4"}  # earlier releases stored none
ROUNDS = 30
STOPS_IN = 6
# The owners' losses are w²/2 and 4(w − 1)²/2. Their sum is lowest at 0.8; plain averaging after
# five steps at the rate 0.1 ends at 0.69, and the largest gain at 0.76.
POOLED = pytest.approx(0.8, abs=0.045)
NEAR_POOLED = pytest.approx(0.8, abs=0.08)  # today's gains swing below that largest one
ALONE = 'model.name = "script"\ntraining.min_peers = 1'  # the changelog's upgrade step
JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 5, min_peers = 2 }}
"""
SCRIPT = f"""
import json, sys, threading
import torch, gossipd

config = gossipd.config(lr=0.1)
curvature, optimum = (1, 0) if "ann" in sys.argv else (4, 1)
runs = {{}}
for name in ("first", "second"):
    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    optimizer = torch.optim.SGD(model.parameters(), config["lr"])
    peer = gossipd.attach(model, optimizer, run=name, samples=100)
    run = runs[name] = {{"round": peer.round, "start": model.weight.item(), "steps": 0}}
    while not peer.finished:
        if "stop" in sys.argv and (name, peer.round) == ("second", {STOPS_IN}):
            run["end"] = model.weight.item()
            print(json.dumps(runs), flush=True)
            threading.Event().wait({LIMIT_S})
        optimizer.zero_grad()
        (curvature * (model.weight.sum() - optimum) ** 2 / 2).backward()
        optimizer.step()
        run["steps"] += 1
    run["end"] = model.weight.item()
print(json.dumps(runs))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


def check_continued(scripts, stopped):
    """The first run has its final model, and the second goes on where it was stopped."""
    outcomes = [outcome_of(script)[0] for script in scripts]
    for runs in outcomes:
        assert (runs["first"]["steps"], runs["first"]["end"]) == (0, stopped["first"]["end"])
        assert runs["second"]["round"] == STOPS_IN
        assert runs["second"]["start"] == pytest.approx(stopped["second"]["end"])
        assert runs["second"]["end"] == NEAR_POOLED
    assert outcomes[0]["second"]["end"] == pytest.approx(outcomes[1]["second"]["end"])


@pytest.mark.parametrize("commit", WITH_SCAFFOLD)
def test_a_stopped_experiment_goes_on_after_an_upgrade_and_after_a_downgrade(network, commit):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    scripts = [network.script(peer, commit, peer.name, "stop") for peer in (ann, bob)]
    stopped, _ = (json.loads(script.stdout.readline()) for script in scripts)
    assert stopped["first"]["end"] == POOLED
    shown = ann.call("job.show")
    then = {key: shown[key] for key in ("run", "job")}
    stop(ann.process, bob.process)
    stop(*scripts)

    # Both are upgraded, but one script keeps its copy of gossipd.
    ann = network.daemon("ann", TODAY)
    bob = network.daemon("bob", TODAY)
    assert not unexplained("experiments", commit, *comparable(then, ann.call("job.show")))
    scripts = [network.script(ann, TODAY, "ann"), network.script(bob, beside_today(commit))]
    check_continued(scripts, stopped)
    assert algorithm_at(bob) == ("scaffold", "samples")
    revisions = {run["name"]: run["algorithm_revision"] for run in bob.call("job.runs")["runs"]}
    earlier = STORED_REVISIONS.get(commit, "unknown")
    current = str(REVISIONS["scaffold"])
    both = current if earlier == current else f"{earlier}, then {current}"
    assert revisions == {"first": earlier, "second": both}
    stop(ann.process, bob.process)

    # Both go back. One is upgraded again, if it then still links with the other.
    for peer in (ann, bob):
        assert main(["downgrade", "--data-dir", str(peer.data_dir)]) == 0
    ann = network.daemon("ann", commit)
    program = TODAY if commit == LAST.commit else commit
    bob = network.daemon("bob", program)
    check_continued([network.script(ann, commit, "ann"), network.script(bob, program)], stopped)


@pytest.mark.parametrize("commit", [LAST.commit])
def test_a_release_follows_the_experiment_of_todays_founder(network, commit):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", TODAY, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    for script in [network.script(ann, commit, "ann"), network.script(bob, TODAY)]:
        runs, _ = outcome_of(script)
        assert [run["end"] for run in runs.values()] == [NEAR_POOLED, NEAR_POOLED]
    assert algorithm_at(bob) == ("scaffold", "samples")


@pytest.mark.parametrize("commit", [LAST.commit])
def test_the_script_in_the_guide_of_a_release_learns_the_digits(network, commit):
    lines = [
        "import torch; torch.manual_seed(0)",
        script_of_manual(commit),
        "print(evaluate()['accuracy'].item())",
    ]
    (network.folder / "train.py").write_text("\n".join(lines))
    (network.folder / "job.toml").write_text(ALONE)
    accuracy, _ = outcome_of(network.run(TODAY, "--job", "job.toml", "--set", "lr=0.01"))
    assert accuracy > 0.85
