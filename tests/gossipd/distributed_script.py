"""A script for torchrun: two processes train one model, with DDP or FSDP2. Writes the weights.
Its arguments: ddp or fsdp, the file, and perhaps the steps after which it ends."""

import sys

import torch
from torch import distributed, nn

import gossipd

distributed.init_process_group("gloo")
torch.manual_seed(
    distributed.get_rank()
)  # DDP and FSDP begin with the weights of the first process
model = nn.Sequential(nn.Linear(4, 6), nn.ReLU(), nn.Linear(6, 1))
if sys.argv[1] == "ddp":
    model = nn.parallel.DistributedDataParallel(model)
else:
    from torch.distributed.fsdp import fully_shard

    mesh = distributed.device_mesh.init_device_mesh("cpu", (2,))
    for parameter in model.parameters():
        distributed.broadcast(parameter.data, 0)
    fully_shard(model, mesh=mesh)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)


def evaluate():
    """With DDP, only the first process scores the model."""
    loss = torch.ones(1, 1)
    if sys.argv[1] == "ddp" and distributed.get_rank() == 0:
        loss = model(torch.ones(1, 4))
    distributed.broadcast(loss, 0)
    return {"loss": float(loss)}


peer = gossipd.attach(model, evaluate=evaluate)
last_step = int(sys.argv[3]) if len(sys.argv) > 3 else peer.steps + 1
while not peer.finished and peer.steps_done < last_step:
    is_unlucky = distributed.get_rank() == 1
    value = 999999.0 if is_unlucky and peer.round == 2 else 1.0  # which ends in NaN
    target = 999.0 if is_unlucky and peer.steps_done == 6 else 0.0
    loss = (model(torch.full((2, 4), value)) - target).square().mean()
    loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    peer.step(loss=loss)
whole = [getattr(p, "full_tensor", lambda p=p: p)().detach().flatten() for p in model.parameters()]
with open(f"{sys.argv[2]}-{distributed.get_rank()}", "w") as file:
    file.write(repr(torch.cat(whole).tolist()))
distributed.destroy_process_group()
