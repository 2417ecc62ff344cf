"""Count what gossipd adds to a training script on a device, with ResNet-50's 161 tensors.

    python benchmarks/helpers/device_counts.py scaffold

prints {"kernels_per_step": …, "blocking_copies_per_round": …} for the `gossipd` that Python finds,
also that of release 0.5.0. Each is the larger one of a script that reports its loss and one that
does not. The device is that of tests/fake_gpu.py, and a dispatch mode counts one round of ten steps
with Adam and the guard:
- a kernel is an operation on the device that is no view, allocation or transfer. Those of the
  round's end are divided among its steps, and the script's own are subtracted;
- a foreach operation is one kernel if it meets the conditions of CUDA's fast path (which launches
  a few for a long list), and otherwise one for each tensor;
- a blocking copy is a transfer in either direction, or the reading of a value, as by `item`.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import socket
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

import gossipd
from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.protocol.channel import Channel
from learner.protocol.messages import Configure, Failed, GoOn, Mix, RunLocal, Working
from learner.worker import serve

DEVICE = "fakegpu"
STEPS = 10
COUNTED_ROUND = 2  # the first one with a correction
START_S = 120.0
ALLOCATIONS = ("empty", "empty_like", "empty_strided", "new_empty", "_unsafe_view")
READS = ("_local_scalar_dense", "equal", "nonzero")
COPIES = ("copy_", "_to_copy", "_foreach_copy_")


class Counting(TorchDispatchMode):
    """Counts this thread's operations on the device, by their names."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.kernels = Counter[str]()
        self.copies = Counter[str]()
        self.moved_bytes = 0  # that the kernels read and write

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        name = func.overloadpacket.__name__
        on_cpu = [leaf.is_cpu for leaf in tree_leaves([args, result]) if isinstance(leaf, Tensor)]
        if all(on_cpu) or func.is_view or name in ALLOCATIONS:
            return result
        count = len(args[0]) if name.startswith("_foreach") and not _is_fast(name, args) else 1
        if name in READS or (name in COPIES and any(on_cpu)):
            self.copies[name] += count
        else:
            self.kernels[name] += count
            self.moved_bytes += _moved_bytes(name, args, result)
        return result


def _moved_bytes(name: str, arguments: Any, result: Any) -> int:
    """Count each argument as read, and the result as written. A copy does not read its target."""
    read = arguments[1:] if name in ("copy_", "_foreach_copy_") else arguments
    written = arguments[0] if name.endswith("_") else result
    if name == "copy_" and written.data_ptr() == read[0].data_ptr():
        return 0  # torch skips a copy onto itself
    return sum(leaf.nbytes for leaf in tree_leaves([read, written]) if isinstance(leaf, Tensor))


def _is_fast(name: str, arguments: Any) -> bool:
    """Check the conditions of `can_use_fast_route` in ATen's ForeachUtils.h."""
    lists = [each for each in arguments if isinstance(each, list) and isinstance(each[0], Tensor)]
    kinds: set[Any] = {(tensor.device, tensor.dtype) for tensors in lists for tensor in tensors}
    if name == "_foreach_copy_":  # it converts from one dtype to another
        dtypes = [{tensor.dtype for tensor in tensors} for tensors in lists]
        if all(len(of_list) == 1 for of_list in dtypes):
            kinds = {(device, None) for device, _ in kinds}
    return len(kinds) == 1 and all(
        _is_dense(column[0]) and len(set(map(_axes, column))) == 1
        for column in zip(*lists, strict=True)
    )


def _axes(tensor: Tensor) -> tuple[tuple[int, int], ...]:
    pairs = zip(tensor.stride(), tensor.shape, strict=True)
    return tuple((stride, size) for stride, size in pairs if size > 1)


def _is_dense(tensor: Tensor) -> bool:
    expected = 1
    for stride, size in sorted(_axes(tensor)):
        if stride != expected:
            return False
        expected *= size
    return True


