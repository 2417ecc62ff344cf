"""A run that a release has stopped under a plan goes on after an upgrade, and compresses again."""

import json
from contextlib import ExitStack

import pytest

from tests.releases.networks import Network, outcome_of, stop
from tests.releases.programs import RELEASES, TODAY
from tests.releases.test_studies import LIMIT_S

pytestmark = pytest.mark.gate

WITH_PLANS = [release.commit for release in RELEASES if release.protocol >= 22]
WEIGHTS = 20_000
ROUNDS = 60
STOPS_IN = 15  # after the overlap of an exchange, and before the next one
PLAN = {"bits": 4.0, "rounds": 2, "overlap": 3}
JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 5, min_peers = 2 }}
plan = {{ {", ".join(f"{key} = {value}" for key, value in PLAN.items())} }}
"""
# The owners' losses are |w|²/2 and 4|w − target|²/2. Their sum is lowest at 0.8 target, and `error`
# is the relative distance from there. Plain averaging would end with an error of 0.11.
SCRIPT = f"""
import hashlib, json, sys, threading
import torch, gossipd

target = torch.randn({WEIGHTS}, generator=torch.Generator().manual_seed(0))
curvature, optimum = (1, 0) if "ann" in sys.argv else (4, target)
model = torch.nn.Linear({WEIGHTS}, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.SGD(model.parameters(), 0.04)
peer = gossipd.attach(model, optimizer, samples=100)

def state():
    weights = model.weight.detach()
    error = (weights - 0.8 * target).norm() / (0.8 * target).norm()
    digest = hashlib.sha256(weights.numpy()).hexdigest()
    return {{"round": peer.round, "error": error.item(), "digest": digest}}

start = state()
while not peer.finished:
    if "stop" in sys.argv and peer.round == {STOPS_IN}:
        print(json.dumps(state()), flush=True)
        threading.Event().wait({LIMIT_S})
    optimizer.zero_grad()
    (curvature * (model.weight - optimum).square().sum() / 2).backward()
    optimizer.step()
print(json.dumps({{"start": start, "end": state()}}))
"""


@pytest.fixture
def network(tmp_path_factory):
    with ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("n"), stack, SCRIPT)


def history_of(peer):
    return peer.call("metrics.get", limit=ROUNDS)["history"]


def is_compressed(row):
    """Whether a message had less than a byte for each weight."""
    return PLAN.items() <= row["plan"].items() and 0 < row["bytes_received"] < WEIGHTS


@pytest.mark.parametrize("upgraded", [("ann", "bob"), ("ann",), ("bob",)], ids=" and ".join)
@pytest.mark.parametrize("commit", WITH_PLANS)
def test_a_run_that_stopped_under_a_plan_goes_on(network, commit, upgraded):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    scripts = [network.script(peer, commit, peer.name, "stop") for peer in (ann, bob)]
    for script in scripts:
        assert json.loads(script.stdout.readline())["round"] == STOPS_IN
    run = bob.call("job.show")["run"]
    before = history_of(bob)
    assert is_compressed(before[-1]), before[-1]
    stop(ann.process, bob.process)
    stop(*scripts)

    programs = {name: TODAY if name in upgraded else commit for name in ("ann", "bob")}
    ann, bob = (network.daemon(name, program) for name, program in programs.items())
    scripts = [network.script(peer, programs[peer.name], peer.name) for peer in (ann, bob)]
    at_ann, at_bob = (outcome_of(script)[0] for script in scripts)
    for outcome in (at_ann, at_bob):
        assert outcome["start"]["round"] == STOPS_IN - 1  # where the stopped turn began
        assert outcome["start"]["error"] < 0.3
        assert outcome["end"]["error"] < 0.04
    assert at_ann["end"]["digest"] == at_bob["end"]["digest"]

    assert bob.call("job.show")["run"] == run
    history = history_of(bob)
    for then, now in zip(before, history[: len(before)], strict=True):
        assert then.items() <= now.items()  # a row may gain keys
    # The first exchange after a restart has whole models, and the last one has more bits.
    later = [row for row in history if STOPS_IN + 2 < row["round"] < ROUNDS]
    assert later
    assert [row for row in later if not is_compressed(row)] == []


@pytest.mark.parametrize("commit", WITH_PLANS)
def test_both_versions_choose_to_compress_on_slow_lines(network, commit, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_UPLOAD_LIMIT", "0.5")  # Mbit/s
    job = network.folder / "job.toml"
    job.write_text('model.name = "script"\ntraining = { rounds = 12, min_peers = 2 }')
    ann = network.daemon("ann", TODAY, "--job", str(job))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    scripts = [network.script(ann, TODAY, "ann"), network.script(bob, commit)]
    at_ann, at_bob = (outcome_of(script)[0]["end"] for script in scripts)
    assert at_ann["digest"] == at_bob["digest"]
    for peer in (ann, bob):
        assert any(row["mixed"] and (row["plan"] or {}).get("bits") for row in history_of(peer))
