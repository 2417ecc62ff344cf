"""A script for torchrun that reports no loss. Its second process has one bad target."""

import sys

import torch
from torch import distributed, nn

import gossipd
from gossipd.script.model.tensors import local_shard

distributed.init_process_group("gloo")
torch.manual_seed(0)
model = nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.Linear(6, 1))
if sys.argv[1] == "ddp":
    model = nn.parallel.DistributedDataParallel(model)
else:
    from torch.distributed.fsdp import fully_shard

    fully_shard(model, mesh=distributed.device_mesh.init_device_mesh("cpu", (2,)))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
peer = gossipd.attach(model, optimizer)
while not peer.finished:
    target = 9999.0 if distributed.get_rank() == 1 and peer.steps_done == 7 else 0.0
    (model(torch.randn(8, 4)) - target).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()
assert all((local_shard(weight).abs() < 1).all() for weight in model.parameters())
distributed.destroy_process_group()
