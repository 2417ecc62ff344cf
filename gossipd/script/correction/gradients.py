"""Adds up a script's gradients, and adds the correction of `scaffold` to them.

SCAFFOLD (Karimireddy et al., ICML 2020) corrects each gradient by an estimate of the mean gradient
of all peers, minus this peer's own mean gradient. To measure the latter, this module keeps the sum
of the script's gradients, and hands their mean to the learner after each turn. The learner answers
with the next correction and lookahead (`learner.algorithms.scaffold`). The correction is added in
the pre-hook of the innermost optimizer, so after accumulation, unscaling and clipping.

A turn calls `begin_turn`, then `_correct` and `after_step` around each step, and last `write_mean`.
While the model is streamed, the sums go on. Each leg calls `take_result` and `correct_part` for the
fragment that has come back, and `write_part` for the one that leaves.

A `Bucket` lays out several tensors in one flat tensor: `gather` copies them there, and `scatter`
copies them back. Each parameter has a *slot* with its sum, and the slots of one bucket form a
*bundle*. The sums are stored in one of two ways:
- *in place*: they are views of the shared memory, which saves a copy of the model's size. That is
  possible for a single process on the CPU without overlap. Between `write_mean` and the next
  `begin_turn`, the memory belongs to the learner, and steps are neither added up nor corrected;
- otherwise each process has its own shard of the sum in float32, and of the correction in bfloat16.

Rules kept here:
- the sum has the script's own gradients, without the correction, and without the steps that
  GradScaler skips;
- a value whose gradient is zero gets no correction, because the script may be keeping it fixed;
- the lookahead is added to the weights within a turn's first step. So code that runs after each
  step, such as a clamp, sees it before any forward pass does;
- sparse gradients are neither added up nor corrected, because that would make them dense. The
  script is told;
- a sum runs from one snapshot to the next. So the steps of an overlap count towards the next turn.
  They keep the old correction, and get no lookahead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.script.correction.correctable import searches_line
from gossipd.script.correction.lookahead import Lookahead, may_mask
from gossipd.script.hooks.gradient_hooks import GradientHooks
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.buckets import (
    DEVICE_PIECE_VALUES,
    MAX_VALUES,
    PIECE_VALUES,
    Bucket,
    batches,
    on_host,
    pieces,
)
from gossipd.script.model.pieces import Piece, Range, own_values, pieces_in
from gossipd.script.model.tensors import is_distributed, local_shard, own_shards
from gossipd.script.processes.ranks import Ranks
from gossipd.script.terminal import say
from gossipd.script.transport.segments import Segments

if TYPE_CHECKING:
    from torch import Tensor

# On a device, a gradient with so many values is not copied into a bucket and back, which would add
# more than half to the memory traffic of its correction. It needs a kernel of its own instead.
LARGE_VALUES = 1 << 17
SPARSE = (
    "scaffold gives weights with sparse gradients neither correction nor momentum, so they learn as"
    " with FedAvg, where a row that few owners use moves slowly. Raise their learning rate, or keep"
    " a table that each owner uses alone at home, with attach(personal=[…]). If most weights are"
    ' sparse, algorithm = "dpsgd" in the job sends less'
)


_Counted = tuple[Piece, int]  # with the number of steps in its sum


@dataclass(slots=True, eq=False)
class _Slot:
    """One exchanged parameter. The tensors are this process's shards, and None stands for zeros."""

    weight: Tensor
    total: Tensor | None = None  # the sum of the weight's gradients in `steps` steps
    steps: int = 0  # the optimizer steps since the sum was cleared
    lookahead: Tensor | None = None  # kept on the CPU until the weight's first gradient
    # By range of the flattened weight: the value of `steps` at which `write_part` has cleared it.
    cleared_at: dict[Range, int] = field(default_factory=dict)

    def counts(self, piece: Piece) -> Iterator[tuple[Piece, int]]:
        """Cut a piece where its values have different numbers of steps, and yield these too."""
        start, stop = piece.part.start, piece.part.stop
        cuts = {at for part in self.cleared_at for at in part if start < at < stop}
        for first, end in pairwise(sorted({start, stop, *cuts})):
            covering = (steps for (a, b), steps in self.cleared_at.items() if a <= first < b)
            own = Piece(piece.tensor, slice(first, end), piece.offset + first - start)
            yield own, self.steps - max(covering, default=0)


