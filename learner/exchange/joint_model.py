"""Keeps the *joint state*: the `SharedState` of all members of a history, or of a run's start.

The *reference* of a member's changes is start + beta · momentum (`learner.algorithms.joint`). Only
`scaffold` has a momentum, so with `dpsgd` the reference equals the joint weights. The neighbours'
copies begin as that reference too.

An exchange of whole models has the script's weights as they are, so it drops the remainder.

A streamed model has its joint weights and its momentum in memory that the script shares. Until the
streaming begins or resumes, they are *set aside* as passing copies, which are files if they are
large. They move into memory once a round has changed them as a whole.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property, partial

import torch
from torch import Tensor

from gossipd.system.scratch import IN_MEMORY, Scratch
from learner.algorithms.base import Algorithm, is_built_in
from learner.algorithms.joint import JointMean, digest_of, joined_digest, joint_round_of
from learner.algorithms.scaffold import count_round
from learner.algorithms.scaffold_state import SharedState
from learner.algorithms.views import WholeView
from learner.exchange.planned_messages import MessageFields
from learner.job.streaming import WHOLE, Fragment
from learner.model.passing_copies import copy_row
from learner.slices.history import fragments_in
from learner.training.local_training import CORRECTION_DTYPE


class JointModel:
    """One member's joint state, for `dpsgd` or `scaffold`. It has three states:

    - `_is_model_new`: the model has had no turn yet. A planned turn takes it as the joint model.
    - `_may_be_shared`: other members may have the same joint weights, as after a joint round. Only
      then does this peer have a `digest`, and can send changes.
    - neither, as after `drop`: this peer must found a history, or take the others' state.
    """

    def __init__(self, algorithm: Algorithm, scratch: Scratch = IN_MEMORY) -> None:
        self.scratch = scratch
        self._is_set_aside = False
        self.view = WholeView(algorithm)
        # Computes the reference and applies a mean, in *blocks*: short ranges within one tensor.
        self.arithmetic = joint_round_of(self.view)
        self._algorithm = algorithm
        # The cached digest of each fragment or '', and the joint weights that they belong to.
        self._digests = {WHOLE: ""}
        self._weights_of_digest: Tensor | None = None
        self.on_model_replaced()

    @cached_property
    def fields(self) -> MessageFields:
        return MessageFields(self.view, self.arithmetic)

    def on_model_replaced(self) -> None:
        """Begin again with a new model. This leaves the memory alone: the caller has cleared it,
        or has restored it from a checkpoint.
        """
        self._is_model_new = True
        self._digests = {WHOLE: ""}
        self._may_be_shared = False

    def before_steps(self, *, is_planned: bool) -> None:
        """Take a new model as the joint one, unless a checkpoint has brought one. All members may
        have the same new model, as at the start of a run. Their digests will show that.
        """
        if is_planned and self._is_model_new:
            self._ensure_start()
        self._is_model_new = False

    def _ensure_start(self) -> None:
        """Let the current weights stand in for a missing joint model."""
        algorithm = self._algorithm
        self._may_be_shared = True
        if self.view.shared.start is None:
            start = copy_row(self.scratch, algorithm.x, algorithm.exchanged_ranges)
            shared = self.view.shared
            self.view.shared = replace(shared, start=start[:, : self.view.weight_count])
            self._is_set_aside = True

    def share_weights(self) -> None:
        """Keep the joint weights in the trainer's `x` from now on, where the script reads them."""
        view = self.view
        weights = view.x[:, : view.weight_count]
        weights.copy_(view.start)
        view.shared = replace(view.shared, start=weights)
        view.own = replace(view.own.after_mixing(), capped=None)
        self._is_set_aside = False

    def share_momentum(self) -> None:
        """Make the script's lookahead the momentum, and complete the state of `scaffold`. This
        changes the digest, so only an entry may do it."""
        view = self.view
        shared = view.shared
        lookahead = view.correction_buffers().lookahead
        if shared.momentum is lookahead:
            return
        zeros = partial(torch.zeros, 1, view.weight_count, dtype=CORRECTION_DTYPE)
        shared.write_lookahead(lookahead)
        view.shared = replace(
            shared,
            momentum=lookahead,
            beta=lookahead.new_ones(1, 1),
            last_tracker=zeros() if shared.last_tracker is None else shared.last_tracker,
        )
        if view.own.correction is None:
            view.own = replace(view.own, correction=zeros())

    def set_aside(self) -> None:
        """Give the joint weights and the momentum passing copies of their own."""
        self._copy_to(self.scratch)
        self._is_set_aside = True

    def keep_in_memory(self) -> None:
        """Undo `set_aside`, because the model is not streamed."""
        if self._is_set_aside:
            self._copy_to(IN_MEMORY)
        self._is_set_aside = False

    def _copy_to(self, scratch: Scratch) -> None:
        shared = self.view.shared
        start, momentum = (
            None if tensor is None else copy_row(scratch, tensor)
            for tensor in (shared.start, shared.momentum)
        )
        self.view.shared = replace(shared, start=start, momentum=momentum)

    def drop(self) -> None:
        """Drop the joint model, because a round has ended without it."""
        if is_built_in(self._algorithm):  # a user's class has none, and may use the same names
            self.view.shared = replace(self.view.shared, start=None, last_tracker=None)
            self.drop_remainder()
        self._may_be_shared = False
        self._digests = {WHOLE: ""}
        self._weights_of_digest = None

    def found(self) -> None:
        """Make the model before this turn the joint one. After whole models, `dpsgd` has not kept
        that model, so the current one stands in for it."""
        has_start_of_turn = self.view.shared.start is not None and not self._may_be_shared
        if has_start_of_turn:  # `scaffold` has copied it into memory
            self.set_aside()
        self._ensure_start()
        self._weights_of_digest = None

    def take_in(self, mean: JointMean, round: int) -> None:
        """Complete a round of `neighbour_copies`, which needs the same arithmetic. Its mean is not
        joint: it differs from peer to peer, and has no remainder."""
        self.view.shared = replace(self.view.shared, last_tracker=None)
        self.drop_remainder()
        count_round(self._algorithm, is_incomplete=self.arithmetic.apply_joint(mean, round))
        self._digests = {WHOLE: ""}
        self._may_be_shared = False
        self.keep_in_memory()

    def on_entry(self, fragment: Fragment) -> None:
        """Note that an entry has changed this part of the joint state."""
        if fragment not in self._digests:
            self._digests = {Fragment(n, fragment.count): "" for n in range(fragment.count)}
        self._digests[fragment] = ""
        self._may_be_shared = True
        self.keep_in_memory()

    @property
    def digest(self) -> str:
        """A checksum of the joint state, or '' if there is no joint model. It does not protect
        against a Byzantine member.
        """
        shared = self.view.shared
        if not self._may_be_shared or shared.start is None:
            return ""
        # The cache is valid while the memory has the same tensor. An entry changes that tensor in
        # place, and so `on_entry` clears the cache.
        if shared.start is not self._weights_of_digest:
            self._digests = dict.fromkeys(self._digests, "")
            self._weights_of_digest = shared.start
        for fragment, digest in self._digests.items():
            if not digest:
                self._digests[fragment] = digest_of(
                    shared.part(fragment.part(self.view.weight_count))
                )
        return joined_digest(list(self._digests.values()))

    def take_state(self, state: SharedState, *, digest: str) -> None:
        """Change to a copy of another joint state, and drop the remainder. This peer's weights
        stay."""
        self.arithmetic.use_state(state)
        self._weights_of_digest = None  # frees the old weights
        self.set_aside()
        shared = self.view.shared
        beta, last_tracker = (
            None if tensor is None else tensor.clone()
            for tensor in (shared.beta, shared.last_tracker)
        )
        self.view.shared = replace(shared, beta=beta, last_tracker=last_tracker)
        self._digests = dict.fromkeys(fragments_in(digest), "")
        self._may_be_shared = True

    def drop_remainder(self) -> None:
        self.view.own = replace(self.view.own, remainder=None)
