"""The guard against accidents in training scripts."""

import itertools
import math
from unittest import mock

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.guard import evidence, signals
from gossipd.script.hooks.private_steps import PrivateTraining
from gossipd.script.optimization import by_clock
from learner.privacy import budget
from learner.protocol.messages import ScheduleNoise
from learner.script.outliers import TurnGuard
from tests.gossipd.test_secure_scripts import add_up, joint_of, offer

STEPS = 5
PRIVATELY = PrivateTraining(0.25, lambda turn: None)


def classify(optimizer_type, bad, *, has_norm=False):
    """Train with the `bad` values, by their steps. Returns the accuracy, and the largest value in
    the model, the optimizer's state and a personal tensor."""
    torch.manual_seed(0)
    norm = nn.BatchNorm1d(8) if has_norm else nn.Identity()
    model = nn.Sequential(nn.Linear(4, 8), norm, nn.ReLU(), nn.Linear(8, 4))
    personal = nn.Parameter(torch.ones(1))
    optimizer = optimizer_type([*model.parameters(), personal], lr=0.05)
    peer = gossipd.attach(model, optimizer, personal=[personal])
    y = torch.arange(32) % 4
    step = 0
    while not peer.finished:
        x = 2 * torch.eye(4)[y] + 0.1 * torch.randn(32, 4)
        if step in bad:
            x[:2, 0] = bad[step]
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(personal * model(x), y)
        loss.backward()
        optimizer.step()
        peer.step(loss=loss)
        step += 1
    tensors = [personal.detach(), *model.state_dict().values()]
    tensors += [tensor for state in optimizer.state.values() for tensor in state.values()]
    largest = torch.cat([tensor.flatten().float() for tensor in tensors]).abs().max()
    return float((model.eval()(x).argmax(1) == y).float().mean()), float(largest)


def momentum(weights, lr):
    return torch.optim.SGD(weights, lr=lr, momentum=0.9, nesterov=True)


def schedule_noise(learner):
    with mock.patch.object(budget, "_epsilon", return_value=0.0):  # the true search takes seconds
        learner.ask(ScheduleNoise(1, (), 0.0, 1e-5, 0.0))


def run(learner, rounds=10, **settings):
    """Run a job, and return the replies of its rounds."""
    learner.configure(rounds=rounds, local_steps=STEPS, **settings)
    if "privacy" in settings:
        schedule_noise(learner)
    replies = [learner.round(number)[0] for number in range(1, rounds + 1)]
    learner.finish()
    return replies


def held_back(learner, rounds=10, **settings):
    """Run a job, and list the rounds that have discarded steps."""
    replies = run(learner, rounds, **settings)
    assert all(not done.steps for done in replies if "held back" in str(done.outlier))
    return [done.round for done in replies if "last good model" in str(done.outlier)]


@pytest.mark.parametrize("value", [999999.0, math.nan])
@pytest.mark.parametrize(
    ("optimizer", "has_norm", "settings"),
    [
        (momentum, False, {}),
        (momentum, True, {}),
        (torch.optim.Adam, False, {}),
        (momentum, False, {"delay": 2}),
        (momentum, False, {"fragments": 2}),
        (momentum, False, {"mode": "async"}),
        (momentum, False, {"algorithm": "qg-dsgdm"}),
        (momentum, False, {"algorithm": "gossip-nesterov"}),
        (momentum, False, {"algorithm": {"name": "dpsgd", "weighting": "quality"}}),
    ],
)
def test_two_accidents_leave_no_trace(learner, training, optimizer, has_norm, settings, value):
    script = training(lambda: classify(optimizer, {12: value, 24: value}, has_norm=has_norm))
    assert [done.round for done in run(learner, 14, **settings) if done.outlier] == [3, 5]
    accuracy, largest = script.ended()
    assert accuracy > 0.9
    assert largest < 100


