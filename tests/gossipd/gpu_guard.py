"""The guard of a script without a loss, on the fake GPU."""

import torch
from torch import nn

import gossipd
from tests import fake_gpu


def test_a_step_starts_few_kernels_and_does_not_wait(gpu, learner, training, monkeypatch):
    operations = []
    monkeypatch.setattr(fake_gpu, "_check", lambda op, *_: operations.append(op._opname))
    model = nn.Sequential(*(nn.Linear(4, 4) for _ in range(10))).to(fake_gpu.NAME)
    optimizer = torch.optim.SGD(model.parameters(), foreach=True)
    for weight in model.parameters():
        weight.grad = torch.ones_like(weight)

    def train():
        peer = gossipd.attach(model, optimizer)
        steps = []
        while not peer.finished:
            operations.clear()
            optimizer.step()
            steps.append(operations.copy())
        return steps

    script = training(train)
    learner.configure(algorithm="dpsgd", local_steps=15)
    for number in (1, 2, 3):
        learner.round(number)
    learner.finish()
    expected = ["_foreach_norm", "stack", "linalg_vector_norm", "pow", "_foreach_add_"]
    assert script.ended()[16:29] == [expected] * 13
