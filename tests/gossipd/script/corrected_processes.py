"""A script for torchrun: corrected steps with DDP, ZeRO and FSDP2 equal those of one process."""

from unittest.mock import patch

import torch
from torch import distributed, nn
from torch.distributed.optim import ZeroRedundancyOptimizer

from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.tensors import Tensors
from gossipd.script.processes.ranks import Ranks, current_ranks


def train(kind, ranks):
    """Return the weights and the mean gradient, which only the first process has."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 1))
    inputs = torch.randn(3, 2, 4)  # steps, processes, features
    correction = torch.randn(2, 31).bfloat16().view(torch.uint8)  # and the lookahead
    if kind == "fsdp":
        mesh = distributed.device_mesh.init_device_mesh("cpu", (2,))
        distributed.fsdp.fully_shard(model, mesh=mesh)
    elif kind != "alone":
        model = nn.parallel.DistributedDataParallel(model)
    parameters = list(model.parameters())
    if kind == "zero":
        optimizer = ZeroRedundancyOptimizer(parameters, torch.optim.AdamW, lr=0.1)
    else:
        optimizer = torch.optim.AdamW(parameters, lr=0.1)
    hook = GradientCorrection(Optimizers(optimizer), lambda: parameters, ranks)
    hook.begin_turn(correction.numpy().data if ranks.is_first else None)
    for batch in inputs:
        optimizer.zero_grad()
        own = batch if kind == "alone" else batch[distributed.get_rank(), None]
        model(own).square().mean().backward()
        optimizer.step()
    mean = torch.zeros(31)
    assert hook.write_mean(mean.numpy().data if ranks.is_first else None)
    return torch.cat([ranks.whole(weight).flatten() for weight in parameters]), mean


def count_collectives(layers, ranks):
    """Count those of one exchange."""
    model = nn.Sequential(*(nn.Linear(4, 4, bias=False) for _ in range(layers)))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    hook = GradientCorrection(Optimizers(optimizer), lambda: list(model.parameters()), ranks)
    shared = torch.ones(16 * layers).numpy().data if ranks.is_first else None
    with (
        patch.object(distributed, "broadcast", wraps=distributed.broadcast) as broadcast,
        patch.object(distributed, "all_reduce", wraps=distributed.all_reduce) as all_reduce,
    ):
        Tensors(model, ranks).replace(shared, buffers=False)
        assert all((weight == 1).all() for weight in model.parameters())
        hook.begin_turn(shared)
        model(torch.zeros(4)).sum().backward()
        optimizer.step()
        hook.write_mean(shared)
    return broadcast.call_count + all_reduce.call_count


distributed.init_process_group("gloo")
both = current_ranks()
# Eight are for tensors, two for a shared message, and one for the size of gathered answers.
assert count_collectives(8, both) == count_collectives(80, both) == 11
expected_weights, expected_mean = train("alone", Ranks())
kinds = ["ddp", "zero"]
if torch.__version__ >= "2.7":  # FSDP2 of PyTorch 2.6 does not run on the CPU
    kinds.append("fsdp")
for kind in kinds:
    weights, mean = train(kind, both)
    torch.testing.assert_close(weights, expected_weights)
    if both.is_first:
        torch.testing.assert_close(mean, expected_mean)
        print(kind)
distributed.destroy_process_group()