@pytest.mark.parametrize("value", [999999.0, math.nan])
@pytest.mark.parametrize("step", [0, 3])
@pytest.mark.parametrize("optimizer", [momentum, torch.optim.Adam])
def test_an_accident_in_the_first_round_leaves_no_trace(learner, training, optimizer, step, value):
    script = training(lambda: classify(optimizer, {step: value}))
    assert [done.round for done in run(learner) if done.outlier] == [1]
    accuracy, largest = script.ended()
    assert accuracy == 1
    assert largest < 100


def fit(bad, *, steps=10**6, beta=0.0, truth=lambda step: 1.0, privately=None):
    """Fit one number with numpy, as JAX's scripts do it: on a copy that is replaced when the peer
    says so. The targets of the `bad` steps are 999. Returns the number and the steps."""
    random = np.random.default_rng(0)
    weights = {"w": np.ones(1)}
    peer = gossipd.attach(weights, privately=privately)
    w = weights["w"].copy()
    velocity = 0.0
    step = 0
    while not peer.finished and step < steps:
        assert peer.round_s or peer.steps_done == step or step >= peer.steps
        error = w - (999 if step in bad else truth(step)) + 0.1 * random.normal(size=16)
        velocity = beta * velocity + error.mean()
        w = w - 0.1 * velocity
        weights["w"] = w.copy()
        if peer.step(loss=np.square(error).mean()):
            w = weights["w"].copy()
        step += 1
    peer.wait()
    return float(weights["w"][0]), step


@pytest.mark.parametrize("is_on_host", [True, False])
@pytest.mark.parametrize("step", range(4 * STEPS))
def test_an_accident_in_any_step_is_discarded(learner, training, monkeypatch, step, is_on_host):
    monkeypatch.setattr(signals, "is_on_host", lambda loss: is_on_host)
    script = training(lambda: fit({step}))
    assert len(held_back(learner, rounds=4)) == 1
    w, steps = script.ended()
    assert w == pytest.approx(1, abs=0.1)
    assert steps == 4 * STEPS or step == 4 * STEPS - 1


@pytest.mark.parametrize("period", [3, 4, 5, 7])
def test_a_record_that_returns_in_each_epoch_is_caught_each_time(learner, training, period):
    script = training(lambda: fit(range(6, 44, period)))
    assert held_back(learner)
    assert script.ended()[0] == pytest.approx(1, abs=0.1)


def test_momentum_that_the_guard_cannot_drop_does_not_pass_for_a_new_rate(learner, training):
    script = training(lambda: fit({12}, beta=0.5))
    learner.configure(rounds=12, local_steps=STEPS)
    sent = [float(learner.round(number)[1]) for number in range(1, 13)]
    learner.finish()
    assert max(sent) < 2
    assert script.ended()[0] == pytest.approx(1, abs=0.1)


def test_new_data_are_learnt_with_the_partners_progress(learner, training):
    script = training(lambda: fit((), truth=lambda step: 1.0 if step < 9 else 50.0))
    learner.configure(rounds=4, local_steps=STEPS)
    learner.round(1)
    done, sent = learner.round(2, theirs=torch.tensor([50.0]))
    assert not done.outlier
    learnt = done.steps - 4 - evidence.COMPARISONS
    assert float(sent) == pytest.approx(50 - 49 * 0.9**learnt, abs=0.1)
    assert learner.round(3)[0].steps == 0  # the turn before has borrowed them
    assert float(learner.round(4)[1]) > (50 + float(sent)) / 2
    learner.finish()
    assert script.ended()[1] == 4 * STEPS


@pytest.mark.parametrize(("steps", "finding"), [(8, "unchecked"), (9, "worse"), (12, "worse")])
def test_a_script_that_ends_decides_by_its_last_steps(learner, training, steps, finding):
    script = training(lambda: fit({7}, steps=steps))
    assert finding in str(run(learner, rounds=3)[1].outlier)
    assert (script.ended()[0] < 2) == (finding == "worse")


@pytest.mark.parametrize("steps", range(8, 14))
def test_a_script_that_ends_on_new_data_loses_no_update(learner, training, steps):
    script = training(lambda: fit((), steps=steps, truth=lambda step: 1.0 if step < 7 else 50.0))
    assert not held_back(learner, rounds=3)
    learnt = min(steps - 7, 1 + evidence.WATCHED_STEPS)
    assert script.ended()[0] == pytest.approx(50 - 49 * 0.9**learnt, abs=0.1)


