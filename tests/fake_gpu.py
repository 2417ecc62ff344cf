"""A GPU for machines without one: the device "fakegpu:0", whose memory and kernels are the CPU's.

It is a backend of torch's dispatcher (PrivateUse1), so it also holds in the backward pass, under
vmap and inside other libraries. It has its own random numbers, and autocast. As on CUDA, these
fail:
- an operation on tensors of both devices, except copies, indices and 0-dimensional CPU tensors;
- `.numpy()` of its tensors, a CPU generator for its random numbers, and any use after a fork;
- with `Card`'s settings: too much memory, and float64 (as on Apple's GPU).
A download on a stream of its own happens as late as it may: when its event is awaited. The device
does not show speed, other races between streams, a kernel's own memory, or missing kernels.

A backend cannot be removed again, so `install` is for processes of their own. Tests on this device
are in files named gpu_*.py, which tests/test_on_fake_gpu.py runs. To run one of them:

    python -m pytest -p tests.fake_gpu tests/learner/gpu_training.py
"""

import contextlib
import functools
import gc
import math
import os
import threading
import types
import weakref
from dataclasses import dataclass

import pytest
import torch
from torch._C import DispatchKey, DispatchKeySet
from torch.utils import backend_registration

NAME = "fakegpu"
CPU, AS_CPU = torch.device("cpu"), DispatchKeySet(DispatchKey.CPU)
COPIES = ("copy_", "_to_copy", "_copy_from", "_foreach_copy_")
READS = ("_local_scalar_dense", "equal", "nonzero")
INDEXING = ("index", "index_put", "index_put_", "_index_put_impl_")
LEFT_TO_TORCH = ("_unsafe_view", "unsafe_split", "_fused_sdp_choice")
PRODUCTS = ("linear", "matmul", "mm", "bmm", "addmm", "baddbmm")
IN_16_BITS = (*PRODUCTS, "conv1d", "conv2d", "conv3d", "scaled_dot_product_attention")
IN_32_BITS = ("layer_norm", "group_norm", "cross_entropy_loss", "mse_loss")


@dataclass
class Card:
    """What the device offers, and how it was used."""

    size_bytes: float = math.inf
    has_float64: bool = True
    kernels: int = 0
    kernels_in_threads: int = 0  # of those, outside the main thread
    used_bytes: int = 0
    peak_bytes: int = 0
    bytes_to_cpu: int = 0
    bytes_to_gpu: int = 0
    blocking_bytes: int = 0  # of both, the pageable ones, and downloads that the steps wait for
    waits: int = 0  # how often the thread of the steps has waited for the device

    def allocate(self, size_bytes):
        if self.used_bytes + size_bytes > self.size_bytes:
            raise torch.OutOfMemoryError(f"{NAME} out of memory. Tried to allocate {size_bytes} B")
        self.used_bytes += size_bytes
        self.peak_bytes = max(self.peak_bytes, self.used_bytes)

    def free(self, size_bytes):
        self.used_bytes -= size_bytes


class Stream:
    """Keeps its downloads until an event is awaited."""

    def __init__(self, device=None):
        self.downloads = []
        self.has_waited = False  # for the kernels that make the next download's values

    def wait_stream(self, other):
        self.has_waited = True

    def record_event(self):
        downloads = self.downloads
        self.downloads = []
        thread_of_steps = threading.current_thread()

        def synchronize():
            card.waits += threading.current_thread() is thread_of_steps
            while downloads:
                downloads.pop(0)()

        return types.SimpleNamespace(synchronize=synchronize)


card = Card()
_main_stream = Stream()
_thread = threading.local()
_random = torch.Generator()
_generators = {}  # those that were made for the device, by their address
_first_user = functools.cache(os.getpid)


def pytest_configure():
    install()


@pytest.fixture
def gpu(monkeypatch):
    """The `Card`, with new counts. `learner.device = "auto"` chooses it."""
    monkeypatch.setattr("learner.training.device.ACCELERATORS", (NAME,))
    gc.collect()  # tensors of earlier tests would count towards the peak
    vars(card).update(vars(Card(used_bytes=card.used_bytes, peak_bytes=card.used_bytes)))
    return card


@functools.cache
def install():
    """Add the device to this process, before its first backward pass."""
    backend_registration._setup_privateuseone_for_python_backend(NAME, _device_module())
    torch.accelerator.is_available = lambda: False  # or torch would use its streams
    torch.accelerator.current_accelerator = lambda check_available=False: None
    torch.autograd.set_multithreading_enabled(False)
    torch.__future__.set_swap_module_params_on_conversion(True)  # model.to keeps its Parameters
    torch.Generator = _AnyGenerator("Generator", (), {})
    torch.empty = functools.partial(_empty, torch.empty)
    torch.Tensor.record_stream = lambda tensor, stream: None
    clone = torch.UntypedStorage.clone
    torch.UntypedStorage.clone = lambda storage: (
        _storage_on_gpu(clone(storage.host)) if storage.device.type == NAME else clone(storage)
    )
    return _register_kernels()  # the cache keeps them registered


