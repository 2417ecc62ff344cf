"""The rounds of `dpsgd` and `scaffold` with compressed messages, in a group where all peers
exchange with each other and so can keep one *joint* model.

`learner.exchange.peer` uses these rounds on slow networks. `learner.algorithms.scaffold`
explains the correction c, its decay λ, the *tracker* (a peer's mean gradient plus λc), and the
*lookahead* (the move of the outer momentum). Vectors are processed in small *pieces* to save
memory. The algorithm's `memory` is a dictionary of named tensors; `scaffold` lists its entries and
constants, such as KEPT (the usual λ). d is a peer's mean gradient in a round, w is the number of
exchanged weights, and k is the length of a piece. A `Place` says where a piece is in a message and
in the model.

Theory of operation. All members have the joint weights z, as `start` in the algorithm's memory. The
*base* is z plus the lookahead, which all members compute alike, so it costs no bytes. A member with
the model x sends a compressed change q ≈ x − base, and with `scaffold` a compressed tracker t. With
q and t as they were sent, each member then computes:
- z ← base + mean q
- x ← x + mean q − q
- c ← λc + mean t − t

What compression has left out stays in x − z, and is sent later (error feedback). So the mean of all
models is the same as without compression, and the corrections add up to zero. Compare SparseLoCo
(Sarfi et al., 2025) and SCAFCOM (Huang, Li & Li, 2023).

Rules kept here:
- z, the momentum and its factors follow from the messages alone. So every member computes them,
  even a member without a gradient of its own;
- these computations use no operation that one processor may fuse and another not. A difference
  would still do no harm, because the members compare their bases (`learner.exchange.joint_model`);
- a round with uncompressed models makes a new joint model, whose momentum begins at zero.
"""

from __future__ import annotations

from typing import Protocol

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory
from learner.algorithms.round import GroupMean, Round
from learner.algorithms.scaffold import (
    CAP,
    KEPT,
    OF_THE_MESSAGE,
    SHARE_ERROR,
    Scaffold,
    ScaffoldRound,
    sample_of,
    without,
)
from learner.algorithms.scaffold_evidence import (
    Limits,
    judge_model,
    update_sparse_beta,
    update_sparse_gain,
)
from learner.job.fields import HAS_GRADIENT

# The name of the joint weights z in the algorithm's memory, float32 [1, w].
START = "start"
# The decay λ of the correction when changes are compressed. Most values of a tracker are not sent
# in a round, and with the usual λ their corrections would fade meanwhile. It stays below 1, to
# forget a member that has left.
KEPT_WITH_CHANGES = 0.98
# The entries of `scaffold`'s memory that come from this peer's own gradients. The rest of the
# memory is the same at all members. `learner.algorithms.scaffold` lists all entries.
OWN = ("correction", "gain", "capped", "norm")


class JointMean(GroupMean, Protocol):
    """A mean that also knows the single messages."""

    is_of_changes: bool
    """Whether the messages are changes of the base. Otherwise they have whole models."""
    gradient_count: int
    """How many of the messages that count have a tracker."""
    has_own_tracker: bool
    """Whether this peer's message has a tracker."""

    def own_tracker(self, part: slice) -> Tensor:
        """Return a piece of this peer's tracker."""


class JointRound(Round):
    """The joint rounds of `dpsgd`, for one peer."""

    def base(self, part: slice) -> Tensor:
        """Return a piece of the base, float32 [k]. The memory must have `start`."""
        return self.algorithm.memory[START][0, part]

    def apply_joint(self, mean: JointMean, round: int) -> None:
        """Update the joint model and the own model from the group's mean of a round."""
        start = self._writable_start()
        with torch.inference_mode():
            for place, (x,) in self._weight_pieces(mean):
                part = place.in_message
                joint, unsent = mean.weights(part, start[part], x)
                # z becomes the mean. The model is z plus what this peer has not sent yet.
                start[part] = joint
                torch.add(joint, unsent, out=x)
        self.algorithm.memory = {START: start[None]}

    def _writable_start(self) -> Tensor:
        """Return the joint weights z, float32 [w], for overwriting; zeros if there are none."""
        memory = self.algorithm.memory
        return memory[START][0] if START in memory else torch.zeros(self.weight_count)


