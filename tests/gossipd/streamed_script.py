"""One training in several forms, which must all end with the same model while it is streamed.

For torchrun, the arguments are the form, a file for the weights, and perhaps the step of an edit. A
form that ends with "apart" has its second process on another machine.
"""

import sys
from pathlib import Path

import torch
from torch import distributed, nn

import gossipd
from gossipd.script.model.tensors import Tensors
from gossipd.script.transport import common_memory
from gossipd.script.transport.fragments import Fragments


def train(form, device="cpu", edited_at=None):
    """Each fragment begins or ends within the second convolution, which is the edited one."""
    torch.manual_seed(0)
    layers = [nn.Conv2d(2, 6, 3), nn.Tanh(), nn.Conv2d(6, 7, 3), nn.Flatten(), nn.Linear(7, 3)]
    model = nn.Sequential(*layers).to(device)
    inputs = torch.randn(5, 8, 2, 5, 5).to(device)
    targets = torch.randn(5, 8, 3).to(device)
    if form == "bfloat16":
        model.bfloat16()
        inputs = inputs.bfloat16()
    elif form == "channels_last":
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
        if peer.steps_done == edited_at:
            with torch.no_grad():
                layers[2].weight.neg_()
        peer.step(loss=loss)
    weights = (getattr(weight, "full_tensor", weight.detach)() for weight in model.parameters())
    return torch.cat([weight.detach().cpu().flatten() for weight in weights])


def count_written_values():
    """Return a list that gets the sizes of what this process writes of the fragments."""
    sizes = []

    def write_values(fragments, pairs):
        pairs = list(pairs)
        sizes.extend(values.numel() for values, _ in pairs)
        Tensors.write_all(fragments._tensors, pairs, is_loaded=True)

    Fragments._write_values = write_values
    return sizes


if __name__ == "__main__":
    distributed.init_process_group("gloo")
    form, _, is_apart = sys.argv[1].partition(" ")
    if is_apart and distributed.get_rank():
        common_memory.BOOT_ID = Path(__file__)
    written = count_written_values()
    weights = train(form, "cpu", *map(int, sys.argv[3:]))
    torch.save((weights, sum(written)), f"{sys.argv[2]}-{distributed.get_rank()}")
    distributed.destroy_process_group()
