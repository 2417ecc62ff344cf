"""Training scripts on the fake GPU."""

import threading

import pytest
import torch
from torch import nn

import gossipd
from benchmarks.helpers.device_counts import resnet_50
from benchmarks.simulated_gpu import count_legs
from gossipd.script.model.buckets import COPY_VALUES
from gossipd.script.transport.fragments import Fragments
from learner.protocol.messages import Snapshot
from tests.fake_gpu import NAME
from tests.gossipd import streamed_script
from tests.gossipd.test_streamed_memory import on_linux, segments_after_turns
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


@pytest.mark.parametrize("copy_values", [50, COPY_VALUES])
@pytest.mark.parametrize("form", ["plain", "channels_last"])
def test_a_model_on_the_device_is_streamed_as_on_the_cpu(
    gpu, folder, training, monkeypatch, form, copy_values
):
    for module in ("model.shares", "model.buckets"):
        monkeypatch.setattr(f"gossipd.script.{module}.COPY_VALUES", copy_values)
    expected, _ = final_model(folder, training, lambda: streamed_script.train("plain"))
    weights, joint = final_model(folder, training, lambda: streamed_script.train(form, NAME))
    assert weights.equal(joint)
    assert (weights - expected).abs().max() < 5e-4


def test_16_bits_are_streamed_with_their_remainders_as_on_the_cpu(gpu, folder, training):
    _, expected = final_model(folder, training, lambda: streamed_script.train("bfloat16"))
    _, joint = final_model(folder, training, lambda: streamed_script.train("bfloat16", NAME))
    assert joint.equal(expected)


def test_weights_that_are_pruned_in_flight_stay_zero(gpu, folder, training):
    pruned = torch.arange(40) % 3 == 0

    def train():
        weights = nn.ParameterList(torch.ones(8) for _ in range(5)).to(NAME)
        optimizer = torch.optim.SGD(weights.parameters(), 0.01)
        peer = gossipd.attach(weights, optimizer)
        while not peer.finished:
            step = peer.steps_done + 1
            for weight, mask in zip(weights, pruned.to(NAME).split(8), strict=True):
                weight.grad = torch.ones_like(weight).masked_fill(mask & (step >= 13), 0)
                weight.data.masked_fill_(mask & (step == 13), 0)
            optimizer.step()
        return torch.cat(list(weights)).cpu()

    weights, _ = final_model(folder, training, train)
    assert (weights == 0).equal(pruned)


@pytest.mark.usefixtures("folder")
def test_only_a_sync_waits_for_the_device_and_each_value_comes_down_once(gpu):
    counts = count_legs(resnet_50(4).to(NAME), gpu)
    assert counts["waits_without_sync"] == 0
    assert counts["kernels_per_step"] <= 9  # two of them follow the script's own writes
    assert 8 <= counts["bytes_down"] < 8.5  # a weight and its mean gradient, and some buffers
    assert counts["blocking_bytes"] < 0.2  # the guard's norms


def test_the_steps_go_on_while_a_fragment_comes_down(gpu, folder, training, monkeypatch):
    threads = set()
    write_values = Fragments._write_values

    def note_thread(fragments, pairs):
        threads.add(threading.current_thread().name)
        write_values(fragments, pairs)

    monkeypatch.setattr(Fragments, "_write_values", note_thread)
    final_model(folder, training, lambda: streamed_script.train("plain", NAME))
    assert "gossipd_0" in threads
    assert len(threads) == 2  # the script's own thread waits only after the run's last step


@on_linux
@pytest.mark.usefixtures("gpu")
def test_a_streamed_script_keeps_no_whole_gradient_on_the_host(folder, training, monkeypatch):
    first, streamed, _, whole, again, _ = segments_after_turns(folder, training, monkeypatch, NAME)
    assert [turn["gradient"] for turn in (first, streamed, whole, again)] == [4, 0, 4, 0]
    assert again == {"model": 4, "sent": 0, "correction": 2, "gradient": 0, "fragment": 2.5}
