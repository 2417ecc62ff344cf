"""Stores the sums and corrections of a script's gradients, and works on them in each step.

Each parameter has a *slot* with its sum, and the slots of one `Bucket` form a *bundle*. Small
tensors share their operations: their gradients are copied into a flat workspace, and back.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise
from typing import TYPE_CHECKING, Any

from gossipd.script.model.buckets import DEVICE_PIECE_VALUES, PIECE_VALUES, Bucket, batches, pieces
from gossipd.script.model.pieces import Piece, Range
from gossipd.script.model.tensors import local_shard

if TYPE_CHECKING:
    from torch import Tensor

# On a device, a gradient with so many values gets a kernel of its own. Copying it into a workspace
# and back moves 16 bytes a value, which at 4 TB/s takes as long as starting a kernel: 8 µs.
LARGE_VALUES = 1 << 21


@dataclass(slots=True, eq=False)
class Slot:
    """One exchanged parameter. The sum is this process's shard, and None stands for zeros."""

    weight: Tensor
    total: Tensor | None = None  # the sum of the weight's gradients in `steps` steps
    steps: int = 0  # the optimizer steps since the sum was cleared
    # By range of the flattened weight: the value of `steps` at which that range was cleared.
    cleared_at: dict[Range, int] = field(default_factory=dict)

    def counts(self, piece: Piece) -> Iterator[tuple[Piece, int]]:
        """Cut a piece where its values have different numbers of steps, and yield these too."""
        start = piece.part.start
        stop = piece.part.stop
        cuts = {at for part in self.cleared_at for at in part if start < at < stop}
        for first, end in pairwise(sorted({start, stop, *cuts})):
            covering = (steps for (a, b), steps in self.cleared_at.items() if a <= first < b)
            yield piece.narrowed(first, end), self.steps - max(covering, default=0)


@dataclass(slots=True, eq=False)
class Bundle:
    """The slots of one bucket, and their flat tensors."""

    bucket: Bucket
    slots: list[Slot]
    total: Tensor  # float32; the slots' sums are views of it
    has_large_tensors: bool = False  # see LARGE_VALUES
    # True if `total` counts as zero, but still has old values. The next step zeroes it, which saves
    # a pass over the memory.
    is_stale: bool = False
    correction: Tensor | None = None  # flat like `total`, in bfloat16; None stands for zeros
    # A flat buffer for the gradients, and each slot's view of it. For small tensors, making new
    # views at each step would take longer than computing.
    workspace: tuple[Tensor, list[Tensor]] | None = None

    @property
    def has_moved(self) -> bool:
        """Whether a weight has another device or dtype by now, as after `model.to(…)`."""
        kind = (self.bucket.device, self.bucket.dtype)
        return any((slot.weight.device, slot.weight.dtype) != kind for slot in self.slots)

    def zero_if_stale(self) -> None:
        if self.is_stale:
            self.total.zero_()
            self.is_stale = False

    def correct(
        self, optimizer: Any, gradients: Mapping[int, Tensor], *, sign: int, dtype: Any
    ) -> None:
        """Add the gradients to their sums, and then the correction to the gradients. They are
        listed by the ids of their weights. A missing one counts as zero, which changes nothing."""
        import torch

        parts = [gradients.get(id(slot.weight)) for slot in self.slots]
        if not (present := [part for part in parts if part is not None]):
            return
        are_all_plain = all(type(part) is torch.Tensor for part in parts)
        has_scaler = getattr(optimizer, "found_inf", None) is not None
        if self.has_large_tensors and are_all_plain and not has_scaler:
            self._correct_without_copy(present, sign)
        elif self.workspace is not None and are_all_plain and dtype == self.bucket.dtype:
            flat, views = self.workspace
            torch._foreach_copy_(views, present)
            self._correct_flat(optimizer, flat, sign)
            if self.correction is not None:
                torch._foreach_copy_(present, views)
        else:
            flat = self.bucket.gather(parts, dtype)
            self._correct_flat(optimizer, flat, sign)
            if self.correction is not None:
                self.bucket.scatter(flat, parts)

    def _correct_without_copy(self, gradients: list[Tensor], sign: int) -> None:
        """Like `_correct_flat`, for a gradient of each slot, and without GradScaler."""
        import torch

        bucket = self.bucket
        self.zero_if_stale()
        torch._foreach_add_(bucket.views(self.total), gradients, alpha=sign)
        if self.correction is not None:
            are_nonzero = bucket.views(torch.empty_like(self.total, dtype=torch.bool))
            torch._foreach_copy_(are_nonzero, gradients)
            corrections = bucket.views(self.correction)
            torch._foreach_addcmul_(gradients, corrections, are_nonzero, value=sign)

    def _correct_flat(self, optimizer: Any, flat: Tensor, sign: int) -> None:
        """Add the flat gradient to the sum, and then the correction to `flat`, in place."""
        # A fused optimizer gets gradients that are still scaled: GradScaler only sets its
        # attributes `grad_scale` (None after `unscale_`) and `found_inf`. The sum needs the
        # unscaled gradient, or zero for a skipped step. The correction must be scaled like `flat`.
        if (scale := getattr(optimizer, "grad_scale", None)) is not None:
            scale = scale.to(flat.device)
        found_inf = getattr(optimizer, "found_inf", None)
        corrections = None if self.correction is None else pieces(self.correction)
        columns = zip(pieces(flat), pieces(self.total), strict=True)
        for index, (gradient, total) in enumerate(columns):
            if self.is_stale:
                total.zero_()
            counted = gradient
            if found_inf is not None:
                counted = gradient.masked_fill(found_inf.to(flat.device) > 0, 0.0)
            if scale is None:
                total.add_(counted, alpha=sign)
            else:
                total.addcdiv_(counted, scale, value=sign)
            if corrections is not None:
                correction = corrections[index] if scale is None else corrections[index] * scale
                gradient.addcmul_(correction, _is_nonzero(gradient), value=sign)
        self.is_stale = False


