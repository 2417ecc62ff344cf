"""Moving averages that a script keeps of its model (EMA, SWA)."""

import torch
from torch import nn
from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn

import gossipd
from learner.protocol.messages import AwaitScript, Snapshot


def model_of(value):
    """A model with one weight, and its optimizer."""
    model = nn.Linear(1, 1, bias=False)
    model.weight.data.fill_(value)
    model.weight.grad = torch.ones(1, 1)  # each step subtracts 1
    return model, torch.optim.SGD(model.parameters(), lr=1.0)


def script(seen, *, is_attached, value=8.0, steps=10**6):
    """A script whose average consists of half of the last one, and half of the model."""

    def train():
        model, optimizer = model_of(value)
        average = AveragedModel(model, multi_avg_fn=get_ema_multi_avg_fn(0.5))
        average.update_parameters(model)
        peer = gossipd.attach([model, average] if is_attached else model, optimizer)
        while not peer.finished and len(seen) < steps:
            optimizer.step()
            average.update_parameters(model)
            seen.append((model.weight.item(), average.module.weight.item()))
        peer.close()

    return train


def test_an_attached_average_is_that_of_all_peers(learner, training):
    """The neighbour's model and its average are always 0, so mixing halves both."""
    one = training(script(seen := [], is_attached=True))
    learner.configure()
    learner.round(1, theirs=torch.zeros(2))
    learner.round(2, theirs=torch.zeros(2))
    learner.finish()
    one.ended()
    assert seen == [(7, 7.5), (3, 3.375), (2, 2.6875), (0.5, 0.921875)]


def test_another_average_follows_the_mixed_model(learner, training):
    one = training(script(seen := [], is_attached=False))
    learner.configure()
    learner.round(1, theirs=torch.zeros(1))
    learner.finish()
    one.ended()
    assert seen == [(7, 7.5), (3, 5.25)]


def test_a_new_script_continues_the_networks_average(learner, training):
    one = training(script([], is_attached=True, steps=3))
    learner.configure()
    learner.round(1)
    assert learner.round(2)[0].kind == "script"  # the first one has ended
    one.ended()
    assert learner.ask(Snapshot())[1].tolist() == [6, 7.5]
    two = training(script(seen := [], is_attached=True, value=100.0))
    learner.ask(AwaitScript())
    learner.round(2)
    learner.finish()
    two.ended()
    assert seen[0] == (5, 6.25)


def test_an_average_that_begins_later_is_that_of_all_peers_as_well(learner, training):
    """Stochastic weight averaging of the last steps: all peers begin it at the same one."""
    seen = []

    def train():
        model, optimizer = model_of(8.0)
        average = AveragedModel(model)
        peer = gossipd.attach([model, average], optimizer)
        while not peer.finished:
            optimizer.step()
            if peer.steps_done > peer.steps / 3:
                average.update_parameters(model)
                seen.append((model.weight.item(), average.module.weight.item()))

    one = training(train)
    learner.configure(rounds=3, local_steps=2)
    for number in (1, 2):
        learner.round(number, theirs=torch.zeros(2))
    learner.finish()
    one.ended()
    assert seen == [(2, 2), (0.5, 0.75)]
