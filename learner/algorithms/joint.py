"""The rounds of `dpsgd` and `scaffold` with compressed messages.

Theory of operation. All members have the joint weights z. The reference r is z plus `scaffold`'s
lookahead. All members compute r alike, so it need not be sent.
A member with the model x and the remainder e sends a compressed change q ≈ x + e − r. Then:
- e ← x + e − r − q
- x, z ← r + mean q, where that mean is compressed too (`learner.exchange.sliced.reducer`)

So what compression has left out is sent later (error feedback), and each script has the joint
model. `scaffold` also compresses its tracker, and uses it as `learner.algorithms.scaffold`
describes. Compare SparseLoCo (Sarfi et al., 2025) and SCAFCOM (Huang, Li & Li, 2023).

Compiled kernels do the arithmetic, on one `Block` of the w exchanged weights at a time.

Rules kept here:
- the `SharedState` (z, the momentum and its factor beta) follows from the messages alone. So every
  member computes it, even a member without a gradient of its own;
- all members must get the same bits. So these computations avoid operations that only some
  processors fuse, such as multiply-add. As a safeguard, the reference's digest is a part of the
  history's head (`learner.slices`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import cycle, islice, pairwise
from typing import Any, Protocol, TypeVar

import numpy
import torch
import xxhash
from numpy.typing import NDArray
from torch import Tensor

from learner.algorithms.scaffold_gains import Gains
from learner.algorithms.scaffold_passes import CAP, KEPT, Vectors
from learner.algorithms.scaffold_rule import ScaffoldRule, sample_of
from learner.algorithms.scaffold_state import OwnState, SharedState
from learner.algorithms.views import ModelView
from learner.job.algorithms import SCAFFOLD
from learner.job.fields import Field
from learner.kernels.blocks import ZEROS, Block, Blocks, Floats, Halves, even_cuts
from learner.kernels.loading import kernels
from learner.model.sent_values import BUFFERS
from learner.slices.history import count_parts
from learner.training.local_training import CORRECTION_DTYPE

T = TypeVar("T")


class JointMean(Protocol):
    """The weighted mean of a round's messages. Threads may read different blocks at once."""

    is_new_model: bool
    """Whether it mixes models that were trained apart: those from the two sides of a network
    split. The move to their mean is not progress, so the momentum restarts at zero.
    """
    tracker_count: int
    """How many of the messages in the mean have a tracker."""

    def exact(self, field: Field) -> Tensor:
        """Return the mean of the buffers or of a scalar, float32 [1, k]."""

    def tracker(self, block: Block) -> Floats:
        """Return the mean tracker."""

    def own_tracker(self, block: Block) -> tuple[Floats, float] | None:
        """Return this peer's tracker as it is in the mean, and the mixing weight of all senders
        that have a tracker. Return None if the mean lacks this peer's."""

    def mix(self, block: Block, own: Floats) -> Floats:
        """Return the mean weights, and overwrite this peer's weights `own` with its next ones."""


@dataclass(frozen=True, slots=True)
class Reference:
    """The reference r = z + beta · momentum. The second term is the lookahead."""

    start: Floats  # z
    momentum: Halves | None  # the bits of bfloat16 values; None if beta is 0
    beta: float

    def terms(self, block: Block) -> tuple[Floats, Halves, float]:
        """Return a block of z, a block of the momentum, and beta, as a kernel's arguments."""
        momentum = ZEROS.view(numpy.uint16) if self.momentum is None else self.momentum[block.part]
        return self.start[block.part], momentum, self.beta

    def values(self, block: Block) -> Floats:
        return kernels.reference_of(*self.terms(block))


def digest_of(state: SharedState) -> str:
    """Hash the terms of the reference, so that no kernel has to compute r itself, and the last
    mean tracker."""
    lookahead = (state.beta, state.momentum) if _beta_of(state) else ()
    digest = xxhash.xxh3_64()
    for tensor in (state.start, *lookahead, state.last_tracker):
        if tensor is not None:
            digest.update(tensor.view(torch.uint8).numpy().data)
    return digest.hexdigest()


def joined_digest(digests: Sequence[str]) -> str:
    """Combine the digests of a state's fragments. The result tells their number."""
    if len(digests) == 1:
        return digests[0]
    return f"{len(digests)}/{xxhash.xxh3_64_hexdigest(' '.join(digests).encode())}"


def _beta_of(state: SharedState) -> float:
    return 0.0 if state.beta is None else float(state.beta)


