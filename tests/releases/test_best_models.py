"""The best model that a release's owners have chosen together stays theirs after an upgrade."""

import json
import subprocess
from contextlib import ExitStack

import pytest
from safetensors.numpy import load_file

from gossipd.launch import module_command
from learner.metadata.checkpoint_metadata import read_metadata
from learner.metadata.model_figures import EXPORTED
from tests.releases.answers import comparable
from tests.releases.networks import Network, outcome_of, stop
from tests.releases.programs import RELEASES, TODAY, beside_today, unexplained
from tests.releases.test_studies import LIMIT_S, prefix_of
from tests.system.waiting import wait_until

pytestmark = pytest.mark.gate

WITH_BEST = [release.commit for release in RELEASES if release.protocol >= 25]
OWNERS = ("ann", "bob")
ROUNDS = 20
STOPS_IN = 15
JOB = f"""
algorithm = "dpsgd"
model.name = "script"
[training]
rounds = {ROUNDS}
local_steps = 1
min_peers = 2
evaluate_every = 2
guard = false
"""
# The weight is the number of the round. Ann's loss is lowest at 2, on 25 records, and Bob's at 10,
# on 75. Their pooled loss is lowest at 8, where it is 12.
BEST = {"round": 8, "metric": "loss", "score": pytest.approx(12), "owners": [*OWNERS], "weight": 8}
SCRIPT = f"""
import json, sys, threading
import torch, gossipd

optimum, records = (2, 25) if "ann" in sys.argv else (10, 75)
model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)

def evaluate():
    return {{"loss": (model.weight.item() - optimum) ** 2, "records": records}}

peer = gossipd.attach(model, evaluate=evaluate, best="loss")
steps = 0
while not peer.finished:
    if "stop" in sys.argv and peer.round == {STOPS_IN}:
        print(flush=True)
        threading.Event().wait({LIMIT_S})
    model.weight.data += 1
    steps += 1
    peer.step()
last = model.weight.item()
peer.load_best()
best = {{key: getattr(peer.best, key) for key in ("round", "metric", "score", "owners")}}
best["weight"] = model.weight.item()
print(json.dumps({{"steps": steps, "last": last, "best": best}}))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


def begin(network, commit, *arguments):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    peers = [ann, network.daemon("bob", commit, "--join", ann.ticket)]
    return peers, [network.script(peer, commit, peer.name, *arguments) for peer in peers]


def check_ends(scripts, *, steps):
    for script in scripts:
        assert outcome_of(script)[0] == {"steps": steps, "last": ROUNDS, "best": BEST}


def exported(network, name, commit):
    """Return the weight and the figures that `gossipctl model export --best` writes."""
    file = network.folder / "best.safetensors"
    program = [*prefix_of(commit), *module_command("cli.gossipctl")]
    words = ["--data-dir", network.folder / name, "model", "export", "--best", file]
    done = subprocess.run([*program, *words], capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    weight = load_file(file)["weight"].item()
    figures = json.loads(read_metadata(file)[EXPORTED])["figures"]
    file.unlink()
    return weight, figures


def best_at(peer):
    """Wait until a peer's status names the best model, and return that part of the status."""

    def is_chosen():
        best = peer.call("train.status")["best"] or {}
        return (best.get("round"), best.get("owners")) == (BEST["round"], BEST["owners"])

    wait_until(is_chosen, LIMIT_S, f"{peer.name} has the best model")
    return peer.call("train.status")["best"]


@pytest.mark.parametrize("commit", WITH_BEST)
def test_a_finished_run_keeps_its_best_model(network, commit):
    peers, scripts = begin(network, commit)
    check_ends(scripts, steps=ROUNDS)
    status = best_at(peers[0])
    export = exported(network, "ann", commit)
    assert export == (BEST["weight"], {"loss": BEST["score"]})
    stop(*(peer.process for peer in peers))

    assert exported(network, "bob", TODAY) == export, "without a daemon"
    peers = [network.daemon(name, TODAY) for name in OWNERS]
    assert not unexplained("best", commit, *comparable(status, best_at(peers[0])))
    assert exported(network, "ann", TODAY) == export
    # One script keeps its copy of gossipd.
    scripts = [
        network.script(peers[0], TODAY, "ann"),
        network.script(peers[1], beside_today(commit), "bob"),
    ]
    check_ends(scripts, steps=0)


@pytest.mark.parametrize("upgraded", [OWNERS, OWNERS[1:]], ids=["both owners", "one owner"])
@pytest.mark.parametrize("commit", WITH_BEST)
def test_a_model_from_before_the_upgrade_stays_the_best(network, commit, upgraded):
    peers, scripts = begin(network, commit, "stop")
    for peer, script in zip(peers, scripts, strict=True):
        assert script.stdout.readline() == "\n"
        best_at(peer)
    stop(*(peer.process for peer in peers))
    stop(*scripts)

    programs = {name: TODAY if name in upgraded else beside_today(commit) for name in OWNERS}
    peers = [network.daemon(name, programs[name]) for name in OWNERS]
    scripts = [network.script(peer, programs[peer.name], peer.name) for peer in peers]
    check_ends(scripts, steps=len(range(STOPS_IN, ROUNDS + 1)))
    for name in OWNERS:
        assert exported(network, name, programs[name]) == (BEST["weight"], {"loss": BEST["score"]})
