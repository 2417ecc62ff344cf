"""Exchanges models by secure aggregation (`privacy.secure_aggregation`), in the learner's session.

The daemon sends the shares and slices, and drives a round with these commands, in this order
(`learner.protocol.sums`):
- RunLocal takes the local steps (`begin_round`, `snapshot`, `hand_over`);
- OfferSum returns a public key, and the exponents;
- Mask returns the shares, AddShares returns this peer's slice, and OpenSum checks all slices;
- Mix makes the next joint model, or discards the round (`apply`).

Between two rounds, the trainer has the joint model. A round keeps a copy of it, while the local
steps turn it into this peer's *own model*. The round ends with the next joint model or, if it is
discarded, with that copy. Personal layers are in neither the sum nor the model's digest, but are
restored with the copy.

Rules kept here:
- a command sees the own model only if `_sees_own_model` lists it. For every other command,
  `serving` puts the joint model in its place;
- a discarded update leaves nothing behind that would be in the next update: the optimizer begins
  anew, the algorithm's state (`memory`) is restored, and the next round uses new batches;
- a checkpoint has the joint model, but no key, no optimizer state and no position in the round. So
  restoring a checkpoint is the same as discarding a round;
- the algorithm's momentum follows from joint models alone (`HasOwnMomentum`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, assert_never, runtime_checkable

import numpy as np
import torch
from torch import Tensor

from gossipd.messages import Message
from learner.aggregation.pieces import Vector, dense
from learner.algorithms import round_of
from learner.algorithms.base import Algorithm, Memory
from learner.algorithms.scaffold import use_damping
from learner.errors import LearnerError, on_error
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed
from learner.exchange.sums import masked_sum
from learner.exchange.sums.masked_sum import Bytes, SumFailed, Update
from learner.exchange.sums.repeats import (
    MaskedUpdates,
    least_distance,
    longest_fresh_span,
    why_repeated,
)
from learner.exchange.sums.values import JointValues
from learner.job.secure_sums import MAX_MEMBERS
from learner.job.settings import Job
from learner.protocol import messages, sums
from learner.protocol.channel import Received
from learner.protocol.shared_memory import Pool
from learner.script.trainer import ScriptTrainer
from learner.training.local_training import State

# These commands would send the own model, or make it differ from the members' joint model.
REFUSED = (messages.Meet, messages.OfferMerge, messages.Merge, messages.RunAhead, messages.Import)
OF_THE_ROUND = (
    messages.RunLocal,
    messages.Mix,
    sums.OfferSum,
    sums.Mask,
    sums.AddShares,
    sums.OpenSum,
)
NOT_HERE = (
    "{} does not go with privacy.secure_aggregation, where all members have the same joint model"
)
# A checkpoint of a joint model has this tensor: the ranges of its personal layers, int64 [k, 2].
PERSONAL = "joint.personal"
# Name prefixes of the tensors that such a checkpoint omits, because they come from this peer's own
# steps.
OF_OWN_STEPS = ("batch_norm.own", "batch_norm.offset", "optimizer.", "clock.", "correction.")


@runtime_checkable
class HasOwnMomentum(Protocol):
    """An algorithm whose memory accumulates this peer's own updates.

    That momentum would be most of each new update, and would hardly change between rounds. So the
    difference between a sum with this peer and the next sum without it would reveal the momentum.
    """

    def share_momentum(self, before: Tensor, memory: Memory) -> None:
        """After a sum, replace this peer's momentum by the mean of all peers' momenta.

        `before` and `memory` are the model and the memory from the start of that round.
        """


@dataclass(slots=True)
class _Round:
    """A round in progress. Its fields are filled in their order."""

    start: Tensor  # the joint model and the personal layers, float32 [1, d] on the CPU
    memory: Memory  # the algorithm's memory at the start
    span: int  # the rounds of its turn
    number: int = 0  # the round's number; 0 until the local steps are done
    message: Tensor | None = None  # the trained values, float32 [1, m]
    joint: Tensor | None = None  # the joint model in the same form as `message`
    steps: int = 0  # the number of local steps
    update: Update | None = None  # `message` minus `joint`; None during the local steps
    group: tuple[sums.Term, ...] = ()  # the members of the sum, known from the command Mask
    share: Bytes | None = None  # this peer's share for its own slice
    slice: Bytes | None = None  # this peer's slice of the sum
    slices: Sequence[Bytes] = ()  # all members' slices


class SumExchange:
    """One peer's part in the masked sums. See `learner.exchange.interface.Exchange`."""

    def __init__(
        self, job: Job, algorithm: Algorithm, *, folder: Path, pool: Pool | None = None
    ) -> None:
        """`folder` has the run's checkpoints; `pool` the memory for shares and slices."""
        self._job = job
        self._algorithm = algorithm
        self._trainer = algorithm.trainer
        self._pool = pool or Pool()
        self._values = JointValues(algorithm)  # selects the values of a model that are summed
        self._words = self._values.words  # the layout of a message as words
        self._masked = MaskedUpdates(folder)  # remembers earlier updates, to detect a repeat
        self._round: _Round | None = None  # None between two rounds
        # The tensor for `_Round.start`. Each round reuses it, because allocating memory is slow.
        self._start: Tensor | None = None
        self._digest = ""  # the cached hash of the joint model; '' until it is needed

    @property
    def message_bytes(self) -> int:
        """The size of all shares together, without their padding and check words."""
        return self._words.size_bytes

    # A round.

    def forget(self) -> None:
        """Discard the round in progress, if there is one."""
        round = self._round
        self._round = None
        if round is None:
            return
        # Put the joint model back only if it has changed. With a script, the trainer may have no
        # weights yet, and `put` would mark it as having them.
        if not torch.equal(self._trainer.x.cpu(), round.start):
            self._trainer.put(round.start)
        self._algorithm.memory = round.memory
        self._trainer.discard_steps()

    def begin_round(self, command: messages.RunLocal) -> Callable[[], None]:
        """Copy the joint model before the local steps. Return the function that discards the round,
        which the caller uses if the steps fail.
        """
        x = self._trainer.x
        if self._start is None:
            self._start = torch.empty(x.shape, dtype=x.dtype, device="cpu")
        self._round = _Round(self._start.copy_(x), dict(self._algorithm.memory), command.turn.span)
        return self.forget

    def snapshot(self, round: int) -> Tensor:
        """Take the round's local steps, and return the message, float32 [1, m]."""
        assert self._round is not None
        message = round_of(self._algorithm).snapshot(round, copy=False, span=self._round.span)
        return dense(message, self._words.values)

    def hand_over(self, message: Vector, command: messages.RunLocal, steps: int) -> memoryview:
        """Make the update and its key from `message`. Raises LearnerError (model) if it diverged.

        The result is an empty payload, because an update never leaves the learner unmasked.
        """
        round = self._round
        assert round is not None
        assert isinstance(message, Tensor)
        round.number = command.round
        round.message = message
        round.steps = steps
        round.joint = self._values.as_message(self._values.take(round.start))
        try:
            round.update = Update(message[0].numpy(), round.joint[0].numpy(), self._words)
        except SumFailed as error:
            self.forget()
            reason = Message(f"{error}: training diverged", "lower the learning rate")
            raise LearnerError("model", reason) from None
        return NO_PAYLOAD

    def answer(self, command: sums.SumCommand, payload: Received, done_rounds: int) -> Answer:
        """Carry out one command of `learner.protocol.sums`, and return the reply and its payload.

        If the sum fails, the command's normal reply has the reason in its field `problem`.
        """
        if isinstance(command, sums.DescribeJoint):
            return sums.JointDescribed(done_rounds, self._joint_digest()), NO_PAYLOAD
        round, update = self._round_with_update(command.round)
        # Each case that can fail sets this first, for the `except` clause.
        reply_type: type[sums.Masked | sums.SharesAdded | sums.SumOpened]
        try:
            match command:
                case sums.OfferSum():
                    return self._offer(round, update), NO_PAYLOAD
                case sums.Mask():
                    reply_type = sums.Masked
                    return sums.Masked(), self._mask(round, update, command)
                case sums.AddShares():
                    reply_type = sums.SharesAdded
                    return sums.SharesAdded(), self._add_shares(round, update, payload)
                case sums.OpenSum():
                    reply_type = sums.SumOpened
                    slices = self._in_group_order(round.slice, round, update, payload)
                    masked_sum.check_slices(slices, self._words)
                    round.slices = slices
                    return sums.SumOpened(), NO_PAYLOAD
                case _:
                    assert_never(command)
        except SumFailed as error:
            # Drop the partial results, so that the daemon can only discard the round now.
            round.share = None
            round.slice = None
            round.slices = ()
            return reply_type(str(error)), NO_PAYLOAD

    def apply(self, command: messages.Mix, payload: Received) -> Completed:
        """Make the next joint model, or return to the last one if the round does not count."""
        if not command.counts:
            self.forget()
            return Completed()
        round, update = self._round_with_update(command.round)
        if not round.slices or round.message is None or round.joint is None:
            raise LearnerError("job", f"round {command.round} cannot be mixed: it has no sum")
        with on_error(self.forget):
            # To save memory, the result overwrites `message`. If that has gradients, however,
            # `keep_gradients` still needs it. The result then overwrites `joint`, which is a copy.
            mixed = round.joint if self._words.has_gradient_section else round.message
            joint = round.joint[0].numpy()
            masked_sum.add_mean(joint, round.slices, round.group, self._words, mixed[0].numpy())
            update.keep_gradients(round.group, mixed[0].numpy())  # undoes their rounding
            self._values.mend(mixed[0])  # rounding can make a BatchNorm variance negative
            use_damping(self._algorithm, torch.tensor([[command.damping]]))
            round_of(self._algorithm).apply(mixed)
            if isinstance(self._algorithm, HasOwnMomentum):
                self._algorithm.share_momentum(round.start, round.memory)
        self._round = None
        self._digest = ""
        return Completed(distance=0.0)  # all members have the same bits

    def apply_late(self, command: messages.Meet, payload: Received) -> bool:
        """Always raise LearnerError (job): secure aggregation allows no exchange within a pair."""
        raise LearnerError("job", NOT_HERE.format("an exchange in a pair"))

    def _round_with_update(self, number: int) -> tuple[_Round, Update]:
        round = self._round
        if round is None or round.update is None or round.number != number:
            raise LearnerError("job", f"round {number} has no update: its local work is not done")
        return round, round.update

    def _offer(self, round: _Round, update: Update) -> sums.SumOffered:
        """Answer OfferSum: describe this peer's update for the other members."""
        # The first two exponents, of the parameters and of the buffers, show whether the model has
        # changed. In a message with gradients, the second also covers scalars, so it is left out.
        model_exponents = (
            update.exponents[:1] if self._words.has_gradient_section else update.exponents
        )
        # An update of zeros has MIN_EXPONENT. It does not help to hide the other members' updates.
        is_real_update = round.steps > 0 and max(model_exponents) > sums.MIN_EXPONENT
        repeat_reason = why_repeated(self._job, **self._round_length) if is_real_update else ""
        # Whether the guard has discarded a script's turn.
        is_held_back = isinstance(self._trainer, ScriptTrainer) and self._trainer.is_held_back
        return sums.SumOffered(
            update.key,
            update.exponents,
            self._joint_digest(),
            is_real_update,
            repeat_reason,
            is_held_back,
            self._max_span(round),
            update.tensor_exponents,
        )

    def _max_span(self, round: _Round) -> int:
        """Return the most rounds that a plan may give this peer's turns."""
        trainer = self._trainer
        if not isinstance(trainer, ScriptTrainer):
            return 1
        if not trainer.attached.hello.follows_plans and not trainer.attached.has_ended:
            return 1
        drawn_each_step = trainer.drawn / round.steps if round.steps else 0.0
        return longest_fresh_span(
            records=trainer.samples[0],
            drawn_each_round=drawn_each_step * self._job.training.local_steps,
        )

    def _mask(self, round: _Round, update: Update, command: sums.Mask) -> memoryview:
        """Answer Mask: return one share for each member, in one buffer. Raises SumFailed."""
        group = command.group
        digest = self._joint_digest()
        context = masked_sum.context_of(command.run, command.round, digest)
        # The group is not checked before `update.mask`, so limit the size of the buffer.
        members = min(max(1, len(group)), MAX_MEMBERS)
        payload = self._pool.allocate(members * self._words.slice_bytes(members))
        shares = update.mask(group, context, np.frombuffer(payload, np.uint8).reshape(members, -1))
        # Before any share is sent, `add` raises SumFailed if an update within `distance` of this
        # one was in a sum with other members. The distance is 0 if updates cannot repeat.
        if round.steps and (distance := least_distance(self._job, **self._round_length)):
            self._masked.add(digest, [term.member for term in group], update.sketch(), distance)
        round.group = group
        round.share = shares[update.place_in(group)]
        return payload

    def _add_shares(self, round: _Round, update: Update, payload: Received) -> memoryview:
        """Answer AddShares: add the other members' shares in `payload` to this peer's share, and
        return this peer's slice. Raises SumFailed.
        """
        shares = self._in_group_order(round.share, round, update, payload)
        slice_buffer = self._pool.allocate(self._words.slice_bytes(len(shares)))
        own_index = update.place_in(round.group)
        out = np.frombuffer(slice_buffer, np.uint8)
        round.share = None
        round.slice = masked_sum.add_shares(shares, own_index, self._words, out)
        return slice_buffer

    def _in_group_order(
        self, own: Bytes | None, round: _Round, update: Update, payload: Received
    ) -> list[Bytes]:
        """Return the shares, or the slices, of all members in the group's order.

        `payload` has those of the other members. `own` is this peer's, or None if the command that
        makes it has not succeeded.
        """
        if own is None:
            raise LearnerError("job", f"the steps of round {round.number}'s sum are out of order")
        buffers = payload if isinstance(payload, tuple) else (payload,)
        parts: list[Bytes] = [np.frombuffer(part, np.uint8) for part in buffers]
        other_count = len(round.group) - 1
        # Small shares or slices arrive joined in a single buffer.
        if len(parts) == 1 and len(parts[0]) == other_count * len(own):
            parts = list(parts[0].reshape(other_count, -1))
        if len(parts) != other_count:
            raise SumFailed(f"the members have not sent {len(own):,} bytes each")
        parts.insert(update.place_in(round.group), own)
        return parts

    @property
    def _round_length(self) -> dict[str, int]:
        """Keyword arguments for `learner.exchange.sums.repeats`: how many training records this
        peer has, and how many the round has drawn.
        """
        return {"records": self._trainer.samples[0], "drawn": self._trainer.drawn}

    def _joint_digest(self) -> str:
        if not self._digest:
            joint = self._trainer.x if self._round is None else self._round.start
            self._digest = self._values.digest(joint[0])
        return self._digest

    # The model outside the rounds.

    @contextmanager
    def serving(self, command: messages.Message) -> Iterator[None]:
        """Give the trainer the joint model while `command` runs, and the own model afterwards.

        Raises LearnerError (job) for a command in REFUSED.
        """
        if isinstance(command, REFUSED):
            raise LearnerError("job", NOT_HERE.format(type(command).__name__))
        round = self._round
        trainer = self._trainer
        algorithm = self._algorithm
        if isinstance(command, messages.TellScript) and command.word == "finish":
            # A script keeps the model that it has at `finish`, and that must be the joint model. So
            # discard a round whose steps are done but not yet summed.
            if round is not None and round.update is not None:
                self.forget()
            round = self._round
        if round is None or _sees_own_model(command):
            yield
            return
        # After the local steps, `x` is the own model. During them, it is so only with the built-in
        # trainer. A script, which `fails_unchanged` shows, trains its own copy. So `x` is still the
        # joint model, and must not be written while the script works.
        has_own_model = round.update is not None or not trainer.fails_unchanged
        own_model = trainer.x.to("cpu", copy=True) if has_own_model else None
        own_memory = algorithm.memory
        algorithm.memory = round.memory
        if own_model is not None:
            trainer.put(round.start)
        try:
            yield
        finally:
            if self._round is round:  # else the command has replaced the model
                algorithm.memory = own_memory
                if own_model is not None:
                    trainer.put(own_model)

    def on_model_replaced(self) -> None:
        """The trainer has a new joint model."""
        if self._round is not None:
            self._trainer.discard_steps()
        self._round = None
        self._digest = ""

    def state(self) -> State:
        """Return the tensors for a checkpoint: the joint model, the personal layers, and the
        algorithm's memory. Call this only within `serving`.
        """
        state = self._algorithm.state(copy=False)
        kept = {name: tensor for name, tensor in state.items() if not name.startswith(OF_OWN_STEPS)}
        personal = [(part.start, part.stop) for part in self._trainer.layout.personal]
        return {**kept, PERSONAL: torch.tensor(personal, dtype=torch.long).reshape(-1, 2)}

    def restore(self, state: State) -> None:
        """The inverse of `state`. The round after the checkpoint begins with its first step."""
        if not self.may_start_from(state):
            raise LearnerError(
                "checkpoint",
                Message(
                    "the checkpoint has this peer's own model, which a job with secure aggregation"
                    " must not send",
                    "move the run's checkpoint folder away",
                ),
            )
        self._algorithm.restore(state)
        self._trainer.discard_steps()
        self._round = None
        self._digest = ""

    def may_start_from(self, state: State) -> bool:
        """Return whether a checkpoint's `state` is safe to start from.

        It must be a joint model, which the tensor PERSONAL shows. Its personal layers must be
        personal in this job too, because they would otherwise be sent.
        """
        personal = {(part.start, part.stop) for part in self._trainer.layout.personal}
        return PERSONAL in state and personal >= set(map(tuple, state[PERSONAL].tolist()))


def _sees_own_model(command: messages.Message) -> bool:
    """Return whether `command` may run while the trainer has this peer's own model.

    A brief evaluation comes before the mixing. DescribeJoint and TellScript do not read the
    trainer's weights.
    """
    if isinstance(command, messages.Evaluate):
        return command.is_brief
    return isinstance(command, (*OF_THE_ROUND, sums.DescribeJoint, messages.TellScript))
