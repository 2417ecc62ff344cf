"""A simulated accelerator on the CPU, for machines without one.

Tensors that are sent to "cuda" stay where they are and are marked. As on a real device, an
operation on tensors of both devices fails, and so do reading a tensor's memory from Python, and
float64.
"""

from types import SimpleNamespace

import torch
from torch.overrides import TorchFunctionMode

CUDA = torch.device("cuda:0")
CPU = torch.device("cpu")
MOVES = (
    torch.Tensor.copy_, torch.Tensor.__getitem__, torch.Tensor.__setitem__,
    torch.Tensor.data.__set__, torch._has_compatible_shallow_copy_type,
)  # fmt: skip
READS = (torch.Tensor.numpy, torch.Tensor.__array__)


class SimulatedDevice(TorchFunctionMode):
    """While active, "cuda" is a device with one generator. Like Apple's, it has no float64."""

    def __init__(self):
        super().__init__()
        self._marked = set()  # the addresses of the storages on the device
        self._kept = []  # keeps them alive, so that no address is used twice

    def __torch_function__(self, function, types, args=(), kwargs=None):
        kwargs = dict(kwargs or {})
        if function == torch.Tensor.device.__get__:
            return self._place(args[0])
        if function is torch.Tensor.cpu:
            return self._moved(args[0], CPU)
        if function is torch.Tensor.to:
            given = [*args[1:], *kwargs.values()]
            places = [torch.device(a) for a in given if isinstance(a, (str, torch.device))]
            types = [a for a in given if isinstance(a, torch.dtype)]
            moved = self._moved(args[0], places[0]) if places else args[0]
            return self._marked_like(moved, moved.to(types[0])) if types else moved
        tensors = [t for t in _flat([*args, *kwargs.values()]) if isinstance(t, torch.Tensor)]
        places = {self._place(t) for t in tensors if t.dim()}
        if function in READS and CUDA in places:
            raise TypeError("can't convert cuda:0 device type tensor to numpy")
        if len(places) > 1 and function not in MOVES:
            raise RuntimeError(f"{function}: expected all tensors to be on the same device")
        place = self._place(tensors[0]) if tensors else CPU
        if kwargs.get("device") is not None:
            place, kwargs["device"] = torch.device(kwargs["device"]), CPU
        found = function(*args, **kwargs)
        if place.type == "cuda":
            for tensor in _flat([found]):
                if isinstance(tensor, torch.Tensor):
                    self._mark(tensor)
        return found

    def _place(self, tensor):
        return CUDA if tensor.untyped_storage().data_ptr() in self._marked else CPU

    def _mark(self, tensor):
        if tensor.dtype == torch.float64:
            raise TypeError("this device has no float64")
        storage = tensor.untyped_storage()
        if storage.data_ptr() and storage.data_ptr() not in self._marked:
            self._marked.add(storage.data_ptr())
            self._kept.append(storage)

    def _moved(self, tensor, place):
        if self._place(tensor).type == place.type:
            return tensor
        copy = tensor.clone()
        if place.type == "cuda":
            self._mark(copy)
        return copy

    def _marked_like(self, tensor, other):
        if self._place(tensor) == CUDA:
            self._mark(other)
        return other


def _flat(values):
    for value in values:
        if isinstance(value, (list, tuple)):
            yield from _flat(value)
        elif isinstance(value, dict):
            yield from _flat(value.values())
        else:
            yield value


def simulate(monkeypatch):
    """Let torch's functions for devices know this one. Its generator is never drawn from."""
    real, generator = torch.get_device_module, torch.Generator()
    there = SimpleNamespace(
        is_available=lambda: False,  # PyTorch's own code must not use it
        device_count=lambda: 1,
        get_rng_state=lambda device: generator.get_state(),
        set_rng_state=lambda state, device: generator.set_state(state),
    )
    monkeypatch.setattr(
        torch, "get_device_module", lambda d: there if torch.device(d).type == "cuda" else real(d)
    )
    monkeypatch.setattr(torch, "Generator", lambda device=CPU, make=torch.Generator: make())
