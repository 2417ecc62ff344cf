"""A run under a plan goes on through an upgrade peer by peer, and compresses again."""

import json
from contextlib import ExitStack

import pytest
from safetensors.torch import load_file

from daemon.job.training.checkpoint_folders import checkpoint_dir
from learner.exchange.rounds.peer import TRAINING
from learner.metadata.checkpoint_metadata import checkpoint_files
from tests.releases.networks import Network, outcome_of, stop
from tests.releases.programs import LAST, RELEASES, TODAY, beside_today
from tests.releases.test_studies import LIMIT_S

pytestmark = pytest.mark.gate

WITH_PLANS = [release.commit for release in RELEASES if release.protocol >= 22]
WITH_SLICES = [release.commit for release in RELEASES if release.protocol >= 25]
WITHOUT_COUNT = [release.commit for release in RELEASES if release.protocol == 25]
BEFORE_SLICES = [commit for commit in WITH_PLANS if commit not in WITH_SLICES]
WITH_SCALED_STEPS = ["b7cd5bc0"]  # it scales the rate of every script with SGD
THREE = ("ann", "bob", "cy")
WEIGHTS = 20_000
ROUNDS = 60
STOPS_IN = 15  # after the overlap of an exchange, and before the next one
PLAN = {"bits": 4.0, "rounds": 2, "overlap": 3}
JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 5, min_peers = 2 }}
plan = {{ {", ".join(f"{key} = {value}" for key, value in PLAN.items())} }}
"""
# The clock chooses these turns. With the longest, 12 steps, plain averaging has an error of 0.13.
AUTOMATIC_JOB = f"""
model.name = "script"
training = {{ rounds = {ROUNDS}, local_steps = 2, min_peers = 2 }}
plan.auto = true
"""
# The owners' losses are |w|²/2 and 4|w − target|²/2. Their sum is lowest at 0.8 target, and `error`
# is the relative distance from there. Plain averaging would end with an error of 0.11.
# A third owner, cy, has its own optimum there.
SCRIPT = f"""
import hashlib, json, sys, threading
import torch, gossipd

target = torch.randn({WEIGHTS}, generator=torch.Generator().manual_seed(0))
curvature, optimum = (1, 0) if "ann" in sys.argv else (4, target)
if "cy" in sys.argv:
    optimum = 0.8 * target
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
    if str(peer.round) in sys.argv:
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
    return peer.call("metrics.get", limit=2 * ROUNDS)["history"]


def plans_of(peer):
    return [row["plan"] for row in history_of(peer) if row.get("plan")]


def newest_checkpoint(peer, run):
    return load_file(checkpoint_files(checkpoint_dir(peer.data_dir, run))[0])


def is_compressed(row):
    """Whether a message had less than a byte for each weight."""
    return PLAN.items() <= (row.get("plan") or {}).items() and 0 < row["bytes_received"] < WEIGHTS


def check_one_final_model(scripts):
    outcomes = [outcome_of(script)[0] for script in scripts]
    assert len({outcome["end"]["digest"] for outcome in outcomes}) == 1
    assert outcomes[0]["end"]["error"] < 0.07
    return outcomes


def check_compressed(peer, *, after, partners):
    """All exchanges after this round follow the plan, but for the last one, which has more bits."""
    exchanges = [row for row in history_of(peer) if not row.get("exchange_round")]
    later = [row for row in exchanges if after < row["round"] < ROUNDS - 1]
    assert later
    assert [row for row in later if row["mixed"] != partners or not is_compressed(row)] == []


