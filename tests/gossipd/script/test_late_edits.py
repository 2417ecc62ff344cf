"""A script is warned if it edits its weights after the exchange."""

import pytest
import torch
from torch import nn

import gossipd

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("pruned_steps", "calls_step", "warnings"),
    [(range(9), False, 1), (range(4, 9), False, 1), (range(9), True, 0), ([2], False, 0)],
    ids=["always", "late", "before peer.step", "once"],
)
def test_pruning_after_the_step(learner, training, capsys, pruned_steps, calls_step, warnings):
    def train():
        model = nn.Linear(3, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        peer = gossipd.attach(model, optimizer)
        for step in range(9):
            optimizer.zero_grad()
            model(torch.ones(3)).sum().backward()
            optimizer.step()
            if step in pruned_steps:
                model.weight.data[0, 0] = 0
            if calls_step:
                peer.step()

    script = training(train)
    learner.configure(local_steps=3)
    for number in (1, 2, 3):
        learner.round(number)
    learner.finish()
    script.ended()
    assert capsys.readouterr().err.count("changes weight between") == warnings
