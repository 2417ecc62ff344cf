"""Training scripts on the fake GPU."""

import pytest
import torch
from torch import nn

import gossipd
from learner.protocol.messages import Snapshot
from tests.fake_gpu import NAME
from tests.gossipd import streamed_script
from tests.gossipd.test_streamed_turns import final_model


def network():
    torch.manual_seed(0)
    layers = [nn.Linear(64, 64) for _ in range(8)]
    model = nn.Sequential(nn.LayerNorm(64).requires_grad_(False), nn.BatchNorm1d(64), *layers)
    return model, torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, nesterov=True)


@pytest.mark.parametrize("moves_first", [True, False], ids=["before attach", "after attach"])
@pytest.mark.parametrize("algorithm", ["dpsgd", "qg-dsgdm"])
def test_a_script_moves_its_model_and_gossipd_keeps_no_copy_there(
    gpu, learner, training, capsys, algorithm, moves_first
):
    (model, optimizer), before = network(), gpu.used_bytes

    def train():
        peer = gossipd.attach(model.to(NAME) if moves_first else model, optimizer)
        model.to(NAME)
        while not peer.finished:
            optimizer.zero_grad()
            (loss := model(torch.randn(2, 64).to(NAME)).square().mean()).backward()
            optimizer.step()
            peer.step(loss=loss)

    script = training(train)
    ready = learner.configure(algorithm=algorithm)
    for number in (1, 2, 3):
        learner.round(number, theirs=torch.zeros(ready.dimension))
    learner.finish()
    script.ended()
    copies = (gpu.peak_bytes - before) / (4 * ready.dimension)
    assert 3 <= copies < 3.5  # weights, gradients, momentum, and a layer or two in passing
    weights = torch.cat([weight.cpu().flatten() for weight in model[1:].parameters()])
    assert torch.equal(weights, learner.ask(Snapshot())[1][: len(weights)])
    assert "differ" not in capsys.readouterr().err


@pytest.mark.parametrize("form", ["plain", "channels_last"])
def test_a_model_on_the_device_is_streamed_as_on_the_cpu(gpu, folder, training, form):
    expected, _ = final_model(folder, training, lambda: streamed_script.train("plain"))
    weights, joint = final_model(folder, training, lambda: streamed_script.train(form, NAME))
    assert weights.equal(joint)
    assert (weights - expected).abs().max() < 5e-4
