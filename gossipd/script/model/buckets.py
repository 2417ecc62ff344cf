"""Copies many tensors, and computes their norms, at little cost.

On a GPU or another device, each operation starts a kernel, and each copy to or from the CPU has a
fixed cost. So tensors of one dtype are gathered in one flat tensor, a *bucket*, which is copied as
a whole (`gossipd.script.model.transfers`).

On the CPU, or *host*, passes over memory cost most. There a large tensor is a bucket by itself, and
is not copied. All operations are done on one piece of it before the next.

A *wrapper* is a subclass of Tensor that keeps its values in other tensors, such as a quantized
weight. It shares no bucket. `plain` reads its values, and `assign` writes them.

`torch._foreach_*` falls back to a kernel for each tensor unless dtypes and strides are equal. So on
a device, a bucket keeps each tensor's order in memory, such as `channels_last`.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from gossipd.script.model.transfers import download, host_memory, upload
from gossipd.script.subclasses import assign, is_wrapper, plain

if TYPE_CHECKING:
    from torch import Tensor

T = TypeVar("T")
PIECE_VALUES = 1 << 16  # four pieces of float32 fit into a cache of 1 MB
DEVICE_PIECE_VALUES = 1 << 24  # limits the temporary tensors of a step on a device
COPY_VALUES = 1 << 23  # the same for a copy to or from the CPU
# The most values in a bucket. At 128 MB, the time to start its kernels is already negligible.
MAX_VALUES = 1 << 25


class Bucket:
    """The layout of some tensors of one device in a flat tensor. It keeps no values.

    For example, tensors of the shapes [2, 3] and [4] give a flat tensor of 10 values, with the
    offsets 0 and 6. The methods take `parts`: one tensor for each of these shapes, such as the
    tensors themselves or their gradients.
    """

    def __init__(self, tensors: Sequence[Tensor]) -> None:
        self.device = tensors[0].device
        self.dtype = tensors[0].dtype
        self.size = 0
        # For each tensor: its shape, its strides, and its offset in the flat tensor.
        self._places = []
        for tensor in tensors:
            self._places.append((tensor.shape, _dense_strides(tensor), self.size))
            self.size += tensor.numel()

    def views(self, flat: Tensor) -> list[Tensor]:
        """Return each tensor's part of `flat`, with its shape."""
        first = flat.storage_offset()
        return [flat.as_strided(shape, strides, first + at) for shape, strides, at in self._places]

    def gather(self, parts: Sequence[Tensor | None], dtype: Any) -> Tensor:
        """Concatenate `parts` into a flat tensor on the bucket's device. A part that is None gives
        zeros.

        The parts must be detached, and may be on another device. If they are already adjacent in
        memory, the result is a view and nothing is copied.
        """
        if (flat_view := self._as_flat(parts)) is not None and flat_view.dtype == dtype:
            return flat_view
        return self.copy(parts, dtype)

    def copy(self, parts: Sequence[Tensor | None], dtype: Any) -> Tensor:
        """Like `gather`, but never a view."""
        import torch

        sources = [plain(part) if is_wrapper(part) else part for part in parts if part is not None]
        # Collect parts from the CPU in CPU memory first, so that one copy takes them to the device.
        if sources and sources[0].is_cpu:
            flat = host_memory(self.size, dtype, self.device)
        else:
            flat = torch.empty(self.size, dtype=dtype, device=self.device)
        if len(sources) < len(parts):
            flat.zero_()
        _copy_all(self._views_for(flat, parts), sources)
        return upload(flat, self.device) if flat.is_cpu else flat

    def scatter(self, flat: Tensor, parts: Sequence[Tensor | None]) -> None:
        """Copy a flat tensor to the detached parts that are not None. Raises Refused for a wrapper
        that cannot be written.
        """
        if (flat_view := self._as_flat(parts)) is not None:
            flat_view.copy_(flat)  # torch skips a copy onto itself
            return
        targets = [part for part in parts if part is not None]
        _copy_all(targets, self._views_for(flat.to(targets[0].dtype), parts))

    def _as_flat(self, parts: Sequence[Tensor | None]) -> Tensor | None:
        """Return one flat view of all parts, if they are plain tensors that lie in one storage as
        they would in the bucket; otherwise None.
        """
        import torch

        first = parts[0]
        if type(first) is not torch.Tensor or first.device != self.device:
            return None
        offset = first.storage_offset()
        for part, (shape, strides, at) in zip(parts, self._places, strict=True):
            if type(part) is not torch.Tensor or part.storage_offset() != offset + at:
                return None
            if part.stride() != strides or part.shape != shape:
                return None
            if part is not first and part.untyped_storage() is not first.untyped_storage():
                return None
        return first.as_strided((self.size,), (1,))

    def _views_for(self, flat: Tensor, parts: Sequence[Tensor | None]) -> list[Tensor]:
        pairs = zip(self.views(flat), parts, strict=True)
        return [view for view, part in pairs if part is not None]