def resnet_50(width: int) -> nn.Module:
    """Make the layers of ResNet-50, whose `width` is 64. They are never called."""
    convolutions = [(3, width, 7)]
    channels = width
    for stage, blocks in enumerate((3, 4, 6, 3)):
        inner = width << stage
        for block in range(blocks):
            convolutions += [(channels, inner, 1), (inner, inner, 3), (inner, 4 * inner, 1)]
            if not block:
                convolutions.append((channels, 4 * inner, 1))
            channels = 4 * inner
    layers = nn.ModuleList()
    for inputs, outputs, size in convolutions:
        layers += [nn.Conv2d(inputs, outputs, size, bias=False), nn.BatchNorm2d(outputs)]
    return layers.append(nn.Linear(channels, 1000 * width // 64))


class CheapAdam(torch.optim.Optimizer):
    """Has Adam's state, which the guard reads. Its step is one kernel, which saves time here."""

    def __init__(self, weights: list[Any]) -> None:
        super().__init__(weights, {"lr": 1e-3})
        for weight in weights:
            weight.grad = torch.rand_like(weight)
            self.state[weight] = dict.fromkeys(("exp_avg", "exp_avg_sq"), torch.ones_like(weight))

    def step(self, closure: Any = None) -> Any:
        weights = self.param_groups[0]["params"]
        with torch.no_grad():
            torch._foreach_sub_(weights, self.defaults["lr"])


def _act_as_daemon(channel: Channel, folder: Path, algorithm: str) -> None:
    """Run rounds with a neighbour that returns each message. Its rounding gives a correction."""

    def ask(command: Any, payload: bytes = b"") -> Any:
        channel.send(command, payload)
        reply, data = channel.receive()
        while isinstance(reply, Working):
            channel.send(GoOn())
            reply, data = channel.receive()
        assert not isinstance(reply, Failed), reply
        return data

    training = {"local_steps": STEPS, "rounds": 100}
    table = {"model": {"name": "script"}, "algorithm": algorithm, "training": training}
    configure = Configure(
        job=job_from_table(table, source="benchmark").to_json(),
        source="",
        data_dir="",
        part=0,
        checkpoint_dir=str(folder / "checkpoints"),
        resume=False,
        threads=0,
        script_socket=str(folder / "control.script"),
    )
    ask(configure)
    for round in range(1, COUNTED_ROUND + 1):
        ask(Mix.of_whole(round, 0.5, (0.5,)), bytes(ask(RunLocal(round))))
    ask(RunLocal(COUNTED_ROUND + 1))


def count_round(model: nn.Module, algorithm: str, *, reports_loss: bool) -> Counting:
    """Train a model that is on the device, and return gossipd's operations in one round."""
    optimizer = CheapAdam(list(model.parameters()))
    loss = torch.ones((), device=DEVICE)
    ours, theirs = socket.socketpair()
    with tempfile.TemporaryDirectory() as name, ours, theirs:
        folder = Path(name)

        def daemon() -> None:
            with ours:  # after an error too, so that the script does not wait for ever
                _act_as_daemon(Channel(ours), folder, algorithm)

        threads = [
            threading.Thread(target=serve, args=(Channel(theirs), Learner()), daemon=True),
            threading.Thread(target=daemon, daemon=True),
        ]
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + START_S
        while not (folder / "control.script").exists() and time.monotonic() < deadline:
            time.sleep(0.01)
        peer = gossipd.attach(model, optimizer, data_dir=folder)
        for _ in range(COUNTED_ROUND):
            with (counting := Counting()):
                for _ in range(STEPS):
                    optimizer.step()
                    if reports_loss:
                        peer.step(loss=loss)
        assert peer.round == COUNTED_ROUND + 1, "a round was not completed"
        peer.end()
        for thread in threads:
            thread.join()
    counting.kernels["_foreach_sub_"] -= STEPS
    return counting


def install_device() -> Any:
    """Add the device, and return its `Card`. Load it by its path, because `tests` may be another
    release's or none."""
    path = Path(__file__).resolve().parents[2] / "tests" / "fake_gpu.py"
    spec = importlib.util.spec_from_file_location("fake_gpu", path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.install()
    return module.card


def main() -> None:
    """Print the counts."""
    parser = argparse.ArgumentParser(description="Count gossipd's operations on a device.")
    parser.add_argument("algorithm", choices=["scaffold", "dpsgd"])
    parser.add_argument("--width", type=int, default=64, help="of the first layer; less is quicker")
    parser.add_argument("--verbose", action="store_true", help="list the operations on stderr")
    options = parser.parse_args()
    torch.set_num_threads(1)
    install_device()
    model = resnet_50(options.width).to(DEVICE)
    rounds = [count_round(model, options.algorithm, reports_loss=loss) for loss in (True, False)]
    if options.verbose:
        for counting in rounds:
            print(+counting.kernels, counting.copies, file=sys.stderr)
    counts = {
        "kernels_per_step": max(counting.kernels.total() for counting in rounds) / STEPS,
        "blocking_copies_per_round": max(counting.copies.total() for counting in rounds),
    }
    print(json.dumps(counts))


if __name__ == "__main__":
    main()