def _device_module():
    """What `torch.cuda` is for CUDA."""
    module = types.ModuleType(NAME)
    vars(module).update(
        is_available=lambda: True,
        is_initialized=lambda: True,
        _is_in_bad_fork=lambda: False,
        device_count=lambda: 1,
        current_device=lambda: 0,
        set_device=lambda _: None,
        device=lambda _: contextlib.nullcontext(),
        get_device_name=lambda _: "Fake GPU",
        synchronize=lambda *_: None,
        Stream=Stream,
        stream=_using_stream,
        current_stream=lambda *_: getattr(_thread, "stream", _main_stream),
        manual_seed_all=_random.manual_seed,
        get_rng_state=lambda *_: _random.get_state(),
        set_rng_state=lambda state, *_: _random.set_state(state),
        get_amp_supported_dtype=lambda: [torch.bfloat16, torch.float16],
        empty_cache=lambda: None,
        memory_allocated=lambda _: card.used_bytes,
        max_memory_allocated=lambda _: card.peak_bytes,
        reset_peak_memory_stats=lambda _: setattr(card, "peak_bytes", card.used_bytes),
    )
    return module


@contextlib.contextmanager
def _using_stream(stream):
    _thread.stream = stream
    try:
        yield
    finally:
        del _thread.stream


def _empty(empty, *args, pin_memory=False, **kwargs):
    tensor = empty(*args, **kwargs)
    if pin_memory:
        tensor.untyped_storage().is_locked = True
    return tensor


class _AnyGenerator(type):
    """In place of `torch.Generator`, which a backend in Python cannot extend."""

    def __instancecheck__(cls, instance):
        return isinstance(instance, torch._C.Generator)

    def __call__(cls, device="cpu"):
        if torch.device(device).type != NAME:
            return torch._C.Generator(device)
        made = torch._C.Generator()
        return _generators.setdefault(made._cdata, made)


def _register_kernels():
    kernels, fallbacks = torch.library.Library("aten", "IMPL"), torch.library.Library("_", "IMPL")
    has_kernel = torch._C._dispatch_has_kernel_for_dispatch_key
    for full_name in torch._C._dispatch_get_all_op_names():
        if not full_name.startswith("aten::") or has_kernel(full_name, "CompositeImplicitAutograd"):
            continue
        name, _, overload = full_name.removeprefix("aten::").partition(".")
        op = getattr(getattr(torch.ops.aten, name), overload or "default")
        is_view = op.is_view or (torch.Tag.inplace_view in op.tags and "resize" not in name)
        if is_view and has_kernel(full_name, "CPU"):
            kernels.impl(op, functools.partial(op.redispatch, AS_CPU), "PrivateUse1")
        elif not is_view and name not in LEFT_TO_TORCH:
            kernels.impl(op, functools.partial(_compute, op), "PrivateUse1")
    fallbacks.fallback(torch.library.fallthrough_kernel, "AutocastPrivateUse1")
    for names, dtype in ((IN_16_BITS, None), (IN_32_BITS, torch.float32)):
        for op in (getattr(torch.ops.aten, name).default for name in names):
            kernels.impl(op, functools.partial(_autocast, op, dtype), "AutocastPrivateUse1")
    return kernels, fallbacks


# Kernels.


def _compute(op, *args, **kwargs):
    """Run the CPU's kernel on the same memory."""
    name, given = op._opname, _flat([*args, *kwargs.values()])
    _check(op, args, given)
    pairs = {id(one): (one, _as_cpu(one)) for one in given if _is_on_gpu(one)}
    ends_on_cpu = (args[0].device if name == "copy_" else kwargs.get("device")) == CPU
    card.kernels += 1
    card.kernels_in_threads += threading.current_thread() is not threading.main_thread()
    card.waits += name in READS
    if name in COPIES and _is_left_to_stream(name, args, kwargs):
        (source,) = pairs.values()
        assert _thread.stream.has_waited, "a download may begin before its values are computed"
        _thread.stream.has_waited = False
        _thread.stream.downloads.append(lambda: args[0].copy_(source[1]))
        return args[0]

    def argument(one):
        if isinstance(one, torch.device) and one.type == NAME:
            return CPU
        return pairs[id(one)][1] if id(one) in pairs else one

    is_random = torch.Tag.nondeterministic_seeded in op.tags
    with _own_random_numbers() if is_random else contextlib.nullcontext():
        found = op(*_map(argument, args), **_map(argument, kwargs))
    for there, here in pairs.values():
        if there.shape != here.shape:  # out= was resized
            _point(there, _storage_on_gpu(here.untyped_storage()), here)
    known = {id(here): there for there, here in pairs.values()}

    def result(one):
        if ends_on_cpu or not isinstance(one, torch.Tensor):
            return one
        return known[id(one)] if id(one) in known else _as_gpu(one)

    return _map(result, found)


