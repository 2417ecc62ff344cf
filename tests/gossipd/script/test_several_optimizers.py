"""Without `peer.step`, the exchange waits until all optimizers of an iteration have stepped."""

import itertools

import pytest
import torch
from torch import nn
from torch.optim import SGD

import gossipd


def three_weights():
    model = nn.ParameterList(torch.tensor([102.0]) for _ in range(3))
    return model, [SGD([weight], lr=1) for weight in model]


def two_rounds(learner, script, **job):
    """What the script sends after each two steps, beside a neighbour at 0."""
    learner.configure(local_steps=2, rounds=2, **job)
    rounds = [learner.round(number, theirs=torch.zeros(3)) for number in (1, 2)]
    learner.finish()
    script.ended()
    assert [done.steps for done, _ in rounds] == [2, 2]
    return [sent.tolist() for _, sent in rounds]


@pytest.mark.parametrize("calls_step", [False, True])
@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
def test_the_order_of_the_steps_changes_nothing(learner, training, capsys, order, calls_step):
    model, optimizers = three_weights()

    def train():
        peer = gossipd.attach(model, optimizers)
        while not peer.finished:
            model.zero_grad()
            sum(model).backward()
            for index in order:
                optimizers[index].step()
            if calls_step:
                peer.step()
        return peer

    script = training(train)
    assert two_rounds(learner, script) == [[100] * 3, [48] * 3]
    assert [weight.item() for weight in model] == [24] * 3
    assert script.result.is_joint
    assert "trains on" not in capsys.readouterr().err


def test_an_optimizer_that_never_steps_delays_no_exchange(learner, training):
    model, optimizers = three_weights()

    def train():
        peer = gossipd.attach(model, optimizers)
        while not peer.finished:
            model.zero_grad()
            sum(model).backward()
            optimizers[2].step()
            optimizers[0].step()

    assert two_rounds(learner, training(train)) == [[100, 102, 100], [48, 51, 48]]


@pytest.mark.parametrize("hooked", [(0, 1, 2), (2,)], ids=["all", "one"])
def test_a_step_within_the_backward_pass_is_exchanged_after_that_pass(learner, training, hooked):
    model, optimizers = three_weights()
    steps = []

    def update(weight, optimizer):
        weight.grad = torch.ones(1)
        optimizer.step()
        weight.grad = None

    def train():
        for index in hooked:
            model[index].register_post_accumulate_grad_hook(
                lambda weight, index=index: update(weight, optimizers[index])
            )
        peer = gossipd.attach(model, [optimizers[index] for index in hooked])
        while not peer.finished:
            # The backward pass of each square needs its weight, the last weight's first.
            (model[0].square() + model[1].square() + model[2].square()).backward()
            steps.append(peer.is_joint)

    sent = two_rounds(learner, training(train))
    assert sent == ([[100] * 3, [48] * 3] if len(hooked) == 3 else [[102, 102, 100], [51, 51, 48]])
    assert steps == [False, True, False, True]


def test_an_optimizer_that_skips_a_step_is_awaited_again(learner, training):
    model, optimizers = three_weights()

    def train():
        peer = gossipd.attach(model, optimizers)
        for iteration in itertools.count():
            if peer.finished:
                return peer
            model.zero_grad()
            sum(model).backward()
            optimizers[2].step()
            optimizers[1].step()
            if iteration:  # as GradScaler does after an overflow
                optimizers[0].step()

    script = training(train)
    learner.configure(local_steps=4, rounds=1)
    _, sent = learner.round(1, theirs=torch.zeros(3))
    learner.finish()
    assert script.ended().is_joint
    assert sent.tolist() == [99, 98, 98]