@pytest.mark.parametrize("order", [("ann", "bob"), ("bob", "ann")], ids=" then ".join)
@pytest.mark.parametrize("commit", [LAST.commit])
def test_a_run_on_slow_lines_is_upgraded_peer_by_peer(network, commit, order, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_UPLOAD_LIMIT", "1")  # Mbit/s
    (network.folder / "job.toml").write_text(JOB)
    peers = {"ann": network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))}
    peers["bob"] = network.daemon("bob", commit, "--join", peers["ann"].ticket)
    stops = dict(zip(order, (STOPS_IN, STOPS_IN + 10), strict=True))
    scripts = {name: network.script(peers[name], commit, name, str(stops[name])) for name in order}
    second = order[1]
    runs = set()
    for name in order:
        assert json.loads(scripts[name].stdout.readline())["round"] == stops[name]
        runs.add(peers[name].call("job.show")["run"])
        before = history_of(peers[name])
        assert is_compressed(before[-1])
        stop(peers[name].process)
        stop(scripts[name])
        peers[name] = network.daemon(name, TODAY)
        scripts[name] = network.script(peers[name], TODAY, name)

    outcomes = [outcome_of(script)[0] for script in scripts.values()]
    # Timing decides whose joint state survives a restart: the error is 0.035 to 0.071.
    for outcome in outcomes:
        assert outcome["start"]["error"] < 0.3
        assert outcome["end"]["error"] < 0.09
    assert outcomes[0]["end"]["digest"] == outcomes[1]["end"]["digest"]
    assert {peers[second].call("job.show")["run"]} == runs
    history = history_of(peers[second])
    for then, now in zip(before[:-2], history, strict=False):
        assert then.items() <= now.items()  # a row may gain keys
    exchanges = {row["round"]: row for row in history if not row.get("exchange_round")}
    between = range(STOPS_IN + 4, stops[second] - 2)
    rows = [row for number, row in exchanges.items() if number in between]
    assert len(rows) == len(between) // PLAN["rounds"]
    assert all(row["mixed"] and is_compressed(row) for row in rows)
    # The first exchange after a restart has whole models, and the last one has more bits.
    later = [row for number, row in exchanges.items() if stops[second] + 4 < number < ROUNDS - 1]
    assert later
    assert [row for row in later if not is_compressed(row)] == []


@pytest.mark.parametrize("commit", [LAST.commit])
def test_beside_the_last_release_a_new_run_compresses(network, commit):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", TODAY, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    check_one_final_model([network.script(ann, TODAY, "ann"), network.script(bob, commit)])
    for peer in (ann, bob):
        check_compressed(peer, after=4, partners=1)