@dataclass(slots=True, eq=False)
class _Bundle:
    """The slots of one bucket, and their flat tensors."""

    bucket: Bucket
    slots: list[_Slot]
    total: Tensor  # float32; the slots' sums are views of it
    has_large_tensors: bool = False  # see LARGE_VALUES
    # True if `total` counts as zero, but still has old values. The next step zeroes it, which saves
    # a pass over the memory.
    is_stale: bool = False
    correction: Tensor | None = None  # flat like `total`, in bfloat16; None stands for zeros
    # A flat buffer for the gradients, and each slot's view of it. For small tensors on the CPU,
    # making new views at each step would take longer than computing.
    workspace: tuple[Tensor, list[Tensor]] | None = None


class WholeTurnCorrection(Protocol):
    """The interface for correcting a script that builds a new model and optimizer in each turn, as
    a Flower client does (`gossipd.flower.correction`).
    """

    why_uncorrected: str
    """Why the gradients cannot be corrected; '' if they can."""

    def begin_turn(self, shared: memoryview | None, *, in_place: Segments | None = None) -> None:
        """See `GradientCorrection`."""

    def write_mean(self, out: memoryview | None) -> bool:
        """See `GradientCorrection`."""

    def end(self) -> None:
        """See `GradientCorrection`."""