class JointScaffoldRound(ScaffoldRound, JointRound):
    """The joint rounds of `scaffold`, for one peer."""

    def base(self, part: slice) -> Tensor:
        """Return a piece of the base, z + beta · momentum. Before the first exchange, it is z."""
        memory = self.algorithm.memory
        start = memory[START][0, part]
        if "beta" not in memory:
            return start
        return (memory["beta"][0, part] * memory["momentum"][0, part]).float().add_(start)

    def tracker(self, part: slice) -> Tensor:
        """Return a piece of this peer's tracker d + λc for a compressed message, float32 [k]."""
        correction = self._history()["correction"][0, part].float()
        return correction.mul_(KEPT_WITH_CHANGES).add_(self.algorithm.memory["gradient"][0, part])

    def apply_joint(self, mean: JointMean, round: int) -> None:
        """Update the models as `JointRound` does, and also the correction and the momentum."""
        algorithm = self.algorithm
        history = self._writable_history()  # the correction, the momentum, and their factors
        kept_memory = algorithm.memory
        # Whole models make a new joint model. The members' shared state may have differed, so it
        # begins anew. Only what belongs to this peer and to this round is kept.
        if not mean.is_of_changes:
            kept_memory = {
                name: kept_memory[name]
                for name in (*OWN, START, *OF_THE_MESSAGE)
                if name in kept_memory
            }
            history["momentum"].zero_()
            history["beta"].zero_()
        algorithm.memory = kept_memory | history | {"round": torch.tensor([[round]])}
        has_tracker = mean.has_own_tracker
        tracker_share = float(mean.read(HAS_GRADIENT))
        is_used, limits = self._survey_joint(mean, tracker_share, has_tracker=has_tracker)
        corrects = is_used and has_tracker
        self._update_joint(mean, limits, share=tracker_share if corrects else 0.0)

        # Count the successive rounds in which this peer has sent a tracker, and some member has
        # not.
        is_incomplete = has_tracker and tracker_share < 1 - SHARE_ERROR
        algorithm.incomplete_rounds = algorithm.incomplete_rounds + 1 if is_incomplete else 0
        algorithm.memory = without(algorithm.memory, *OF_THE_MESSAGE)
        # Keep the state of the whole-model tests only if it is the same at all members. After whole
        # models, it was computed from this peer's own weights.
        if mean.is_of_changes:
            algorithm.memory |= limits.memory

    def _survey_joint(
        self, mean: JointMean, share: float, *, has_tracker: bool
    ) -> tuple[bool, Limits]:
        """The first pass over the vectors: average the trackers, and test the whole model.

        To save memory, the mean tracker is stored in the lookahead's buffer, where `_update_joint`
        reads it. Returns whether the mean tracker is used, and the limits that the tests
        (`judge_model`) set for the gain and for beta. `share` is the weighted fraction of the
        members that have a tracker.
        """
        memory = self.algorithm.memory
        mean_tracker = self._corrected.correction_buffers().lookahead
        is_used = mean.gradient_count > 1 and bool(self._store_mean_tracker(mean)[1])
        if not is_used:
            mean_tracker.zero_()
        # The tests of the whole model need only a sample of the weights. Estimate the next
        # correction for them: c ← λc + mean t − share · (d + λc).
        mean_gradient = sample_of(self._weights_in(mean_tracker))
        correction = KEPT * sample_of(memory["correction"])
        if is_used and has_tracker:
            correction += mean_gradient - share * (sample_of(memory["gradient"]) + correction)
        limits = judge_model(
            memory,
            start=sample_of(memory[START]),
            momentum=sample_of(memory["momentum"]),
            correction=correction,
            mean_gradient=mean_gradient,
        )
        return is_used, limits

    @torch.inference_mode()
    def _update_joint(self, mean: JointMean, limits: Limits, *, share: float) -> None:
        """The second pass: update the model, the correction and the momentum in place. `share` is
        as in `_survey_joint`, or zero if this peer uses no trackers in this round. Then the
        correction only decays, by the usual λ.
        """
        memory: Memory = self.algorithm.memory
        mean_tracker = self._corrected.correction_buffers().lookahead[0]
        decay = KEPT_WITH_CHANGES if mean.is_of_changes else KEPT
        for place, (x,) in self._weight_pieces(mean):
            part = place.in_message
            # 1. The model becomes the new joint weights, plus what this peer has not sent yet.
            joint, unsent = mean.weights(part, self.base(part), x)
            torch.add(joint, unsent, out=x)
            mean_gradient = mean_tracker[place.in_model].float()
            # 2. The move of the joint weights becomes the next momentum. After whole models, the
            # momentum stays zero.
            if mean.is_of_changes:
                beta = memory["beta"][0, part].float()
                momentum = memory["momentum"][0, part]
                update_sparse_beta(beta, momentum=momentum.float(), mean_gradient=mean_gradient)
                memory["beta"][0, part] = beta.clamp_(max=limits.max_beta[0])
                momentum.copy_(joint - memory[START][0, part])
            memory[START][0, part] = joint

            # 3. The correction: c ← λc + mean t − share · t, with its gain.
            if not share:
                memory["correction"][0, part].mul_(KEPT)
                memory["capped"][0, place.in_model].mul_(KEPT)
                continue
            gradient = memory["gradient"][0, part]
            gain = memory["gain"][0, part].float()
            correction = memory["correction"][0, part].float()
            next_correction = torch.add(mean_gradient, correction, alpha=decay)
            next_correction.sub_(mean.own_tracker(part), alpha=share)
            update_sparse_gain(
                gain,
                correction=correction,
                next_correction=next_correction,
                own_gradient=gradient,
                mean_gradient=mean_gradient,
            )
            memory["gain"][0, part] = gain.mul_(limits.gain_factor[0])
            memory["correction"][0, part] = next_correction
            # 4. The next steps get the correction, limited to ±CAP·|d| and multiplied by the gain.
            cap = gradient.abs().mul_(CAP)
            memory["capped"][0, place.in_model] = next_correction.clamp_(-cap, cap).mul_(gain)


def joint_round_of(algorithm: Algorithm) -> JointRound:
    """Return what runs the rounds of one peer's `dpsgd` or `scaffold`, joint or not."""
    return JointScaffoldRound(algorithm) if type(algorithm) is Scaffold else JointRound(algorithm)
