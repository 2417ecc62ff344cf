"""One training in several forms, which must all end with the same model while it is streamed.

For torchrun, the arguments are the form and a file for the weights.
"""

import sys

import torch
from torch import distributed, nn

import gossipd


def train(form, device="cpu"):
    """Each fragment begins or ends within the second convolution."""
    torch.manual_seed(0)
    layers = [nn.Conv2d(2, 6, 3), nn.Tanh(), nn.Conv2d(6, 7, 3), nn.Flatten(), nn.Linear(7, 3)]
    model = nn.Sequential(*layers).to(device)
    inputs = torch.randn(5, 8, 2, 5, 5).to(device)
    targets = torch.randn(5, 8, 3).to(device)
    if form == "channels_last":
        model.to(memory_format=torch.channels_last)
    elif form == "ddp":
        model = nn.parallel.DistributedDataParallel(model)
    elif form == "fsdp":
        from torch.distributed.fsdp import fully_shard

        fully_shard(model, mesh=distributed.device_mesh.init_device_mesh("cpu", (2,)))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    peer = gossipd.attach(model, optimizer)
    while not peer.finished:
        batch = peer.steps_done % len(inputs)
        loss = (model(inputs[batch]) - targets[batch]).square().mean()
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        peer.step(loss=loss)
    weights = (getattr(weight, "full_tensor", weight.detach)() for weight in model.parameters())
    return torch.cat([weight.detach().cpu().flatten() for weight in weights])


if __name__ == "__main__":
    distributed.init_process_group("gloo")
    torch.save(train(sys.argv[1]), f"{sys.argv[2]}-{distributed.get_rank()}")
    distributed.destroy_process_group()