class JointRound:
    """The joint rounds of `dpsgd`, for one peer. All state is in the view."""

    def __init__(self, view: ModelView, parts: Sequence[int] = ()) -> None:
        """`parts` is only for a fragment, and has the slice of each part. Parts of one slice then
        share their blocks."""
        self.view = view
        self.parts = parts

    @cached_property
    def blocks(self) -> Blocks:
        """The blocks of the exchanged weights."""
        cuts = self.cuts
        if self.parts:
            slices = pairwise(islice(cycle(self.parts), len(cuts)))
            cuts = [cut for cut, pair in zip(cuts[1:], slices, strict=True) if pair[0] != pair[1]]
        return Blocks(self.view.tensor_sizes, cuts)

    @cached_property
    def cuts(self) -> list[int]:
        """Where the weights change from one part of the model to the next (`learner.slices`)."""
        return even_cuts(
            self.view.weight_count, len(self.parts) or count_parts(self.view.weight_count)
        )

    def own_weights(self) -> Callable[[Block], Floats]:
        """Return a function that reads a block of this peer's weights."""
        x = self.view.x
        views = self.blocks.views(*(x[:, part].cpu() for part in self.view.weight_ranges))
        return lambda block: views[block.index]

    def reference(self) -> Reference:
        """Return r, which is valid until the joint model changes. The state must have z."""
        start = self.blocks.array(self.view.start)
        shared = self.view.shared
        beta = _beta_of(shared)
        if shared.momentum is None or not beta:
            return Reference(start, None, beta)
        return Reference(start, self.blocks.array(shared.momentum), beta)

    def last_tracker(self) -> Callable[[Block], Halves]:
        """Return a function that reads a block of the last mean tracker, or zeros without one."""
        if (tracker := self.view.shared.last_tracker) is None:
            return lambda block: ZEROS.view(numpy.uint16)[: block.size]
        last = self.blocks.array(tracker)
        return lambda block: last[block.part]

    def remainder(self) -> Floats:
        """Return the remainder of this peer's earlier changes, [w], to be updated in place."""
        view = self.view
        if (remainder := view.own.remainder) is None:
            remainder = torch.zeros(1, view.weight_count)
            view.own = replace(view.own, remainder=remainder)
        return self.blocks.array(remainder)

    def use_state(self, shared: SharedState) -> None:
        """Change to the state of another joint model, and drop the remainder."""
        self.view.shared = SharedState(start=shared.start)
        self.view.own = OwnState()

    def apply_joint(self, mean: JointMean, round: int) -> bool:
        """Update the joint model and the own model from a round's mean. Return whether this peer
        has sent a tracker, and a partner has not."""
        start = self.view.shared.start
        if start is None:
            start = torch.zeros(1, self.view.weight_count)
        joint = self.blocks.array(start)
        self.mix_model(mean, lambda block, mixed: numpy.copyto(joint[block.part], mixed))
        self.view.shared = SharedState(start=start)
        self.view.own = OwnState(remainder=self.view.own.remainder)
        return False

    def apply_entry(self, mean: JointMean, round: int) -> bool:
        """Like `apply_joint`, for a mean that is the same at all members."""
        return self.apply_joint(mean, round)

    def mix_model(self, mean: JointMean, then: Callable[[Block, Floats], T]) -> list[T]:
        """Give the view its next model. Call `then` with each block of the mean weights while
        that is in the cache, and return the results of these calls."""
        view = self.view
        # `own` has views of `rows`, so `mean.mix` writes the next weights into `rows`.
        rows = [view.x[:, part].cpu() for part in self.view.weight_ranges]
        own = self.blocks.views(*rows)
        results = self.blocks.map(lambda block: then(block, mean.mix(block, own[block.index])))
        for part, row in zip(self.view.weight_ranges, rows, strict=True):
            view.put(row, (part,))
        if view.buffer_ranges:
            view.put(mean.exact(BUFFERS), view.buffer_ranges)
        return results


