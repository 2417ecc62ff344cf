"""Buckets on the fake GPU: few operations, and the CPU's results."""

import pytest
import torch
from torch import nn

from benchmarks.helpers.device_counts import Counting, count_round
from gossipd.script.correction.bundles import LARGE_VALUES
from gossipd.script.correction.correctable import script_bytes
from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.buckets import Downloads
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


class Foreign(torch.optim.SGD):
    """An optimizer that is not PyTorch's own, and needs no memory."""

    def step(self):
        pass


def corrected(sizes, dtype=torch.float32):
    weights = [nn.Parameter(torch.ones(size, dtype=dtype, device=NAME)) for size in sizes]
    for weight in weights:
        weight.grad = torch.ones_like(weight)
    optimizer = Foreign(weights)
    return optimizer, GradientCorrection(Optimizers(optimizer), lambda: weights, Ranks())


def ones_for(sizes):
    return torch.ones(2 * sum(sizes), dtype=torch.bfloat16).view(torch.uint8).numpy().data


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_step_moves_at_most_32_bytes_for_each_weight(dtype):
    sizes = [LARGE_VALUES, 1000] * 2
    optimizer, hook = corrected(sizes, dtype)
    hook.begin_turn(ones_for(sizes))
    optimizer.step()
    with Counting() as counting:
        optimizer.step()
    assert 15 < counting.moved_bytes / sum(sizes) <= 32


@pytest.mark.parametrize("sizes", [[LARGE_VALUES] * 10, [1000] * 200, [20_000_000, 10]])
@pytest.mark.parametrize("has_scaler", [False, True])
def test_the_correction_takes_no_more_memory_than_was_checked(gpu, sizes, has_scaler):
    optimizer, hook = corrected(sizes)
    if has_scaler:
        optimizer.grad_scale = torch.ones((), device=NAME)
        optimizer.found_inf = torch.zeros((), device=NAME)
    own_bytes = gpu.peak_bytes = gpu.used_bytes
    for _ in range(2):
        hook.begin_turn(ones_for(sizes))
        optimizer.step()
        hook.write_mean(torch.empty(sum(sizes)).numpy().data)
    assert script_bytes(sizes) / 2 < gpu.peak_bytes - own_bytes <= script_bytes(sizes)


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
    for used in (weights[:-3], weights[:-1], weights, weights):
        for weight in used:
            weight.grad = torch.randn(weight.shape).relu().to(weight)
        optimizer.step()
    assert hook.write_mean(mean.numpy().data)
    tensors.add(mixed.numpy().data, sent.numpy().data, buffers=True, ranges=[(0, len(sent))])
    tensors.write(end.numpy().data, buffers=True)
    return end, mean, tensors.distance(start.numpy().data)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("moves_first", [True, False])
@pytest.mark.parametrize("large_values", [1, 10, LARGE_VALUES])
def test_a_round_gives_the_results_of_the_cpu(monkeypatch, moves_first, large_values):
    monkeypatch.setattr("gossipd.script.correction.bundles.LARGE_VALUES", large_values)
    torch.testing.assert_close(
        *(round_on(device, moves_first=moves_first) for device in (NAME, "cpu"))
    )


def test_a_download_has_the_values_of_its_start_although_steps_go_on(gpu):
    weights = torch.ones(6, device=NAME)
    arrived = {}
    downloads = Downloads()
    named = zip(weights.split(3), "ab", strict=True)
    downloads.start(named, lambda pairs: arrived.update((name, part) for part, name in pairs))
    weights += 1
    assert not arrived
    assert gpu.waits == 0
    downloads.finish()
    assert {name: part.tolist() for name, part in arrived.items()} == dict.fromkeys("ab", [1] * 3)


@pytest.mark.parametrize("rate", [0.0, 0.5])
def test_a_lookahead_does_not_wait_for_a_rate_on_the_device(gpu, rate):
    weight = nn.Parameter(torch.ones(4, device=NAME))
    weight.grad = torch.ones_like(weight)
    optimizer = torch.optim.SGD([weight], torch.full((), rate, device=NAME))
    hook = GradientCorrection(Optimizers(optimizer), lambda: [weight], Ranks())
    hook.begin_turn(ones_for([4]))
    waits = gpu.waits
    hook._correct(optimizer)
    assert gpu.waits == waits
    assert weight.tolist() == [2 if rate else 1] * 4
