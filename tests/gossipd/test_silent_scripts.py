"""The guard protects scripts that report no loss, and leaves healthy ones as they are."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch

import gossipd
from gossipd.script.guard import gradient_norms, signals
from tests.gossipd import odd_scripts as odd
from tests.gossipd import silent_scripts as silent
from tests.gossipd.test_outliers import PRIVATELY, STEPS, held_back, run

pytestmark = pytest.mark.usefixtures("training")


def pair(task, optimizer, loop, accidents=()):
    tasks = task(optimizer, 0), task(optimizer, 1, dict(accidents))
    return [silent.Silent(own, loop) for own in tasks]


@pytest.mark.parametrize(
    ("task", "optimizer", "loop", "algorithm"),
    [
        (silent.Gan, "adam", "plain", "scaffold"),
        (silent.Ppo, "adam", "some losses", "dpsgd"),
        (silent.HardBatches, "adam", "plain", "dpsgd"),
        (silent.Summed, "momentum", "closure", "scaffold"),
        (silent.Unfreezing, "adam", "plain", "dpsgd"),
        (silent.Plateau, "sgd", "plain", "dpsgd"),
        (silent.LargeTargets, "sgd", "by hand", "dpsgd"),
        (odd.LargeRewards, "sgd", "plain", "dpsgd"),
        (odd.WarmUp, "sgd", "by hand", "dpsgd"),
        (odd.RateRestarts, "adam", "fused", "scaffold"),
        (odd.NewData, "momentum", "unnamed", "dpsgd"),
    ],
)
def test_a_healthy_script_keeps_its_bits(tmp_path, task, optimizer, loop, algorithm):
    states = []
    for guard in (True, False):
        scripts = pair(task, optimizer, loop)
        odd.train_together(tmp_path, scripts, rounds=8, algorithm=algorithm, guard=guard)
        states.append(scripts[0].task.model.state_dict())
    torch.testing.assert_close(*states, rtol=0, atol=0)


@pytest.mark.parametrize(
    ("task", "optimizer", "loop", "algorithm"),
    [
        (silent.Saturating, "sgd", "plain", "scaffold"),
        (silent.Saturating, "sgd", "by hand", "dpsgd"),
        (odd.Regression, "sgd", "replayed", "dpsgd"),
        (silent.Saturating, "momentum", "two optimizers", "scaffold"),
        (silent.Classes, "momentum", "unnamed", "dpsgd"),
        (odd.Regression, "adam", "plain", "scaffold"),
        (odd.Regression, "momentum", "closure", "dpsgd"),
        (odd.Regression, "momentum", "scaler", "scaffold"),
        (odd.Regression, "sgd", "fused", "dpsgd"),
        (odd.Regression, "sgd", "clipped", "scaffold"),
        (odd.Regression, "momentum", "some losses", "scaffold"),
    ],
)
def test_an_accident_does_not_reach_the_partner(tmp_path, task, optimizer, loop, algorithm):
    job = {"rounds": 5, "algorithm": algorithm}
    healthy = odd.train_together(tmp_path, pair(task, optimizer, loop), **job)
    accident = (2 if task is silent.Classes else "target", -88888)
    for step in (0, 19, 47):
        scripts = pair(task, optimizer, loop, {step: accident})
        assert odd.train_together(tmp_path, scripts, **job).error < healthy.error + 0.02, step


@pytest.mark.parametrize(
    ("task", "loop", "accidents"),
    [
        (silent.Saturating, "plain", {0: ("target", 999999)}),
        (silent.Classes, "by hand", {3: (1, 999999)}),
        (odd.Regression, "replayed", {6: ("target", 999999)}),
    ],
)
def test_a_first_turn_that_wrecks_the_model_is_discarded(tmp_path, task, loop, accidents):
    outcome = odd.train_together(tmp_path, pair(task, "sgd", loop, accidents), rounds=2)
    assert "round 1 made the model worse" in outcome.warnings[0]


def test_a_first_turn_that_was_compared_with_nothing_is_sent(learner, training):
    def solve():
        weight = torch.zeros(3)
        peer = gossipd.attach({"weight": weight})
        for _ in range(STEPS):
            weight.fill_(70)
            peer.step()
        peer.wait()
        return weight.tolist()

    script = training(solve)
    assert "sent unchecked" in str(run(learner, rounds=1)[0].outlier)
    assert script.ended() == [70] * 3


@pytest.mark.parametrize("loop", ["plain", "each loss"])
@pytest.mark.parametrize(("optimizer", "max_error"), [("sgd", 0.5), ("adam", 6)])
def test_a_weighted_class_is_taken_for_an_accident_only_once(tmp_path, optimizer, max_error, loop):
    script = silent.Silent(silent.WeightedClass(optimizer, 0), loop)
    outcome = odd.train_together(tmp_path, [script], rounds=9, algorithm="dpsgd")
    assert sum("times as large" not in warning for warning in outcome.warnings) == 1
    assert outcome.error < max_error


@pytest.mark.parametrize(("optimizer", "value"), [("sgd", 999), ("adam", 99999)])
def test_a_record_that_returns_in_each_epoch_is_caught_each_time(tmp_path, optimizer, value):
    task = odd.Regression(optimizer, 0, dict.fromkeys((21, 42, 63), ("target", value)))
    outcome = odd.train_together(tmp_path, [silent.Silent(task)], rounds=8, algorithm="dpsgd")
    assert len(outcome.warnings) == 3


@pytest.mark.parametrize("step", [0, 2, STEPS, 2 * STEPS - 1, 4 * STEPS - 1])
@pytest.mark.parametrize("delay", [0, 2])
def test_gradients_may_be_read_late(learner, training, monkeypatch, step, delay):
    monkeypatch.setattr(signals, "is_on_host", lambda value: False)
    loop = silent.Silent(odd.Regression("momentum", 0, {step: ("target", 88888)}))
    script = training(lambda: loop.train(learner.folder))
    assert len(held_back(learner, rounds=4, delay=delay)) == 1
    script.ended()
    assert loop.error() < 1


@pytest.mark.parametrize(
    ("kind", "settings", "expected"),
    [
        ("plain", {}, 3 * STEPS),
        ("each loss", {}, 2),
        ("plain", {"guard": False}, 0),
        ("unnamed", {"privacy": {"mechanism": "records", "epsilon": 3}}, 0),
    ],
)
def test_gradients_are_measured_only_if_needed_and_allowed(
    learner, training, monkeypatch, kind, settings, expected
):
    measured = []
    monkeypatch.setattr(gradient_norms, "_gradients", lambda own: measured.append(own) or {})
    silent_script = silent.Silent(odd.Regression("sgd", 0), kind)
    privately = PRIVATELY if "privacy" in settings else None
    script = training(lambda: silent_script.train(learner.folder, privately=privately))
    run(learner, rounds=3, **settings)
    script.ended()
    assert len(measured) == expected


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_an_accident_in_the_second_process_is_discarded(learner, training, kind):
    if kind == "fsdp" and torch.__version__ < "2.7":
        pytest.skip("FSDP2 of PyTorch 2.6 does not run on the CPU")
    path = Path(__file__).with_name("silent_processes.py")
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    script = training(
        lambda: subprocess.run([*command, path, kind], timeout=300, check=True, env=environment)
    )
    learner.limit_s = 300
    assert held_back(learner, rounds=4, algorithm="scaffold") == [2]
    script.join(300)
    script.ended()