class GradientCorrection:
    """Corrects the steps of a script's optimizers. All processes call its methods."""

    def __init__(
        self, optimizers: Optimizers, parameters: Callable[[], Sequence[Tensor]], ranks: Ranks
    ) -> None:
        """`parameters` returns the exchanged parameters, in the order of the shared vector."""
        self._optimizers = optimizers
        self._parameters = parameters
        self._has_told_of_sparse = False
        self._ranks = ranks
        self._slots: dict[int, _Slot] = {}  # by the id of the weight; empty after `end`
        self._bundles: list[_Bundle] = []
        self._is_in_place = False
        self._is_mean_written = False  # true from `write_mean` until the next `begin_turn`
        # By fused optimizer: how many steps of the current sum GradScaler has skipped.
        self._skipped: dict[Any, Tensor] = {}
        # The lookaheads that were added in the running step, for `after_step`.
        self._lookaheads: list[Lookahead] = []
        self._hooks = GradientHooks(optimizers, self._correct, self.after_step)

    def begin_turn(self, shared: memoryview | None, *, in_place: Segments | None = None) -> None:
        """Begin to use a new correction. `shared` holds the correction followed by the lookahead,
        in bfloat16, and must not change until `write_mean`. None means zeros.

        A script that takes no step between `write_mean` and this call can pass its shared memory as
        `in_place`. It must pass the same memory each time, until it calls `end` or passes None.
        """
        import torch

        weights = self._parameters()
        must_leave_shared_memory = self._is_in_place and in_place is None
        has_other_weights = list(self._slots) != list(map(id, weights))
        if must_leave_shared_memory or has_other_weights:
            with torch.inference_mode(False), torch.no_grad():  # later steps change the sums
                self._make_slots(weights, in_place)
        # Unless the sums are in place, `write_mean` has begun new sums. They have the steps of an
        # overlap by now, which count for this turn. So keep them.
        has_sums_of_overlap = self._is_mean_written and not self._is_in_place
        if not has_sums_of_overlap:
            self._clear_sums()
        self._is_mean_written = False
        self._drop_lookaheads()
        for bundle in self._bundles:
            bundle.correction = None
        # Only the first process gets `shared`, so it tells the others if there is a correction.
        if self._ranks.share(shared is not None):
            self._load(shared, weights)

    def write_mean(self, out: memoryview | None) -> bool:
        """Write the mean gradient to `out`, float32, and begin a new sum. Returns False, and writes
        nothing, if no process has added up a step.
        """
        weights = self._parameters()
        has_steps = self._write_means(pieces_in(weights, (0, _count(weights))), out)
        self._is_mean_written = True
        self._drop_lookaheads()  # the learner overwrites them now
        if not self._is_in_place:  # in place, the sums' memory has the mean, which must stay
            self._clear_sums()
        return has_steps

    @property
    def is_summing(self) -> bool:
        """Whether the sums of the present weights can go on without `begin_turn`."""
        return not self._is_mean_written and list(self._slots) == list(map(id, self._parameters()))

    def write_part(self, part: Range, out: memoryview | None) -> bool:
        """Like `write_mean`, for a range of the vector. `out` begins with that range."""
        leaving = pieces_in(self._parameters(), part)
        has_steps = self._write_means(leaving, out)
        for piece in leaving:
            if (slot := self._slots.get(id(piece.tensor))) is None:
                continue
            assert slot.total is not None
            piece.put(slot.total, None)
            slot.cleared_at[piece.part.start, piece.part.stop] = slot.steps
            if slot.lookahead is not None:  # the learner overwrites it now
                _put_lookahead(slot, piece, None)
        return has_steps

    def take_result(self, part: Range, shared: memoryview | None) -> None:
        """Take the lookahead of a range that was overwritten, and drop its correction. `shared` is
        as in `begin_turn`."""
        import torch

        weights = self._parameters()
        start = torch.bfloat16.itemsize * (_count(weights) + part[0])
        arrived = pieces_in(weights, part)
        lookaheads = own_values(arrived, shared and shared[start:], torch.bfloat16, self._ranks)
        for values, piece in on_host((values, piece) for piece, values in lookaheads):
            _put_lookahead(self._slots[id(piece.tensor)], piece, values)
        corrections = self._corrections()
        for piece in arrived:
            if (correction := corrections.get(self._slots[id(piece.tensor)])) is not None:
                piece.put(correction, None)

    def correct_part(self, part: Range, source: memoryview | None) -> None:
        """Begin to use a new correction for a range. `source` begins with it, in bfloat16."""
        import torch

        with torch.inference_mode(False):  # later legs change it
            for bundle in self._bundles:
                if bundle.correction is None:
                    bundle.correction = torch.zeros_like(bundle.total, dtype=torch.bfloat16)
        corrections = self._corrections()
        corrected = pieces_in(self._parameters(), part)
        for piece, values in own_values(corrected, source, torch.bfloat16, self._ranks):
            piece.put(corrections[self._slots[id(piece.tensor)]], values)

    def end(self) -> None:
        """Drop the sums, and neither add up nor correct gradients until the next `begin_turn`."""
        self._slots = {}
        self._bundles = []
        self._skipped.clear()

    def join_step(self, optimizer: Any) -> None:
        """Take part in a step of `optimizer` that had already begun when this object was
        created."""
        self._hooks.before_step(optimizer)

    def after_step(self) -> None:
        """Take the lookahead back from each value that the optimizer has left unchanged, because
        the script keeps that value fixed.
        """
        while self._lookaheads:
            self._lookaheads.pop().take_back()

    # A step.

    def _correct(self, optimizer: Any) -> None:
        """Add the optimizer's gradients to their sums, and then the correction to the gradients."""
        import torch

        # An optimizer with a line search, such as LBFGS, needs the true gradients of its loss. The
        # script may have created one since it attached.
        if not self._slots or searches_line(optimizer):
            return
        if self._is_in_place and self._is_mean_written:  # the learner uses the shared memory now
            return
        trained = [(slot, sign, slot.weight.grad) for slot, sign in self._slots_of(optimizer)]
        if all(gradient is None for _, _, gradient in trained):
            return
        # A fused optimizer skips the step if `found_inf` is set. Count that in a tensor, because
        # reading the flag would wait for the GPU.
        if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
            self._skipped[optimizer] = (found_inf > 0).int() + self._skipped.get(optimizer, 0)
        # Group the dense gradients, so that each group can be one flat tensor. The sign is −1 for a
        # parameter that is maximized: its sum and correction are those of the negated objective.
        by_sign_and_dtype: dict[tuple[int, Any], dict[_Slot, Tensor]] = {}
        for slot, sign, gradient in trained:
            slot.steps += 1
            if gradient is None:
                continue
            if gradient.layout != torch.strided:
                slot.lookahead = None
                self._tell_of_sparse()
                continue
            is_plain = type(gradient) is torch.Tensor and not gradient.requires_grad
            local = gradient if is_plain else local_shard(gradient)
            by_sign_and_dtype.setdefault((sign, local.dtype), {})[slot] = local
        self._rebundle_if_moved()
        self._drop_lookaheads_without_rate(optimizer)
        for (sign, dtype), gradients in by_sign_and_dtype.items():
            for bundle in self._bundles:
                self._correct_bundle(bundle, optimizer, gradients, sign=sign, dtype=dtype)

    def _tell_of_sparse(self) -> None:
        if not self._has_told_of_sparse:
            self._has_told_of_sparse = True
            say(SPARSE)

    def _correct_bundle(
        self,
        bundle: _Bundle,
        optimizer: Any,
        gradients: dict[_Slot, Tensor],
        *,
        sign: int,
        dtype: Any,
    ) -> None:
        """A slot that is not in `gradients` counts as zero, which changes nothing."""
        import torch

        slot_gradients = [gradients.get(slot) for slot in bundle.slots]
        if not (present := [part for part in slot_gradients if part is not None]):
            return
        is_plain_step = getattr(optimizer, "found_inf", None) is None and all(
            type(part) is torch.Tensor and slot.lookahead is None
            for slot, part in zip(bundle.slots, slot_gradients, strict=True)
        )
        if bundle.has_large_tensors and is_plain_step:
            self._correct_without_copy(bundle, present, sign)
            return
        fits_workspace = dtype == bundle.bucket.dtype and all(
            type(part) is torch.Tensor for part in slot_gradients
        )
        # Both ways copy the gradients into a flat tensor, correct that, and copy them back. The
        # first way is faster, and needs a plain gradient for every slot.
        if bundle.workspace is not None and fits_workspace:
            flat, views = bundle.workspace
            torch._foreach_copy_(views, present)
            self._correct_flat(bundle, optimizer, flat, slot_gradients, sign)
            if bundle.correction is not None:
                torch._foreach_copy_(present, views)
        else:
            flat = bundle.bucket.gather(slot_gradients, dtype)
            self._correct_flat(bundle, optimizer, flat, slot_gradients, sign)
            if bundle.correction is not None:
                bundle.bucket.scatter(flat, slot_gradients)

    def _correct_without_copy(self, bundle: _Bundle, gradients: list[Tensor], sign: int) -> None:
        """Like `_correct_flat`, for a gradient of each slot, without GradScaler and lookahead."""
        import torch

        bucket = bundle.bucket
        if bundle.is_stale:
            bundle.total.zero_()
            bundle.is_stale = False
        torch._foreach_add_(bucket.views(bundle.total), gradients, alpha=sign)
        if bundle.correction is not None:
            are_nonzero = bucket.views(torch.empty_like(bundle.total, dtype=torch.bool))
            torch._foreach_copy_(are_nonzero, gradients)
            corrections = bucket.views(bundle.correction)
            torch._foreach_addcmul_(gradients, corrections, are_nonzero, value=sign)

    def _correct_flat(
        self, bundle: _Bundle, optimizer: Any, flat: Tensor, parts: list[Tensor | None], sign: int
    ) -> None:
        """Add a bucket's flat gradient to its sum, and then add the correction to `flat` in place.
        `parts` has each slot's own gradient, or None.
        """
        # A fused optimizer gets gradients that are still scaled: GradScaler only sets its
        # attributes `grad_scale` (None after `unscale_`) and `found_inf`. The sum needs the
        # unscaled gradient, or zero for a skipped step. The correction must be scaled like `flat`.
        if (scale := getattr(optimizer, "grad_scale", None)) is not None:
            scale = scale.to(flat.device)
        counted = flat
        if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
            counted = flat.masked_fill(found_inf.to(flat.device) > 0, 0.0)
        self._look_ahead(bundle, counted, parts, can_take_back=may_mask(optimizer))

        gradient_pieces = pieces(flat)
        counted_pieces = gradient_pieces if counted is flat else pieces(counted)
        correction_pieces = None if bundle.correction is None else pieces(bundle.correction)
        for index, total in enumerate(pieces(bundle.total)):
            if bundle.is_stale:
                total.zero_()
            if scale is None:
                total.add_(counted_pieces[index], alpha=sign)
            else:
                total.addcdiv_(counted_pieces[index], scale, value=sign)
            if correction_pieces is not None:
                gradient = gradient_pieces[index]
                correction = correction_pieces[index]
                if scale is not None:
                    correction = correction * scale
                gradient.addcmul_(correction, _is_nonzero(gradient), value=sign)
        bundle.is_stale = False

    def _drop_lookaheads_without_rate(self, optimizer: Any) -> None:
        """A learning rate of zero keeps weights fixed. Reading it may wait for the GPU, so do that
        only while a lookahead is due."""
        for group in optimizer.param_groups:
            slots = (self._slots.get(id(weight)) for weight in group["params"])
            due = [
                slot
                for slot in slots
                if slot and slot.lookahead is not None and slot.weight.grad is not None
            ]
            if due and group.get("lr") == 0:
                for slot in due:
                    slot.lookahead = None

    def _look_ahead(
        self, bundle: _Bundle, gradient: Tensor, parts: list[Tensor | None], *, can_take_back: bool
    ) -> None:
        """Add the lookahead to the weights that have their first gradient of the turn."""
        import torch

        due = [
            None if part is None or slot.lookahead is None else slot
            for slot, part in zip(bundle.slots, parts, strict=True)
        ]
        if not any(due):
            return
        flat = bundle.bucket.gather(
            [slot.lookahead if slot else None for slot in due], torch.bfloat16
        )
        lookahead = Lookahead(bundle.bucket, [slot.weight if slot else None for slot in due])
        lookahead.add(flat, gradient, can_take_back=can_take_back)
        if can_take_back:
            self._lookaheads.append(lookahead)
        for slot in filter(None, due):
            slot.lookahead = None

    def _slots_of(self, optimizer: Any) -> Iterator[tuple[_Slot, int]]:
        """Yield the exchanged parameters that an optimizer trains, each with 1, or with −1 if it
        maximizes."""
        for group in optimizer.param_groups:
            sign = -1 if group.get("maximize") else 1
            for weight in group["params"]:
                if weight.requires_grad and (slot := self._slots.get(id(weight))) is not None:
                    yield slot, sign

    # The memory.

    def _make_slots(self, weights: Sequence[Tensor], in_place: Segments | None) -> None:
        """Make new slots and bundles, with the sums in the segments `in_place` if possible."""
        import torch

        self.end()
        self._slots = {id(weight): _Slot(weight) for weight in weights}
        self._is_in_place = False
        if in_place is not None and not self._is_distributed(weights):
            self._is_in_place = True
            totals = _split_vector(in_place.gradient, torch.float32, weights)
            for weight, total in zip(weights, totals, strict=True):
                self._slots[id(weight)] = _Slot(weight, total)
        self._make_bundles()

    def _make_bundles(self) -> None:
        """Put the slots into buckets on their weights' devices, with their sums."""
        import torch

        self._zero_stale_sums()
        self._bundles = []
        # All buckets of one dtype share a workspace, because they are corrected in order.
        workspaces: dict[Any, Tensor] = {}
        pairs = [(local_shard(slot.weight), slot) for slot in self._slots.values()]
        large = [(part, slot) for part, slot in pairs if _is_large(part)]
        others = [(part, slot) for part, slot in pairs if not _is_large(part)]
        # A batch has tensors of one device and dtype. On the CPU, small tensors share a batch of at
        # most PIECE_VALUES values, and a larger tensor is alone.
        for parts, slots in chain(
            batches(large, DEVICE_PIECE_VALUES),
            batches(others, DEVICE_PIECE_VALUES, max_on_host=PIECE_VALUES),
        ):
            bucket = Bucket(parts)
            # In place, the slots' sums are adjacent in the shared memory, so this returns a view.
            total = bucket.gather([slot.total for slot in slots], torch.float32)
            for slot, view in zip(slots, bucket.views(total), strict=True):
                slot.total = view
            bundle = _Bundle(bucket, slots, total, has_large_tensors=_is_large(parts[0]))
            if total.is_cpu and len(slots) > 1:
                if bucket.dtype not in workspaces:
                    workspaces[bucket.dtype] = total.new_empty(PIECE_VALUES, dtype=bucket.dtype)
                flat = workspaces[bucket.dtype][: bucket.size]
                bundle.workspace = flat, bucket.views(flat)
            self._bundles.append(bundle)

    def _rebundle_if_moved(self) -> None:
        """Make new buckets after a `model.to(…)`."""
        if all(
            slot.weight.device == bundle.bucket.device and slot.weight.dtype == bundle.bucket.dtype
            for bundle in self._bundles
            for slot in bundle.slots
        ):
            return
        corrections = self._corrections()
        self._make_bundles()
        if corrections:
            self._use_corrections(corrections)

    def _corrections(self) -> dict[_Slot, Tensor]:
        """Return a view of each slot's correction, or none at all."""
        return {
            slot: view
            for bundle in self._bundles
            if bundle.correction is not None
            for slot, view in zip(bundle.slots, bundle.bucket.views(bundle.correction), strict=True)
        }

    def _load(self, shared: memoryview | None, weights: Sequence[Tensor]) -> None:
        """Take this process's shards of the correction and the lookahead."""
        import torch

        # The first half of `parts` is the correction, and the second half is the lookahead.
        parts = _split_vector(shared, torch.bfloat16, [*weights, *weights])

        def own(parts: Sequence[Tensor | None]) -> Iterator[tuple[Tensor, _Slot]]:
            """Broadcast the parts from the first process, and yield this process's shards."""
            pairs = zip(weights, parts, strict=True)
            for weight, shard in own_shards(pairs, self._ranks, torch.bfloat16):
                yield shard, self._slots[id(weight)]

        self._use_corrections({slot: shard for shard, slot in own(parts[: len(weights)])})
        for shard, slot in on_host(own(parts[len(weights) :])):
            slot.lookahead = shard

    def _use_corrections(self, corrections: dict[_Slot, Tensor]) -> None:
        """Store each slot's correction in its bucket's flat tensor. This empties `corrections`."""
        import torch

        for bundle in self._bundles:
            flat = bundle.bucket.gather(
                [corrections.pop(slot) for slot in bundle.slots], torch.bfloat16
            )
            # On the CPU, `flat` may be a view of the shared memory. Copy it if there can be an
            # overlap, during which the learner writes the next correction there.
            bundle.correction = flat.clone() if flat.is_cpu and not self._is_in_place else flat

    def _write_means(self, wanted: Sequence[Piece], out: memoryview | None) -> bool:
        """Divide the sums of some pieces by their numbers of steps, and write the means to `out`.
        Returns False, and writes nothing, if no process has a step in them."""
        import torch

        # `_correct` has counted the skipped steps too.
        for optimizer, skipped in self._skipped.items():
            count = int(skipped)
            for slot, _ in self._slots_of(optimizer):
                slot.steps -= count
        self._skipped.clear()
        self._zero_stale_sums()
        slots = [(self._slots.get(id(piece.tensor)), piece) for piece in wanted]
        counted = [pair for slot, piece in slots if slot for pair in slot.counts(piece)]
        if self._ranks.all(all(steps <= 0 for _, steps in counted)):
            return False
        is_distributed = self._is_distributed(self._parameters())
        sums = self._sums_of_processes(counted) if is_distributed else self._own_sums(counted)
        flat = None if out is None else torch.frombuffer(out, dtype=torch.float32)
        for piece, total, steps in sums:
            if flat is not None:
                torch.div(total, max(1, steps), out=piece.place_in(flat))
        for piece in wanted:
            # The script has replaced this parameter during the turn, so it has no sum.
            if id(piece.tensor) not in self._slots and flat is not None:
                piece.place_in(flat).zero_()
        return True

    def _total_of(self, piece: Piece) -> Tensor:
        total = self._slots[id(piece.tensor)].total
        assert total is not None
        return total

    def _own_sums(self, counted: Sequence[_Counted]) -> Iterator[tuple[Piece, Tensor, int]]:
        """Yield each piece with its sum on the CPU, and its number of steps."""
        totals = ((piece.read(self._total_of(piece)), (piece, steps)) for piece, steps in counted)
        for total, (piece, steps) in on_host(totals, DEVICE_PIECE_VALUES):
            yield piece, total, steps

    def _sums_of_processes(
        self, counted: Sequence[_Counted]
    ) -> Iterator[tuple[Piece, Tensor, int]]:
        """Like `_own_sums`, over all processes, which all call this. It overwrites the sums."""
        import torch

        replicated = []
        for piece, steps in counted:
            # A DTensor's gradients were already averaged by FSDP2, so its shards are only gathered.
            if hasattr(piece.tensor, "to_local"):
                sharded = torch.zeros_like(piece.tensor.detach(), dtype=torch.float32)
                local_shard(sharded).copy_(self._total_of(piece))
                yield piece, piece.read(self._ranks.whole(sharded)).cpu(), steps
            else:
                replicated.append((piece.read(self._total_of(piece)), (piece, steps)))
        # Each process has the whole of every other weight. Add up their sums.
        for totals, pairs in batches(replicated, max_on_host=MAX_VALUES):
            bucket = Bucket(totals)
            flat = bucket.gather(totals, torch.float32)
            # Add up the numbers of steps too. The mean is then right if all processes step a
            # weight, as with DDP, and if only one does, as with ZeRO.
            all_steps = torch.tensor([steps for _, steps in pairs], device="cpu")
            self._ranks.add_up(flat)
            self._ranks.add_up(all_steps)
            own = (piece for piece, _ in pairs)
            yield from zip(own, bucket.to_host(flat), all_steps.tolist(), strict=True)

    def _clear_sums(self) -> None:
        self._skipped.clear()
        for bundle in self._bundles:
            bundle.is_stale = True
        for slot in self._slots.values():
            slot.steps = 0
            slot.cleared_at.clear()

    def _zero_stale_sums(self) -> None:
        for bundle in self._bundles:
            if bundle.is_stale:
                bundle.total.zero_()
                bundle.is_stale = False

    def _drop_lookaheads(self) -> None:
        for slot in self._slots.values():
            slot.lookahead = None

    def _is_distributed(self, weights: Sequence[Tensor]) -> bool:
        return any(is_distributed(weight, self._ranks) for weight in weights)