def batches(
    pairs: Iterable[tuple[Tensor, T]], max_values: float = MAX_VALUES, *, max_on_host: float = 0
) -> Iterator[tuple[list[Tensor], list[T]]]:
    """Yield batches of tensors of the same device and dtype, which can share a bucket.

    Each tensor comes with a *companion*: any value that the caller wants back with it. A batch has
    at most `max_values` values on a device, and `max_on_host` on the CPU. A larger tensor is a
    batch by itself, and so is every CPU tensor with the default of 0. `pairs` is read lazily, so a
    generator need not hold all its tensors at once.
    """
    # By device and dtype: the batch that is being filled, and its number of values.
    open_batches: dict[Any, tuple[list[Tensor], list[T]]] = {}
    sizes = Counter[Any]()
    for tensor, companion in pairs:
        limit = max_on_host if tensor.is_cpu else max_values
        if not limit or is_wrapper(tensor):
            yield [tensor], [companion]
            continue
        kind = (tensor.device, tensor.dtype)
        if kind in open_batches and sizes[kind] + tensor.numel() > limit:
            yield open_batches.pop(kind)
            sizes[kind] = 0
        tensors, companions = open_batches.setdefault(kind, ([], []))
        tensors.append(tensor)
        companions.append(companion)
        sizes[kind] += tensor.numel()
    yield from open_batches.values()


def on_host(
    pairs: Iterable[tuple[Tensor, T]], max_values: float = MAX_VALUES
) -> Iterator[tuple[Tensor, T]]:
    """Yield each tensor's values on the CPU, read-only, with its companion, in any order."""
    for tensors, companions in batches(pairs, max_values):
        if tensors[0].is_cpu:  # on the CPU, each batch has one tensor
            yield tensors[0], companions[0]
        else:
            bucket = Bucket(tensors)
            wait = download(bucket.gather(tensors, bucket.dtype))
            yield from zip(bucket.views(wait()), companions, strict=True)


class Downloads:
    """Tensors on their way to the CPU, while later steps change them on the device."""

    def __init__(self) -> None:
        self._deliveries: list[Callable[[], None]] = []

    @property
    def is_pending(self) -> bool:
        return bool(self._deliveries)

    def start(
        self, pairs: Iterable[tuple[Tensor, T]], use: Callable[[Iterable[tuple[Tensor, T]]], None]
    ) -> None:
        """Let `use` read each tensor's present values on the CPU, with its companion: at once if
        the tensor is there, and otherwise in `finish`."""
        for tensors, companions in batches(pairs, COPY_VALUES):
            if tensors[0].is_cpu:
                use(zip(tensors, companions, strict=True))
            else:
                self._start_batch(tensors, companions, use)

    def finish(self) -> None:
        """Wait for the copies, and use them. Another thread may call this."""
        if not self._deliveries:  # a script with arrays may lack torch
            return
        import torch

        with torch.inference_mode():  # the companions may have been made in that mode
            while self._deliveries:
                self._deliveries.pop(0)()

    def _start_batch(
        self,
        tensors: list[Tensor],
        companions: list[T],
        use: Callable[[Iterable[tuple[Tensor, T]]], None],
    ) -> None:
        bucket = Bucket(tensors)
        wait = download(bucket.copy(tensors, bucket.dtype))
        self._deliveries.append(lambda: use(zip(bucket.views(wait()), companions, strict=True)))


