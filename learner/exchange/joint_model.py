"""Averages compressed messages if all members exchange with each other, and keep one joint model.

A member sends weights + remainder − reference, compressed (`learner.algorithms.joint`). The
reference is the joint weights `start` + beta · momentum, all from the *joint state*. A member whose
digest differs takes the others' state. If no members agree, all send whole messages once.

Rules kept here:
- all members add the same messages in the same order, and so get the same bits;
- after an exchange, each member has the joint model itself;
- a weight that no member has ever changed stays as it is, and so does a tensor that none has
  changed in this turn. A weight that is zero at every member becomes exactly zero;
- each tensor is clamped to the smallest and largest value that any member has in it, so the bounds
  that scripts clamp to still hold;
- a whole message has the script's weights as they are, so the remainder is dropped after it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import BLOCK_VALUES, SAMPLED_VALUES, consensus_distance
from learner.aggregation.pieces import Vector
from learner.algorithms.base import Algorithm
from learner.algorithms.joint import START, JointMean, digest_of, joint_round_of
from learner.algorithms.scaffold import without
from learner.errors import LearnerError
from learner.exchange import joint_state
from learner.exchange.interface import Arrival, Average
from learner.exchange.level_code import Decoded, Read
from learner.exchange.planned_messages import (
    Mean,
    Message,
    MessageCode,
    weighted_mean,
    weighted_sum,
)
from learner.job.forms import ChangesOfJoint
from learner.kernels.blocks import ZEROS, Block, Floats
from learner.kernels.loading import kernels
from learner.model.fragments import take, take_to_cpu
from learner.protocol.channel import Buffer
from learner.protocol.rounds import Encode, TakeJointState

# The algorithm's `memory` has the tensors that last from round to round. There, START names the
# joint weights and REMAINDER the remainder, both float32 [1, w]. Only `scaffold` has a momentum, so
# with `dpsgd` the reference equals the joint weights.
REMAINDER = "remainder"
# The rows of `Message.bounds`. HELD is 1 for a tensor that the turn has left equal to the joint
# model's, such as a frozen layer.
LOW, HIGH, HELD = range(3)


class JointModel:
    """One member's part in the joint rounds of `dpsgd` or `scaffold`. It has three states:

    - `_is_model_new`: the model has had no turn yet. A planned turn takes it as the joint model.
    - `_may_be_shared`: other members may have the same joint weights, as after a joint round. Only
      then does this peer have a `digest`, and can send changes.
    - neither, as after `drop`: this peer must take the others' state, or send a whole message.
    """

    def __init__(self, algorithm: Algorithm) -> None:
        # Computes the reference and applies a mean, in *blocks*: short ranges within one tensor.
        self.arithmetic = joint_round_of(algorithm)
        self._algorithm = algorithm
        self._weight_count = self.arithmetic.weight_count  # w, the exchanged weights
        # The cached digest, and the joint weights for which it was computed.
        self._digest = ""
        self._weights_of_digest: Tensor | None = None
        # Whether `drop` must remove START. `scaffold`'s plain rounds use that name too.
        self._has_start = False
        self.on_model_replaced()

    @cached_property
    def code(self) -> MessageCode:
        return MessageCode(self.arithmetic)

    def on_model_replaced(self) -> None:
        """Begin again with a new model. This leaves the memory, and so `_has_start`, alone: the
        caller has cleared the memory, or has restored it from a checkpoint.
        """
        self._is_model_new = True
        # Whether the next message also has what this peer has learnt during a network split.
        self._is_from_split = False
        self._may_be_shared = False

    def before_steps(self, *, is_planned: bool) -> None:
        """Take a new model as the joint one, unless a checkpoint has brought one. All members may
        have the same new model, as at the start of a run. Their digests will show that.
        """
        if is_planned and self._is_model_new:
            self._ensure_start()
        self._is_model_new = False
        self._is_from_split = False

    def _ensure_start(self) -> None:
        """Let the current weights stand in for a missing joint model."""
        algorithm = self._algorithm
        self._has_start = True
        self._may_be_shared = True
        if START not in algorithm.memory:
            start = take_to_cpu(algorithm.x, algorithm.exchanged_ranges)[:, : self._weight_count]
            algorithm.memory = algorithm.memory | {START: start}

    def drop(self) -> None:
        """Drop the joint model, because the model has changed outside the joint rounds."""
        if self._has_start:
            self._algorithm.memory = without(self._algorithm.memory, START, REMAINDER)
        self._has_start = False
        self._may_be_shared = False
        self._weights_of_digest = None

    def take_in(self, mean: JointMean, round: int) -> None:
        """Complete a round: update the joint model and this peer's model from the members' mean.

        The rounds of `neighbour_copies` end here too, because they need the same arithmetic. Their
        mean is no `_JointMean`: it differs from peer to peer, and has no remainder.
        """
        self.arithmetic.apply_joint(mean, round)
        self._weights_of_digest = None
        self._has_start = True
        self._may_be_shared = isinstance(mean, _JointMean)
        self._algorithm.memory = without(self._algorithm.memory, REMAINDER)
        if isinstance(mean, _JointMean) and mean.is_of_changes:
            self._algorithm.memory[REMAINDER] = torch.from_numpy(mean.remainder)[None]

    @property
    def digest(self) -> str:
        """A checksum of the reference, or '' if there is no joint model. It does not protect
        against a Byzantine member.
        """
        if not self._may_be_shared or (start := self._algorithm.memory.get(START)) is None:
            return ""
        # The cache is valid while the memory has the same tensor. `take_in` changes that tensor in
        # place, and so clears the cache itself.
        if start is not self._weights_of_digest:
            self._digest = digest_of(self._algorithm.memory)
            self._weights_of_digest = start
        return self._digest

    def give_state(self, digest: str) -> memoryview:
        """Return the joint state with this digest. Raises LearnerError (job)."""
        if not digest or digest != self.digest:
            raise LearnerError("job", "this peer has another joint model by now")
        return joint_state.encode(self._algorithm.memory)

    def take_state(self, command: TakeJointState, data: Buffer) -> None:
        """Change to the others' joint state, between a turn and `encode`. Raises LearnerError.

        The script's weights stay. So the next message would have old reference − new reference
        beside this turn's steps, and would pull the others back to this peer's old model. The
        remainder cancels that pull, except for the fraction `own_share`, which keeps what this peer
        has learnt during a network split.
        """
        state = joint_state.decode(data, weight_count=self._weight_count, digest=command.digest)
        self._ensure_start()  # after a turn without partners, `dpsgd` has no old reference
        old_reference = self.arithmetic.reference()
        remainder = self.remainder()
        self.arithmetic.use_state(state)
        new_reference = self.arithmetic.reference()
        for block in self.arithmetic.blocks:
            move = new_reference.values(block) - old_reference.values(block)
            kernels.add_scaled(remainder[block.part], move, 1 - command.own_share)
        self._algorithm.memory[REMAINDER] = torch.from_numpy(remainder)[None]
        self._is_from_split = command.own_share > 0

    def encode(self, message: Vector, command: Encode) -> bytes | None:
        """Encode a message's changes. Return None unless the command names this joint model."""
        if command.form != ChangesOfJoint(self.digest):
            return None
        weights = self.code.weights_in(message)
        bounds = self._bounds_of(weights)
        reference = self.arithmetic.reference()
        remainder = self.remainder()

        def change(block: Block) -> Floats:
            if bounds[HELD, block.tensor]:
                return ZEROS[: block.size]
            return kernels.change_of(weights(block), remainder[block.part], *reference.terms(block))

        return self.code.encode(
            message,
            change,
            command.bits,
            bounds=bounds,
            is_last=command.is_last,
            is_from_split=self._is_from_split,
        )

    def _bounds_of(self, weights: Read) -> Floats:
        """Return LOW, HIGH and HELD of each tensor, [3, tensors]."""
        blocks = self.arithmetic.blocks
        start = self.start
        bounds = blocks.map(lambda block: kernels.bounds_of(weights(block), start[block.part]))
        low, _, is_held = blocks.by_tensor(numpy.minimum, bounds).T
        high = blocks.by_tensor(numpy.maximum, bounds)[:, HIGH]
        return numpy.array([low, high, is_held], numpy.float32)

    @property
    def start(self) -> Floats:
        """The joint weights, [w]."""
        return self.arithmetic.blocks.array(self._algorithm.memory[START])

    def remainder(self) -> Floats:
        """Return the remainder of this peer's earlier messages, [w]."""
        memory = self._algorithm.memory
        if REMAINDER in memory:
            return self.arithmetic.blocks.array(memory[REMAINDER])
        return numpy.zeros(self._weight_count, numpy.float32)

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Describe the weighted mean of all members' messages, in the order of their ids."""
        arrivals = sorted([own, *others], key=lambda arrival: arrival.sender)
        messages = {
            arrival.sender: self.code.read_own(own) if arrival is own else self.code.read(arrival)
            for arrival in arrivals
        }
        weights = {arrival.sender: arrival.weight for arrival in arrivals}
        mean = _JointMean(messages, weights, me=own.sender, joint=self)
        samples = [self._sample_of(message) for message in mean.valid.values()]
        return Average(
            mean,
            mean.shares_of_others,
            mean.rejected,
            consensus_distance(samples, len(samples[0])),
            lambda sender: self._senders_model(mean.valid[sender], mean),
        )

    def _sample_of(self, message: Message) -> Tensor:
        """Return a sample of the sender's weights, for the consensus distance."""
        blocks = self.arithmetic.blocks.sample(SAMPLED_VALUES // BLOCK_VALUES, BLOCK_VALUES)
        if not isinstance(message.weights, Decoded):  # a whole message
            return torch.cat([message.weights[block.part] for block in blocks])
        reference = self.arithmetic.reference()
        parts = [reference.values(block) + message.changes.values(block) for block in blocks]
        return torch.from_numpy(numpy.concatenate(parts))

    def _senders_model(self, message: Message, mean: _JointMean) -> Vector:
        """Return the sender's model, for `influence`. The round has replaced the reference by now,
        so compute it as this peer's new model + the sender's changes − the mean changes.
        """
        if not mean.is_of_changes:
            return message.whole
        algorithm = self._algorithm
        model = take(algorithm.x.cpu(), algorithm.exchanged_ranges)[0].numpy()
        for block in self.arithmetic.blocks:
            changes = ((share, term.changes.values(block)) for share, term in mean.terms)
            model[block.part] += message.changes.values(block) - weighted_sum(changes, block.size)
        # The sender's own buffers, such as BatchNorm statistics, follow the weights. They are the
        # first of the uncompressed values `message.exact`, and `fragments.exact` is their number.
        model[self._weight_count :] = message.exact[: algorithm.fragments.exact]
        return torch.from_numpy(model)


class _JointMean(Mean):
    """The mean of messages that are all whole, or all changes of one reference. Its `terms` are the
    pairs (share, message), where a share is a normalised mixing weight.

    A weight that has become zero at its sender is *zeroed*: its change is sent as a special code
    for "minus the reference". So the changes decode exactly only with the reference.
    """

    def __init__(
        self,
        messages: Mapping[str, Message | None],
        weights: Mapping[str, float],
        *,
        me: str,
        joint: JointModel,
    ) -> None:
        super().__init__(messages, weights, me=me, code=joint.code)
        self.is_of_changes = isinstance(self.own.weights, Decoded)
        ends_split = any(message.is_from_split for _, message in self.terms)
        # If the mean joins models that were trained apart, the momentum restarts.
        self.is_new_model = ends_split or not self.is_of_changes
        if self.is_of_changes:
            self.remainder = joint.remainder()
            self._reference = joint.arithmetic.reference()
            bounds = numpy.array([message.bounds for _, message in self.terms])
            self._low = bounds[:, LOW].min(0).tolist()
            self._high = bounds[:, HIGH].max(0).tolist()
            self._held = (bounds[:, HELD].T > 0).tolist()  # by tensor, then by term

    def mix(self, block: Block, own: Floats) -> Floats:
        """Overwrite a block of this peer's weights `own` with the mean. Update the remainder."""
        if self.is_of_changes:
            self._add_changes(block, own)
        else:
            own[:] = weighted_mean(
                [(share, message.whole[block.part].numpy()) for share, message in self.terms]
            )
        return own

    def _add_changes(self, block: Block, weights: Floats) -> None:
        """Overwrite this peer's weights with the next joint ones."""
        reference = self._reference.values(block)
        start = self._reference.start[block.part]
        terms = list(zip(self.terms, self._held[block.tensor], strict=True))
        if self.is_own_counted:
            self._keep_remainder(block, weights, reference)
        if all(is_held for _, is_held in terms):
            weights[:] = start
            return

        weights.fill(0)
        for (share, message), is_held in terms:
            # A held tensor has no sent changes. It equals the joint weights `start`, which differ
            # from the reference by `scaffold`'s lookahead.
            if is_held:
                kernels.add_scaled(weights, start - reference, share)
            else:
                message.changes.add_to(weights, block, share, reference)

        # `weights` now has the mean change, with errors of compression and of rounding. Where all
        # members have zero, make it minus the reference. Then add the reference, and clamp.
        if any(message.changes.has_zeroed(block) for _, message in self.terms):
            models = [
                start if is_held else reference + message.changes.values(block, reference)
                for (_, message), is_held in terms
            ]
            numpy.copyto(weights, -reference, where=~numpy.any(models, axis=0))
        kernels.add_within(weights, reference, self._low[block.tensor], self._high[block.tensor])

    def _keep_remainder(self, block: Block, weights: Floats, reference: Floats) -> None:
        """Update a block: remainder += weights − reference − the changes that were sent."""
        remainder = self.remainder[block.part]
        assert self.own.bounds is not None
        if self.own.bounds[HELD, block.tensor]:
            remainder.fill(0)
        else:
            kernels.keep_change(weights, remainder, reference)
            self.own.changes.add_to(remainder, block, -1.0, reference)
