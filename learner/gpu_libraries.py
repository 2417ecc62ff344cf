"""The trials of `gossipd gpu` for what a GPU's libraries do in the sandbox (`learner.gpu_trial`).

Each takes the device, and returns its text for the report or raises an exception.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable

import torch
from torch import Tensor, nn

from gossipd.script.guard.recovery import Recovery
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks

WIDTH = 16
WARM_UP_STEPS = 3  # before a capture, as in PyTorch's notes on CUDA graphs
CHILD = "import sys, torch; torch.ones(1, device=sys.argv[1]).sum().item()"
CHILD_S = 300.0


class KnownLimit(Exception):
    """The sandbox prevents something, and an approval says so."""


def compiled(device: torch.device) -> str:
    """Compile a function. On a GPU, Triton builds its kernel, and stores it in a cache."""

    def function(values: Tensor) -> Tensor:
        return (values.sin() + 1).square()

    values = torch.linspace(-1, 1, WIDTH).to(device)
    torch.testing.assert_close(torch.compile(function, fullgraph=True)(values), function(values))
    return "gives the same values"


def data_parallel(device: torch.device) -> str:
    """Copy a model to all GPUs and add up its gradients, which are the two steps of
    `nn.DataParallel` that would use NCCL. A single GPU gets two copies."""
    count = torch.get_device_module(device).device_count()
    others = [torch.device(device.type, index) for index in range(count) if index != device.index]
    devices = [device, *(others or [device])]
    model = nn.Linear(WIDTH, 1).to(device)
    batches = torch.randn(len(devices), 4, WIDTH)
    replicas = nn.parallel.replicate(model, devices)
    losses = [
        replica(batch.to(place)).sum().to(device)
        for replica, batch, place in zip(replicas, batches, devices, strict=True)
    ]
    (gradient,) = torch.autograd.grad(torch.stack(losses).sum(), model.weight)
    # The tolerance allows for TF32, which rounds the inputs of a product.
    torch.testing.assert_close(gradient.cpu()[0], batches.sum((0, 1)), rtol=0.01, atol=0.05)
    return f"adds the gradients of {', '.join(map(str, devices))}"


def child_process(device: torch.device) -> str:
    """Use the GPU in a further process. NVIDIA's newer drivers fail there, because they may not
    name their threads (`learner.sandbox.confinement.THREADS`). Raises KnownLimit then."""
    command = [sys.executable, "-c", CHILD, str(device)]
    child = subprocess.run(command, capture_output=True, errors="replace", timeout=CHILD_S)
    if child.returncode:
        errors = [line for line in child.stderr.splitlines() if "Error" in line]
        reason = errors[-1] if errors else f"exit code {child.returncode}"
        raise KnownLimit(f"cannot use the GPU, as an approval says: {reason}")
    return "can use the GPU"


def graph_after_rollback(device: torch.device) -> str:
    """Let the guard reset an optimizer whose step is in a CUDA graph, and replay the graph. The
    graph must still work on the optimizer's own tensors. Other devices step without a graph."""
    has_graphs = device.type == "cuda"
    model = nn.Linear(WIDTH, 1, bias=False).to(device)
    model.weight.grad = torch.ones_like(model.weight)
    optimizer = torch.optim.Adam(model.parameters(), capturable=has_graphs)
    optimizer.step()
    state = optimizer.state[model.weight]
    held = dict(state)  # a graph keeps the addresses of these tensors
    step = _captured(optimizer.step, device) if has_graphs else optimizer.step
    step()
    Recovery(TrainedModel(model, Ranks()), Optimizers(optimizer), Ranks()).undo()
    step()
    counts = [int(held["step"]), int(state["step"])]
    if counts != [1, 1]:
        raise AssertionError(f"the graph and the optimizer count {counts} steps, in place of 1")
    return "counts its steps anew" if has_graphs else "counts its steps anew, without a graph"


def _captured(work: Callable[[], object], device: torch.device) -> Callable[[], object]:
    """Record `work` in a CUDA graph, and return the function that replays it."""
    with torch.cuda.device(device):
        for _ in range(WARM_UP_STEPS):
            work()
        graph = torch.cuda.CUDAGraph()
        with torch.cuda.graph(graph):
            work()
    return graph.replay


TRIALS: dict[str, Callable[[torch.device], str]] = {
    "torch.compile": compiled,
    "DataParallel": data_parallel,
    "child process": child_process,
    "CUDA graph after a rollback": graph_after_rollback,  # last: a failed capture can spoil CUDA
}