def pieces(flat: Tensor) -> Sequence[Tensor]:
    """Cut a flat tensor into views. On the CPU, they fit into the cache."""
    size = PIECE_VALUES if flat.is_cpu else DEVICE_PIECE_VALUES
    if flat.numel() <= size:
        return (flat,)
    return flat.tensor_split(list(range(size, flat.numel(), size)))


def clones(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Copy detached tensors on their devices."""
    if not tensors:  # a script with arrays may lack torch
        return []
    import torch

    copies = [torch.empty_like(tensor) for tensor in tensors]
    for sources, targets in batches(zip(tensors, copies, strict=True)):
        _copy_all(targets, sources)
    return copies


def norms(tensors: Sequence[Tensor], order: float) -> list[float]:
    """Compute each tensor's norm of order 1, 2 or infinity, in at least float32. Waits once for
    each device and dtype."""
    if not tensors:  # a script with arrays may lack torch
        return []
    import torch

    results = [0.0] * len(tensors)
    numbered = ((tensor, index) for index, tensor in enumerate(tensors) if tensor.numel())
    for batch, indices in batches(numbered, math.inf):
        values = [plain(tensor) for tensor in batch]
        dtype = torch.float64 if values[0].dtype == torch.float64 else torch.float32
        if values[0].is_cpu:  # on the CPU, each batch has one tensor
            results[indices[0]] = _norm_on_host(values[0], order, dtype)
            continue
        computed = torch._foreach_norm(values, order, dtype=dtype)  # noqa: SLF001
        for index, norm in zip(indices, torch.stack(computed).tolist(), strict=True):
            results[index] = norm
    return results


def read_scalars(values: Sequence[Any]) -> list[float]:
    """Convert numbers and one-element tensors to floats. Waits once for each device and dtype."""
    results = list(values)
    on_device = [
        (value, index) for index, value in enumerate(values) if not getattr(value, "is_cpu", True)
    ]
    for batch, indices in batches(on_device):
        if len(batch) > 1:
            import torch

            numbers = torch.stack([value.reshape(()) for value in batch]).tolist()
            for index, number in zip(indices, numbers, strict=True):
                results[index] = number
    return [float(value) for value in results]


def _norm_on_host(tensor: Tensor, order: float, dtype: Any) -> float:
    """Compute a norm with operations that are faster on the CPU than `vector_norm`."""
    if order == math.inf:
        return max(abs(float(bound)) for bound in tensor.aminmax())
    parts = (piece.to(dtype) for piece in pieces(tensor.reshape(-1)))
    if order == 1:
        return sum(float(part.abs().sum()) for part in parts)
    return math.sqrt(sum(float(part.dot(part)) for part in parts))


def _copy_all(targets: list[Tensor], sources: list[Tensor]) -> None:
    import torch

    if len(targets) > 1 and not any(map(is_wrapper, targets)):
        torch._foreach_copy_(targets, sources)
        return
    for target, source in zip(targets, sources, strict=True):
        assign(target, source)


def _dense_strides(tensor: Tensor) -> tuple[int, ...]:
    """Return the strides of a copy without gaps. On the CPU, it is row-major, like the segments."""
    axes = list(reversed(range(tensor.dim())))  # from the innermost to the outermost
    if not tensor.is_cpu and not tensor.is_contiguous():
        axes.sort(key=lambda axis: tensor.stride(axis))
    strides = [0] * len(axes)
    stride = 1
    for axis in axes:
        strides[axis] = stride
        stride *= max(1, tensor.shape[axis])
    return tuple(strides)
