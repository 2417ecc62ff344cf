"""Adds up a script's gradients, and adds the correction of `scaffold` to them.

SCAFFOLD (Karimireddy et al., ICML 2020) corrects each gradient by an estimate of the mean gradient
of all peers, minus this peer's own mean gradient. To measure the latter, this module keeps the sum
of the script's gradients, and hands their mean to the learner after each turn. The learner answers
with the next correction and lookahead (`learner.algorithms.scaffold`). The correction is added in
the pre-hook of the innermost optimizer, so after accumulation, unscaling and clipping.

A turn calls `begin_turn`, then `_correct` and `after_step` around each step, and last `write_mean`.
Streaming starts with `begin_legs`, and the sums then go on. Each leg calls `take_result` and
`correct_part` for the fragment that has come back, and `write_part` for the one that leaves.

The sums (`gossipd.script.correction.bundles`) are stored in one of two ways:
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
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.script.correction.bundles import Bundle, Slot, bundled
from gossipd.script.correction.correctable import searches_line
from gossipd.script.correction.lookahead import Lookaheads
from gossipd.script.correction.means import Mean, Sum, outgoing_sums, write_means
from gossipd.script.hooks.gradient_hooks import GradientHooks
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.buckets import COPY_VALUES, Downloads, on_host
from gossipd.script.model.pieces import Piece, Range, overwrite
from gossipd.script.model.shares import Shares
from gossipd.script.model.tensors import is_distributed, local_shard, own_shards
from gossipd.script.processes.ranks import Ranks
from gossipd.script.terminal import say
from gossipd.script.transport.segments import Segments

if TYPE_CHECKING:
    from torch import Tensor

SPARSE = (
    "scaffold gives weights with sparse gradients neither correction nor momentum, so they learn as"
    " with FedAvg, where a row that few owners use moves slowly. Raise their learning rate, or keep"
    " a table that each owner uses alone at home, with attach(personal=[…]). If most weights are"
    ' sparse, algorithm = "dpsgd" in the job sends less'
)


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
        self._slots: dict[int, Slot] = {}  # by the id of the weight; empty after `end`
        self._bundles: list[Bundle] = []
        self._is_in_place = False
        self._is_mean_written = False  # true from `write_mean` until the next `begin_turn`
        # By fused optimizer: how many steps of the current sum GradScaler has skipped.
        self._skipped: dict[Any, Tensor] = {}
        self._lookaheads = Lookaheads()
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
        self._lookaheads.clear()
        for bundle in self._bundles:
            bundle.correction = None
        # Only the first process gets `shared`, so it tells the others if there is a correction.
        if self._ranks.share(shared is not None):
            self._load(shared, weights)

    def begin_legs(self, shared: memoryview | None, *, in_place: Segments | None) -> None:
        """Like `begin_turn`. Afterwards, the shared correction and mean gradient may be freed: the
        correction is copied, and sums in place are zeroed before their next use."""
        import torch

        self.begin_turn(shared, in_place=in_place)
        with torch.inference_mode(False):  # later legs change it
            for bundle in self._bundles:
                if self._is_in_place and bundle.correction is not None and bundle.correction.is_cpu:
                    bundle.correction = bundle.correction.clone()

    def write_mean(self, out: memoryview | None) -> bool:
        """Write the mean gradient to `out`, float32, and begin a new sum. Returns False, and writes
        nothing, if no process has added up a step.
        """
        weights = self._parameters()
        shares = Shares(self._ranks)
        sums = self._outgoing_sums(shares.pieces(weights, (0, _count(weights))), out, shares)
        if sums is not None:
            write_means(on_host(sums, COPY_VALUES))
        self._is_mean_written = True
        self._lookaheads.clear()  # the learner overwrites them now
        if not self._is_in_place:  # in place, the sums' memory has the mean, which must stay
            self._clear_sums()
        return sums is not None

    @property
    def is_summing(self) -> bool:
        """Whether the sums of the present weights can go on without `begin_turn`."""
        return not self._is_mean_written and list(self._slots) == list(map(id, self._parameters()))

    def write_part(
        self, part: Range, out: memoryview | None, shares: Shares, downloads: Downloads
    ) -> bool:
        """Like `write_mean`, for a range of the vector. `out` begins with that range, and is
        complete only after the `downloads`."""
        leaving = shares.pieces(self._parameters(), part)
        if (sums := self._outgoing_sums(leaving, out, shares)) is not None:
            downloads.start(sums, write_means)
        cleared = []
        for piece in leaving:
            if (slot := self._slots.get(id(piece.weight))) is None:
                continue
            assert slot.total is not None
            cleared.append((piece, slot.total, None))
            slot.cleared_at[piece.part.start, piece.part.stop] = slot.steps
            self._lookaheads.drop(piece)  # the learner overwrites it now
        overwrite(cleared)
        return sums is not None

    def take_result(self, part: Range, shared: memoryview | None, shares: Shares) -> None:
        """Take the lookahead of a range that was overwritten, and drop its correction. `shared` is
        as in `begin_turn`."""
        arrived = shares.pieces(self._parameters(), part)
        for piece in arrived:
            self._lookaheads.drop(piece)
        for values, piece in self._lookaheads_of(arrived, part, shared, shares):
            self._lookaheads.put(piece, values)
        if corrections := self._corrections():
            overwrite((piece, corrections[id(piece.weight)], None) for piece in arrived)

    def correct_part(self, part: Range, source: memoryview | None, shares: Shares) -> None:
        """Begin to use a new correction for a range. `source` begins with it, in bfloat16."""
        import torch

        with torch.inference_mode(False):  # later legs change it
            for bundle in self._bundles:
                if bundle.correction is None:
                    bundle.correction = torch.zeros_like(bundle.total, dtype=torch.bfloat16)
        corrections = self._corrections()
        corrected = shares.incoming(shares.pieces(self._parameters(), part), source, torch.bfloat16)
        overwrite((piece, corrections[id(piece.weight)], values) for piece, values in corrected)

    def end(self) -> None:
        """Drop the sums, and neither add up nor correct gradients until the next `begin_turn`."""
        self._slots = {}
        self._bundles = []
        self._skipped.clear()
        self._lookaheads.clear()

    def join_step(self, optimizer: Any) -> None:
        """Take part in a step of `optimizer` that had already begun when this object was
        created."""
        self._hooks.before_step(optimizer)

    def after_step(self) -> None:
        """Take the lookahead back from each value that the optimizer has left unchanged, because
        the script keeps that value fixed.
        """
        self._lookaheads.take_back()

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
        by_sign_and_dtype: dict[tuple[int, Any], dict[int, Tensor]] = {}
        for slot, sign, gradient in trained:
            slot.steps += 1
            if gradient is None:
                continue
            if gradient.layout != torch.strided:
                self._lookaheads.drop_weight(slot.weight)
                self._tell_of_sparse()
                continue
            is_plain = type(gradient) is torch.Tensor and not gradient.requires_grad
            local = gradient if is_plain else local_shard(gradient)
            by_sign_and_dtype.setdefault((sign, local.dtype), {})[id(slot.weight)] = local
        self._rebundle_if_moved()
        for (sign, dtype), gradients in by_sign_and_dtype.items():
            self._lookaheads.add(optimizer, gradients)
            for bundle in self._bundles:
                bundle.correct(optimizer, gradients, sign=sign, dtype=dtype)

    def _tell_of_sparse(self) -> None:
        if not self._has_told_of_sparse:
            self._has_told_of_sparse = True
            say(SPARSE)

    def _slots_of(self, optimizer: Any) -> Iterator[tuple[Slot, int]]:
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
        self._slots = {id(weight): Slot(weight) for weight in weights}
        self._is_in_place = False
        if in_place is not None and not any(
            is_distributed(weight, self._ranks) for weight in weights
        ):
            self._is_in_place = True
            totals = _split_vector(in_place.gradient, torch.float32, weights)
            for weight, total in zip(weights, totals, strict=True):
                if weight.is_cpu:  # a device has its own sums, and reading pages allocates them
                    self._slots[id(weight)] = Slot(weight, total)
        self._bundles = bundled(list(self._slots.values()))

    def _rebundle_if_moved(self) -> None:
        """Make new buckets after a `model.to(…)`."""
        if not any(bundle.has_moved for bundle in self._bundles):
            return
        corrections = self._corrections()
        self._zero_stale_sums()
        self._bundles = bundled(list(self._slots.values()))
        if corrections:
            self._use_corrections(corrections)

    def _corrections(self) -> dict[int, Tensor]:
        """Return a view of each weight's correction by its id, or none at all."""
        return {
            id(slot.weight): view
            for bundle in self._bundles
            if bundle.correction is not None
            for slot, view in zip(bundle.slots, bundle.bucket.views(bundle.correction), strict=True)
        }

    def _load(self, shared: memoryview | None, weights: Sequence[Tensor]) -> None:
        """Take this process's shards of the correction and the lookahead."""
        import torch

        pairs = zip(weights, _split_vector(shared, torch.bfloat16, weights), strict=True)
        shards = own_shards(pairs, self._ranks, torch.bfloat16)
        self._use_corrections({id(weight): shard for weight, shard in shards})
        shares = Shares(self._ranks)
        whole = (0, _count(weights))
        lookaheads = self._lookaheads_of(shares.pieces(weights, whole), whole, shared, shares)
        for values, piece in on_host(lookaheads):  # a device may have no room for all of them
            self._lookaheads.put(piece, values)

    def _lookaheads_of(
        self, pieces: Sequence[Piece], part: Range, shared: memoryview | None, shares: Shares
    ) -> Iterator[tuple[Tensor, Piece]]:
        """Yield the lookahead of each piece of a range."""
        import torch

        start = torch.bfloat16.itemsize * (_count(self._parameters()) + part[0])
        source = None if shared is None else shared.cast("B")[start:]
        for piece, values in shares.incoming(pieces, source, torch.bfloat16):
            yield values, piece

    def _use_corrections(self, corrections: dict[int, Tensor]) -> None:
        """Store each correction in its bucket's flat tensor. This empties `corrections`."""
        import torch

        for bundle in self._bundles:
            parts = [corrections.pop(id(slot.weight)) for slot in bundle.slots]
            flat = bundle.bucket.gather(parts, torch.bfloat16)
            # On the CPU, `flat` may be a view of the shared memory. Copy it if there can be an
            # overlap, during which the learner writes the next correction there.
            bundle.correction = flat.clone() if flat.is_cpu and not self._is_in_place else flat

    def _outgoing_sums(
        self, wanted: Sequence[Piece], out: memoryview | None, shares: Shares
    ) -> Iterator[tuple[Tensor, Mean]] | None:
        """Return the sums of some pieces, with the places of their means in `out`; None if no
        process has a step in them."""
        import torch

        # `_correct` has counted the skipped steps too.
        for optimizer, skipped in self._skipped.items():
            count = int(skipped)
            for slot, _ in self._slots_of(optimizer):
                slot.steps -= count
        self._skipped.clear()
        self._zero_stale_sums()
        sums = []
        for piece in wanted:
            if id(piece.weight) in self._slots:
                slot = self._slots[id(piece.weight)]
                assert slot.total is not None
                sums += [Sum(part, slot.total, steps) for part, steps in slot.counts(piece)]
        if self._ranks.all(all(part.steps <= 0 for part in sums)):
            return None
        flat = None if out is None else torch.frombuffer(out, dtype=torch.float32)
        for piece in wanted:
            # The script has replaced this parameter during the turn, so it has no sum.
            if id(piece.weight) not in self._slots and flat is not None:
                piece.place_in(flat).zero_()
        return outgoing_sums(sums, flat, self._ranks, shares)

    def _clear_sums(self) -> None:
        self._skipped.clear()
        for bundle in self._bundles:
            bundle.is_stale = True
        for slot in self._slots.values():
            slot.steps = 0
            slot.cleared_at.clear()

    def _zero_stale_sums(self) -> None:
        for bundle in self._bundles:
            bundle.zero_if_stale()


def _count(weights: Sequence[Tensor]) -> int:
    return sum(weight.numel() for weight in weights)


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