def _count(weights: Sequence[Tensor]) -> int:
    return sum(weight.numel() for weight in weights)


def _put_lookahead(slot: _Slot, piece: Piece, values: Tensor | None) -> None:
    """Set the lookahead of a piece; None stands for zeros. That of a whole weight may be a view of
    the shared memory, so it is never changed in place."""
    import torch

    if not piece.is_cut:
        slot.lookahead = values
        return
    if slot.lookahead is None:
        slot.lookahead = torch.zeros(
            local_shard(slot.weight).shape, dtype=torch.bfloat16, device="cpu"
        )
    else:
        slot.lookahead = slot.lookahead.clone()
    piece.put(slot.lookahead, values)


def _is_large(tensor: Tensor) -> bool:
    return not tensor.is_cpu and tensor.numel() >= LARGE_VALUES


def _is_nonzero(values: Tensor) -> Tensor:
    """Return a mask in the dtype that is fastest: floats on the CPU, and single bytes on a GPU."""
    return values.sign().abs_() if values.is_cpu else values != 0


def _split_vector(
    vector: memoryview | None, dtype: Any, weights: Sequence[Tensor]
) -> list[Tensor | None]:
    """Cut the beginning of a shared vector into a part for each weight."""
    import torch

    if vector is None:
        return [None] * len(weights)
    sizes = [weight.numel() for weight in weights]
    parts = torch.frombuffer(vector, dtype=dtype)[: sum(sizes)].split_with_sizes(sizes)
    return [part.view(weight.shape) for part, weight in zip(parts, weights, strict=True)]