class JointScaffoldRound(JointRound):
    """The joint rounds of `scaffold`, for one peer."""

    @cached_property
    def rule(self) -> ScaffoldRule:
        return ScaffoldRule(self.view)

    def tracker(self) -> Callable[[Block], Floats]:
        """Return a function that computes a block of this peer's tracker. It is valid until the
        correction changes."""
        gradient = self.blocks.array(self.rule.gradient())
        correction = self.blocks.array(self.rule.correction_and_momentum()[0])
        return lambda block: kernels.tracker_of(
            _contiguous(gradient, block), _contiguous(correction, block), KEPT
        )

    def use_state(self, shared: SharedState) -> None:
        """Also keep this peer's correction, its damping and its message."""
        # `scaffold` rejects a gradient whose norm is far above the earlier ones. These may have
        # shrunk while this peer trained alone, so forget that norm.
        own = replace(
            self.view.own, norm=None, remainder=None, ahead_change=None, is_shortened=None
        )
        zeros = partial(torch.zeros, 1, dtype=CORRECTION_DTYPE)
        if shared.momentum is None:
            shared = replace(shared, momentum=zeros(self.view.weight_count), beta=zeros(1))
        if own.correction is None:
            own = replace(own, correction=zeros(self.view.weight_count))
        self.view.shared = shared
        self.view.own = own

    def apply_joint(self, mean: JointMean, round: int) -> bool:
        """Update the joint model, the own model, the correction and the momentum."""
        is_incomplete = self.rule.update(_CompiledPasses(self, mean))
        self.view.own = replace(self.view.own, round=torch.tensor([[round]]))
        if mean.is_new_model:  # the members' shared state may have differed, so it begins anew
            _, momentum = self.rule.correction_and_momentum()
            self.view.shared = SharedState(
                self.view.start, momentum.zero_(), beta=momentum.new_zeros(1, 1)
            )
            self.view.own = replace(self.view.own, ahead_change=None)
        return is_incomplete

    def apply_entry(self, mean: JointMean, round: int) -> bool:
        """Also keep the mean tracker."""
        last = self.view.shared.last_tracker
        # Beta depends on this sample. So take it from the last tracker, which the digest covers.
        self.view.shared = replace(
            self.view.shared, mean_gradient=None if last is None else sample_of(last)
        )
        is_incomplete = self.apply_joint(mean, round)
        # `update` has left the mean tracker in the lookahead's buffer.
        tracker = self.rule.weights_in(self.view.correction_buffers().lookahead)
        tracker = tracker.clone() if last is None else last.copy_(tracker)
        self.view.shared = replace(self.view.shared, last_tracker=tracker)
        return is_incomplete


class _CompiledPasses:
    """The two passes over the weights that `ScaffoldRule.update` runs, for a `JointMean`.
    `scaffold_passes.Passes` documents the methods."""

    def __init__(self, round: JointScaffoldRound, mean: JointMean) -> None:
        self.tracker_count: int | None = mean.tracker_count
        self._round = round
        self._mean = mean

    def scalar(self, field: Field) -> Tensor:
        return self._mean.exact(field)

    def mix_trackers(self, out: Tensor) -> Tensor:
        stored = self._exchanged(out)

        def mix(block: Block) -> float:
            tracker = self._mean.tracker(block)
            kernels.store(tracker, stored[block.index])
            return kernels.dot(tracker, tracker)

        return torch.tensor([[math.sqrt(math.fsum(self._round.blocks.map(mix)))]])

    def update(self, vectors: Vectors, share: Tensor) -> Gains:
        start = self._round.blocks.array(vectors.start)
        gradient = self._round.blocks.array(vectors.gradient)
        correction = self._round.blocks.array(vectors.correction)
        momentum = self._round.blocks.array(vectors.momentum)
        capped = self._exchanged(vectors.capped)
        mean_tracker = self._exchanged(vectors.mean_tracker)
        is_usable = bool(share)

        def update_block(block: Block, mixed: Floats) -> tuple[float, float, float]:
            """Update the momentum, and set z to `mixed`. Then update the correction, and
            return the sums with which `Gains` compares it with the old one."""
            kernels.move(start[block.part], momentum[block.part], mixed, mean_tracker[block.index])
            # Without this peer's tracker in the mean, its correction only decays.
            own_tracker, tracker_share = self._mean.own_tracker(block) or (ZEROS[: block.size], 0.0)
            return kernels.correct(
                correction[block.part],
                capped[block.index],
                mean_tracker[block.index],
                own_tracker,
                _contiguous(gradient, block),
                tracker_share * is_usable,
                KEPT,
                CAP,
            )

        sums = self._round.mix_model(self._mean, update_block)
        gains = Gains(self._round.view.tensor_sizes, peers=1)
        gains.sums[:, 0] = torch.from_numpy(self._round.blocks.by_tensor(numpy.add, sums).T)
        return gains

    def _exchanged(self, trained: Tensor) -> list[Halves]:
        """Return each block's view of a vector that has all trained weights."""
        return self._round.blocks.views(
            *(trained[:, part] for part in self._round.view.weight_ranges)
        )


def _contiguous(vector: NDArray[Any], block: Block) -> NDArray[Any]:
    """Return a block as the contiguous array that kernels need. To save memory, a vector of zeros
    may be a broadcast view of one zero."""
    return numpy.ascontiguousarray(vector[block.part])


def joint_round_of(view: ModelView, parts: Sequence[int] = ()) -> JointRound:
    """Return the arithmetic of one peer's `dpsgd` or `scaffold`."""
    is_scaffold = view.settings.algorithm.name == SCAFFOLD
    return (JointScaffoldRound if is_scaffold else JointRound)(view, parts)
