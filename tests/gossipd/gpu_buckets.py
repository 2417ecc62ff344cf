"""Buckets on the fake GPU: few operations, and the CPU's results."""

import pytest
import torch
from torch import nn

from benchmarks.helpers.device_counts import count_round
from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.tensors import Tensors, dimension
from gossipd.script.processes.ranks import Ranks
from tests.fake_gpu import NAME


def network(blocks):
    torch.manual_seed(0)
    layers = (nn.Sequential(nn.Conv2d(2, 2, 3), nn.BatchNorm2d(2)) for _ in range(blocks))
    return nn.Sequential(*layers).to(memory_format=torch.channels_last)


@pytest.mark.usefixtures("gpu", "folder")
@pytest.mark.parametrize("reports_loss", [True, False])
def test_a_round_has_few_kernels_and_blocking_copies(reports_loss):
    counting = count_round(network(10).to(NAME), "scaffold", reports_loss=reports_loss)
    assert counting.kernels["addcmul_"] == 10
    assert counting.kernels.total() <= 200
    assert counting.copies.total() <= 50


def round_on(device, *, moves_first):
    model = network(6)
    model[1].bfloat16()
    if moves_first:
        model.to(device)
    weights = list(model.parameters())
    tensors = Tensors(model, Ranks())
    start, mixed, sent, end, mean, both = torch.randn(
        6, dimension(tensors.parameters + tensors.buffers)
    )
    optimizer = torch.optim.SGD([{"params": weights[:2], "lr": 0}, {"params": weights[2:]}], 0.5)
    hook = GradientCorrection(Optimizers(optimizer), lambda: weights, Ranks())
    tensors.replace(start.numpy().data, buffers=True)
    hook.begin_turn(both.repeat(2).bfloat16().view(torch.uint8).numpy().data)
    model.to(device)
    for used in (weights[:-3], weights[:-1]):
        for weight in used:
            weight.grad = torch.randn(weight.shape).relu().to(weight)
        optimizer.step()
    assert hook.write_mean(mean.numpy().data)
    tensors.add(mixed.numpy().data, sent.numpy().data, buffers=True, ranges=[(0, len(sent))])
    tensors.write(end.numpy().data, buffers=True)
    return end, mean, tensors.distance(start.numpy().data)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("moves_first", [True, False])
def test_a_round_gives_the_results_of_the_cpu(moves_first):
    torch.testing.assert_close(
        *(round_on(device, moves_first=moves_first) for device in (NAME, "cpu"))
    )