def test_an_accident_is_discarded_by_the_clock(learner, training, monkeypatch):
    monkeypatch.setattr(by_clock, "monotonic", itertools.count().__next__)
    script = training(lambda: fit({9}))
    assert len(held_back(learner, rounds=4, round_s=5.5)) == 1
    assert script.ended()[0] == pytest.approx(1, abs=0.1)


def with_arrays(length, privately=None):
    weights = {"w": np.zeros(2)}
    peer = gossipd.attach(weights, privately=privately)
    while not peer.finished:
        weights["w"] += length(peer.round)
        peer.step()
    return weights["w"][0]


def test_without_evidence_a_large_update_is_sent_with_a_warning(learner, training):
    script = training(lambda: with_arrays(lambda round: (2**-13, 1000 * 2**-13)[round - 1]))
    warnings = [str(done.outlier) for done in run(learner, rounds=2)]
    assert not warnings[0]
    assert "was sent, although it is 1,000 times as large" in warnings[1]
    assert "loss=loss" in warnings[1]
    assert script.ended() == 1001 * 2**-13 * STEPS


def test_a_job_can_turn_the_guard_off(learner, training):
    script = training(lambda: fit({7}))
    assert held_back(learner, rounds=3, guard=False) == []
    assert script.ended()[0] > 10


def test_a_script_that_stays_not_finite_is_refused(learner, training):
    script = training(lambda: with_arrays(lambda round: math.nan))
    learner.configure(rounds=9)
    assert [learner.round(number)[0].steps for number in (1, 2, 3)] == [0, 0, 0]
    assert learner.round(4)[0].kind == "script"
    with pytest.raises(gossipd.Refused, match="not finite"):
        script.ended()


def test_a_private_job_refuses_a_script_at_its_first_nan(learner, training):
    script = training(lambda: with_arrays(lambda round: (1, 1000, math.nan)[round - 1], PRIVATELY))
    learner.configure(privacy={"mechanism": "records", "epsilon": 3}, rounds=9)
    schedule_noise(learner)
    assert [learner.round(number)[0].steps for number in (1, 2)] == [2, 0]
    assert learner.round(3)[0].kind == "script"
    with pytest.raises(gossipd.Refused, match="not finite"):
        script.ended()


def test_a_jump_of_the_learning_rate_is_no_accident(learner, training):
    def train():
        weight = nn.Parameter(torch.zeros(1))
        weight.grad = torch.ones(1)
        optimizer = torch.optim.SGD([weight])
        peer = gossipd.attach({"w": weight}, optimizer)
        while not peer.finished:
            optimizer.param_groups[0]["lr"] = (0, 1e-4, 1, 1e-6, 1)[peer.round - 1]
            optimizer.step()

    script = training(train)
    assert held_back(learner, rounds=5) == []
    script.ended()


@pytest.mark.parametrize("frozen_by", ["rate", "group", "requires_grad"])
def test_unfreezing_a_layer_that_is_exchanged_already_is_no_accident(learner, training, frozen_by):
    def train():
        head = nn.Parameter(torch.zeros(2))
        body = nn.Parameter(torch.full((100_000,), 0.02))
        optimizer = torch.optim.Adam([head])
        if frozen_by != "group":
            optimizer.add_param_group({"params": [body]})
        peer = gossipd.attach({"head": head, "body": body}, optimizer)
        while not peer.finished:
            is_frozen = peer.round < 3
            if frozen_by == "rate":
                optimizer.param_groups[1]["lr"] = 0 if is_frozen else 1e-3
            elif frozen_by == "requires_grad":
                body.requires_grad_(not is_frozen)
            elif not is_frozen and len(optimizer.param_groups) == 1:
                optimizer.add_param_group({"params": [body]})
            head.grad = body.grad = None
            (head.sum() + body.sum()).backward()
            optimizer.step()

    script = training(train)
    assert held_back(learner, rounds=5) == []
    script.ended()