@pytest.mark.parametrize("commit", [LAST.commit])
def test_the_automatic_plan_streams_beside_the_last_release_and_after_its_upgrade(
    network, commit, monkeypatch
):
    monkeypatch.setenv("GOSSIPD_OVERLAY_UPLOAD_LIMIT", "0.5")  # Mbit/s
    (network.folder / "job.toml").write_text(AUTOMATIC_JOB)
    ann = network.daemon("ann", TODAY, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    first = network.script(ann, TODAY, "ann")
    second = network.script(bob, commit, str(2 * STOPS_IN))
    second.stdout.readline()
    plans = plans_of(ann)
    assert any("fragments" in plan for plan in plans)

    stop(bob.process)
    stop(second)
    bob = network.daemon("bob", TODAY)
    outcomes = [outcome_of(script)[0] for script in (first, network.script(bob, TODAY))]
    assert outcomes[0]["end"]["digest"] == outcomes[1]["end"]["digest"]
    assert outcomes[0]["end"]["error"] < 0.2
    assert any("fragments" in plan for plan in plans_of(ann)[len(plans) + 2 :])


@pytest.mark.parametrize("upgraded", [THREE, THREE[1:]], ids=["all owners", "two owners"])
@pytest.mark.parametrize("commit", WITH_SLICES)
def test_a_sliced_run_that_was_killed_goes_on_to_one_final_model(network, commit, upgraded):
    (network.folder / "job.toml").write_text(JOB.replace("min_peers = 2", "min_peers = 3"))
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    peers = [ann, *(network.daemon(name, commit, "--join", ann.ticket) for name in THREE[1:])]
    scripts = [network.script(peer, commit, peer.name, str(STOPS_IN)) for peer in peers]
    stopped = [json.loads(script.stdout.readline()) for script in scripts]
    run = ann.call("job.show")["run"]
    before = history_of(ann)
    assert is_compressed(before[-1])
    assert before[-1]["mixed"] == 2
    stop(peers[0].process, peers[1].process)
    peers[2].process.kill()  # it has only an earlier checkpoint, if any
    stop(peers[2].process, *scripts)

    programs = {name: TODAY if name in upgraded else beside_today(commit) for name in THREE}
    peers = [network.daemon(name, programs[name]) for name in THREE]
    scripts = [network.script(peer, programs[peer.name], peer.name) for peer in peers]
    outcomes = check_one_final_model(scripts)
    for then, outcome in zip(stopped, outcomes, strict=True):
        assert outcome["start"]["round"] == STOPS_IN - 1  # the first of the turn
        assert outcome["start"]["error"] == pytest.approx(then["error"], abs=0.1)
    for then, now in zip(before[:-2], history_of(peers[0]), strict=False):
        assert then.items() <= now.items()
    for peer in peers:
        assert peer.call("job.show")["run"] == run
        check_compressed(peer, after=STOPS_IN + 4, partners=2)


@pytest.mark.parametrize("commit", WITHOUT_COUNT)
def test_the_training_in_a_releases_checkpoint_is_counted_from_its_stored_rounds(network, commit):
    (network.folder / "job.toml").write_text(JOB.replace("min_peers = 2", "min_peers = 3"))
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    peers = [ann, *(network.daemon(name, commit, "--join", ann.ticket) for name in THREE[1:])]
    scripts = [network.script(peer, commit, peer.name, str(STOPS_IN)) for peer in peers]
    for script in scripts:
        script.stdout.readline()
    run = ann.call("job.show")["run"]
    stop(*(peer.process for peer in peers))
    stop(*scripts)
    assert TRAINING not in newest_checkpoint(ann, run)

    peers = [network.daemon(name, TODAY) for name in THREE]
    check_one_final_model([network.script(peer, TODAY, peer.name) for peer in peers])
    for peer in peers:
        assert newest_checkpoint(peer, run)[TRAINING] == 3 * ROUNDS


@pytest.mark.parametrize("commit", BEFORE_SLICES)
def test_a_compressed_run_from_before_the_slices_goes_on(network, commit):
    (network.folder / "job.toml").write_text(JOB)
    ann = network.daemon("ann", commit, "--job", str(network.folder / "job.toml"))
    bob = network.daemon("bob", commit, "--join", ann.ticket)
    scripts = [network.script(peer, commit, peer.name, str(STOPS_IN)) for peer in (ann, bob)]
    stopped = [json.loads(script.stdout.readline()) for script in scripts]
    last = history_of(ann)[-1]
    assert is_compressed(last)
    if commit in WITH_SCALED_STEPS:
        assert last["step_factor"] < 0.5
    stop(ann.process, bob.process)
    stop(*scripts)

    peers = [network.daemon(name, TODAY) for name in ("ann", "bob")]
    scripts = [network.script(peer, TODAY, peer.name) for peer in peers]
    outcomes = [outcome_of(script)[0] for script in scripts]
    for then, outcome in zip(stopped, outcomes, strict=True):
        assert outcome["start"]["round"] == STOPS_IN - 1  # the first of the turn
        assert outcome["start"]["error"] == pytest.approx(then["error"], abs=0.1)
        assert outcome["end"]["error"] < 0.07
    assert outcomes[0]["end"]["digest"] == outcomes[1]["end"]["digest"]
    later = [row for row in history_of(peers[0]) if row["round"] > last["round"]]
    exchanges = [row for row in later if not row.get("exchange_round")]
    if commit in WITH_SCALED_STEPS:
        assert exchanges[0]["step_factor"] == pytest.approx(last["step_factor"], rel=0.5)
    # The first turn after a restart has one round, and the last ones are shorter and finer.
    regular = [row for row in exchanges[1:] if row["round"] < ROUNDS - 1]
    assert regular
    assert [row for row in regular if not (row["mixed"] and is_compressed(row))] == []