def _is_left_to_stream(name, args, kwargs):
    """Count a copy between the devices, and return whether it is a download that happens later."""
    if name == "_foreach_copy_":
        for pair in zip(args[0], args[1], strict=True):
            _is_left_to_stream("copy_", pair, {})
        return False
    source = args[1] if name == "copy_" else args[0]
    if name == "_to_copy":
        is_to_cpu = (kwargs.get("device") or source.device) == CPU
        host = source
    else:
        target = args[0] if name == "copy_" else args[1]
        is_to_cpu = target.is_cpu
        host = target if is_to_cpu else source
    if is_to_cpu == source.is_cpu:
        return False
    if is_to_cpu:
        card.bytes_to_cpu += source.nbytes
    else:
        card.bytes_to_gpu += source.nbytes
    is_non_blocking = kwargs.get("non_blocking") or (len(args) > 2 and args[2])
    is_locked = hasattr(host.untyped_storage(), "is_locked")
    if is_non_blocking and is_locked and is_to_cpu == hasattr(_thread, "stream"):
        return is_to_cpu
    card.waits += 1
    card.blocking_bytes += source.nbytes
    return False


def _flat(values):
    return [one for value in values for one in (value if isinstance(value, list) else [value])]


def _map(function, value):
    """As torch's `tree_map`, which would take longer than the kernels."""
    if isinstance(value, (list, tuple)):
        return type(value)([_map(function, one) for one in value])
    if isinstance(value, dict):
        return {key: _map(function, one) for key, one in value.items()}
    return function(value)


def _check(op, args, given):
    """Refuse what CUDA refuses."""
    name = op._opname
    if _first_user() != os.getpid():
        raise RuntimeError("cannot use the GPU in a forked process")
    if name in COPIES:
        return
    if name in INDEXING and _is_on_gpu(args[0]):
        given = [args[0], *args[2:]]
    tensors = [one for one in given if isinstance(one, torch.Tensor)]
    on_cpu = [one for one in tensors if not _is_on_gpu(one)]
    is_changed = name.endswith("_") and any(one is args[0] for one in on_cpu)
    are_scalars = name not in ("cat", "stack") and not any(one.dim() for one in on_cpu)
    if 0 < len(on_cpu) < len(tensors) and (is_changed or not are_scalars):
        raise RuntimeError(f"{op}: expected all tensors to be on the same device")
    if any(isinstance(one, torch._C.Generator) and one._cdata not in _generators for one in given):
        raise RuntimeError(f"{op}: expected a generator of the GPU, not of the CPU")


@contextlib.contextmanager
def _own_random_numbers():
    outside = torch.get_rng_state()
    torch.set_rng_state(_random.get_state())
    try:
        yield
    finally:
        _random.set_state(torch.get_rng_state())
        torch.set_rng_state(outside)


def _autocast(op, dtype, *args, **kwargs):
    def cast(one):
        is_cast = _is_on_gpu(one) and one.is_floating_point() and one.dtype != torch.float64
        return one.to(dtype or torch.get_autocast_dtype(NAME)) if is_cast else one

    with torch._C._ExcludeDispatchKeyGuard(DispatchKeySet(DispatchKey.AutocastPrivateUse1)):
        return op(*_map(cast, args), **_map(cast, kwargs))


# Memory.


def _is_on_gpu(value):
    return isinstance(value, torch.Tensor) and not (value.is_cpu or value.is_meta)


def _as_gpu(tensor):
    if tensor.dtype == torch.float64 and not card.has_float64:
        raise TypeError("this device has no float64")
    empty = torch._C._acc.create_empty_tensor((0,), tensor.dtype)
    return _point(empty, _storage_on_gpu(tensor.untyped_storage()), tensor)


def _as_cpu(tensor):
    empty = torch.empty(0, dtype=tensor.dtype, device=CPU)
    return _point(empty, tensor.untyped_storage().host, tensor)


def _storage_on_gpu(host):
    size_bytes, device = host.nbytes(), torch.device(NAME, 0)
    card.allocate(size_bytes)
    storage = torch._C._construct_storage_from_data_pointer(host.data_ptr(), device, size_bytes)
    storage.host = host  # owns the memory
    weakref.finalize(storage, card.free, size_bytes)
    return storage


def _point(tensor, storage, like):
    """Make `tensor` a view of `storage`, with the shape and strides of `like`."""
    torch.ops.aten.set_.source_Storage_storage_offset.redispatch(
        AS_CPU, tensor, storage, like.storage_offset(), like.shape, like.stride()
    )
    return tensor