@pytest.mark.parametrize("bad", [5, 6, 9])
def test_a_discarded_update_does_not_count_in_a_masked_sum(learner, training, bad):
    script = training(lambda: fit({bad}))
    learner.configure(secure=True, local_steps=STEPS, rounds=4)
    for round in (1, 2, 3, 4):
        offered = offer(learner, round)
        if round == 2:
            assert (offered.counts, offered.is_held_back) == (False, True)
        add_up(learner, round, offered)
        assert float(joint_of(learner)) == pytest.approx(1, abs=0.1)
    learner.finish()
    assert script.ended()[0] == float(joint_of(learner))


def test_a_private_job_does_not_look_at_the_loss(learner, training):
    script = training(lambda: fit({2}, privately=PRIVATELY))
    privacy = {"mechanism": "records", "epsilon": 3}
    assert [done.steps for done in run(learner, rounds=2, privacy=privacy)] == [STEPS] * 2
    assert script.ended()[0] > 10


def turn(change, **sizes):
    sizes = {"change": change, "rate": 0.0, "moments": 0.0, "statistics": 0.0, **sizes}
    no_evidence = {"loss": None, "first_loss": None, "judged": False}
    return {"steps": 10, "finite": True, "share": 1.0, "sizes": sizes, **no_evidence}


def verdicts(turns, *, is_private=True):
    guard = TurnGuard(is_private=is_private)
    return [number for number, done in enumerate(turns) if guard.holds_back(done, norm=10.0)]


def test_in_a_private_job_a_lasting_scale_gets_through_but_no_returning_record():
    assert verdicts([turn(1)] + [turn(100)] * 20) == [1, 2, 3, 4]
    assert verdicts([turn(1), turn(40)] * 20) == list(range(1, 40, 2))


@pytest.mark.parametrize(
    ("first_and_mean_losses", "expected"),
    [
        pytest.param([(1, 1), (1, 1e5), (1, 1e5), (1, 1), (1e6, 1e5)], [1, 2, 4], id="accidents"),
        pytest.param([(1, 1), (1, 1e5), (2e5, 1e5), (1e4, 1e3)], [1], id="new data"),
        pytest.param([(0, 0), (0, 1e5), (-1, -1), (1e6, 1e5)], [], id="rewards"),
        pytest.param([(1, 1), (1, 100)], [], id="a heavy batch"),
    ],
)
def test_a_script_that_cannot_compare_models_is_judged_by_mean_losses(
    first_and_mean_losses, expected
):
    turns = [turn(5) | {"first_loss": first, "loss": mean} for first, mean in first_and_mean_losses]
    assert verdicts(turns, is_private=False) == expected
    assert verdicts([done | {"judged": True} for done in turns], is_private=False) == []
    assert verdicts(turns) == []


def test_only_a_private_job_judges_by_size_and_only_the_noised_change():
    turns = [turn(1e4), turn(1, statistics=1e6), turn(1, moments=math.inf), turn(1e9)]
    assert verdicts(turns) == [3]
    assert verdicts(turns, is_private=False) == [2]


def test_the_guard_remembers_across_a_restart_but_not_across_unfreezing():
    before = TurnGuard(is_private=True)
    before.holds_back(turn(1), norm=10.0)
    guard = TurnGuard(is_private=True)
    guard.restore(before.state())
    assert guard.holds_back(turn(100), norm=10.0)
    guard.forget()
    assert not guard.holds_back(turn(100), norm=10.0)


def test_the_turns_in_a_checkpoint_of_release_0_4_0_keep_their_meaning():
    guard = TurnGuard(is_private=True)
    change_moments_statistics_steps_effort = [[1.0, 7.0, 9.0, 10.0, 5.0]]
    guard.restore({"script.recent_turns": torch.tensor(change_moments_statistics_steps_effort)})
    assert guard.holds_back(turn(100, rate=0.5), norm=10.0)
    assert not guard.holds_back(turn(100, rate=5.0), norm=10.0)
