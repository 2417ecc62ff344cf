"""The guard against outliers in training scripts."""

import math

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from daemon.job.posting.older_peers import unknown_to
from gossipd.script.handover import Handover
from learner.job.reading import job_from_table
from learner.script.outliers import TurnGuard
from tests.gossipd.test_secure_scripts import add_up, offer

STEPS = 5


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


def held_back(learner, rounds=10, **settings):
    """Run a job, and list the rounds that were held back."""
    learner.configure(rounds=rounds, local_steps=STEPS, **settings)
    replies = [learner.round(number)[0] for number in range(1, rounds + 1)]
    learner.finish()
    assert all(("held back" in str(done.outlier)) == (done.steps == 0) for done in replies)
    return [done.round for done in replies if not done.steps]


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
def test_accidents_in_successive_rounds_leave_no_trace(
    learner, training, optimizer, has_norm, settings, value
):
    script = training(lambda: classify(optimizer, {5: value, 13: value}, has_norm=has_norm))
    assert held_back(learner, **settings) == [2, 3]
    accuracy, largest = script.ended()
    assert accuracy > 0.9
    assert largest < 100


@pytest.mark.parametrize("value", [999999.0, math.nan])
@pytest.mark.parametrize("optimizer", [momentum, torch.optim.Adam])
def test_an_accident_in_the_first_round_is_held_back(learner, training, optimizer, value):
    script = training(lambda: classify(optimizer, {3: value}))
    assert held_back(learner) == [1]
    assert script.ended()[0] == 1


def with_arrays(length):
    weights = {"w": np.zeros(2)}
    peer = gossipd.attach(weights)
    while not peer.finished:
        weights["w"] += length(peer.round)
        peer.step()
    return weights["w"][0]


@pytest.mark.parametrize("is_older", [False, True])
def test_arrays_and_older_scripts_are_guarded(learner, training, monkeypatch, is_older):
    if is_older:
        monkeypatch.setattr(Handover, "measure", lambda self, to: None)
    script = training(lambda: with_arrays(lambda round: 1000 if round == 2 else 1))
    assert held_back(learner, rounds=3) == [2]
    assert script.ended() == 2 * STEPS


def test_a_job_can_turn_the_guard_off_which_alone_needs_new_peers(learner, training):
    script = training(lambda: with_arrays(lambda round: 1000 if round == 2 else 1))
    assert held_back(learner, rounds=3, guard=False) == []
    assert script.ended() == 1002 * STEPS
    for guard, unknown in ((True, []), (False, ["training.guard"])):
        job = job_from_table({"training": {"guard": guard}}, source="test")
        assert unknown_to(19, job) == unknown


def test_a_script_that_stays_not_finite_is_refused(learner, training):
    script = training(lambda: with_arrays(lambda round: math.nan))
    learner.configure(rounds=9)
    assert [learner.round(number)[0].steps for number in (1, 2, 3)] == [0, 0, 0]
    assert learner.round(4)[0].kind == "script"
    with pytest.raises(gossipd.Refused, match="not finite"):
        script.ended()


def test_a_private_job_refuses_a_script_at_its_first_nan(learner, training):
    script = training(lambda: with_arrays(lambda round: (1, 1000, math.nan)[round - 1]))
    learner.configure(privacy={"mechanism": "records", "epsilon": 3}, rounds=9)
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


@pytest.mark.parametrize("settings", [{}, {"round_s": 0.1}])
def test_a_held_back_update_does_not_count_in_a_masked_sum(learner, training, settings):
    script = training(lambda: with_arrays(lambda round: 1e9 if round == 2 else 1))
    learner.configure(secure=True, **settings)
    for round in (1, 2, 3):
        offered = offer(learner, round)
        assert (offered.counts, offered.is_held_back) == (round != 2, round == 2)
        add_up(learner, round, offered)
    learner.finish()
    assert script.ended() < 1e6


def turn(change, *, loss=1.0, **sizes):
    sizes["change"] = change
    return {"steps": 10, "finite": True, "first_loss": 1.0, "loss": loss, "sizes": sizes}


def verdicts(turns, *, is_private=False):
    guard = TurnGuard(is_private=is_private)
    return [number for number, done in enumerate(turns) if guard.holds_back(done, norm=10.0)]


def test_a_lasting_scale_gets_through_but_no_returning_record():
    assert verdicts([turn(1)] + [turn(100)] * 20) == [1, 2, 3, 4]
    assert verdicts([turn(1), turn(40)] * 20) == list(range(1, 40, 2))
    assert verdicts([turn(1)] + [turn(100, loss=500)] * 20) == list(range(1, 21))


def test_a_private_job_judges_nothing_but_the_noised_change():
    turns = [turn(1e4, loss=1e6), turn(1, statistics=1), turn(1, statistics=1e6), turn(1e9)]
    assert verdicts(turns) == [0, 2, 3]
    assert verdicts(turns, is_private=True) == [3]


def test_statistics_from_other_peers_are_no_accident():
    assert not verdicts([turn(1, statistics=1), turn(1, statistics=900, mixed_statistics=1000)])


def test_the_guard_remembers_across_a_restart_but_not_across_unfreezing():
    before = TurnGuard(is_private=False)
    before.holds_back(turn(1), norm=10.0)
    guard = TurnGuard(is_private=False)
    guard.restore(before.state())
    assert guard.holds_back(turn(100), norm=10.0)
    guard.forget()
    assert not guard.holds_back(turn(100), norm=10.0)