def bundled(slots: Sequence[Slot]) -> list[Bundle]:
    """Put the slots into buckets on their weights' devices, with their sums."""
    import torch

    pairs = [(local_shard(slot.weight), slot) for slot in slots]
    large = [(part, slot) for part, slot in pairs if _is_large(part)]
    others = [(part, slot) for part, slot in pairs if not _is_large(part)]
    bundles = []
    # A batch has tensors of one device and dtype. On the CPU, small tensors share a batch of at
    # most PIECE_VALUES values, and a larger tensor is alone.
    for parts, batch in chain(
        batches(large, DEVICE_PIECE_VALUES),
        batches(others, DEVICE_PIECE_VALUES, max_on_host=PIECE_VALUES),
    ):
        bucket = Bucket(parts)
        # If the sums are adjacent in the shared memory, this returns a view.
        total = bucket.gather([slot.total for slot in batch], torch.float32)
        for slot, view in zip(batch, bucket.views(total), strict=True):
            slot.total = view
        bundles.append(Bundle(bucket, batch, total, has_large_tensors=_is_large(parts[0])))
    _add_workspaces(bundles)
    return bundles


def _add_workspaces(bundles: Sequence[Bundle]) -> None:
    """Bundles of one device and dtype share their workspace, because they are corrected in turn."""
    workspaces: dict[tuple[Any, Any], Tensor] = {}
    for bundle in sorted(bundles, key=lambda bundle: bundle.bucket.size, reverse=True):
        if bundle.has_large_tensors or len(bundle.slots) == 1:
            continue
        bucket = bundle.bucket
        kind = (bucket.device, bucket.dtype)
        if kind not in workspaces:
            workspaces[kind] = bundle.total.new_empty(bucket.size, dtype=bucket.dtype)
        flat = workspaces[kind][: bucket.size]
        bundle.workspace = flat, bucket.views(flat)


def _is_large(tensor: Tensor) -> bool:
    return not tensor.is_cpu and tensor.numel() >= LARGE_VALUES


def _is_nonzero(values: Tensor) -> Tensor:
    """Return a mask in the dtype that is fastest: floats on the CPU, and single bytes on a GPU."""
    return values.sign().abs_() if values.is_cpu else values != 0
