"""A script with four processes, which shard a model in several ways. Its argument is a folder."""

import importlib.util
import sys
from pathlib import Path

import pytest
import torch
from torch import distributed, nn
from torch.distributed.fsdp import CPUOffloadPolicy, fully_shard
from torch.distributed.tensor import Shard, distribute_tensor, parallel

import gossipd
from gossipd.script.metrics.evaluations import Evaluations
from gossipd.script.model.agreement import frozen_hashes_of
from gossipd.script.model.weights import weights_of
from gossipd.script.processes.ranks import Ranks, current_ranks
from gossipd.script.terminal import say

FOLDER = Path(sys.argv[1])
if HAS_TORCHAO := importlib.util.find_spec("torchao"):
    from torchao.quantization import to_nf4


def check_weights(kind, mesh, ranks):
    model = nn.Sequential(nn.Linear(3, 8), nn.Linear(8, 5), nn.LayerNorm(5))
    if "tensor" in kind:
        plan = {"0": parallel.ColwiseParallel(), "1": parallel.RowwiseParallel()}
        parallel.parallelize_module(model, mesh["tensor"], plan)
    if "data" in kind:
        fully_shard(model, mesh=mesh["data"])
    if "hybrid" in kind:
        fully_shard(model, mesh=mesh, offload_policy=CPUOffloadPolicy(pin_memory=False))
    weights = weights_of(model, ranks)
    ranks.check_same_model(weights.parameters, weights.tensors())
    joint = torch.arange(float(sum(weight.numel() for weight in model.parameters())))

    def shared(vector):
        return vector.numpy().data if ranks.is_first else None

    weights.replace(shared(joint), buffers=True)
    weights.add(shared(3 * joint), shared(joint.clone()), buffers=True, ranges=[(0, len(joint))])
    whole = torch.cat([ranks.whole(weight).flatten() for weight in model.parameters()])
    assert whole.equal(3 * joint), kind


def check_quantized_base(mesh, ranks):
    torch.manual_seed(0)
    model = nn.Linear(256, 256, bias=False)
    model.weight = nn.Parameter(to_nf4(model.weight.data), requires_grad=False)
    unsharded = frozen_hashes_of(model, Ranks())
    fully_shard(model, mesh=mesh["data"])
    assert frozen_hashes_of(model, ranks) == unsharded


def check_refusals(rank):
    first_two = distributed.DeviceMesh("cpu", [0, 1])
    for model in (
        nn.ModuleDict({f"stage{rank // 2}": nn.Linear(2, 2)}),
        nn.Linear(2, 2, bias=rank != 3),
        {"w": distribute_tensor(torch.zeros(4), first_two, [Shard(0)])},
    ):
        with pytest.raises(gossipd.Refused, match="different parts of the model"):
            gossipd.attach(model, data_dir=FOLDER)


def check_metrics_of_first_process(ranks):
    calls = []

    def evaluate():
        calls.append(1)
        return {"loss": 1.0} if ranks.is_first else None

    evaluations = Evaluations(evaluate, [], ranks)
    evaluations.answer_together()
    evaluations.answer_together()
    assert len(calls) == 2


def run_process(rank):
    distributed.init_process_group("gloo", (FOLDER / "group").as_uri(), rank=rank, world_size=4)
    ranks = current_ranks()
    mesh = distributed.init_device_mesh("cpu", (2, 2), mesh_dim_names=("data", "tensor"))
    for kind in ("tensor", "data", "tensor and data", "hybrid"):
        check_weights(kind, mesh, ranks)
    if HAS_TORCHAO:
        check_quantized_base(mesh, ranks)
    check_refusals(rank)
    check_metrics_of_first_process(ranks)
    distributed.barrier()
    distributed.destroy_process_group()
    say("the end")


torch.multiprocessing.start_processes(run_process, nprocs=4, start_method="fork")
