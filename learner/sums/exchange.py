"""Exchanges models by secure aggregation (`privacy.secure_aggregation`), in the learner's session.

All members have the same *joint model*. In a round, local steps turn it into this peer's *own
model*; the difference is the peer's *update*. Each member masks its update and cuts it into one
*share* for each member. A member adds up the shares that it gets, which gives one *slice* of the
sum. All slices together give the next joint model. `learner.protocol.sums` has the commands.

Theory of operation. Between two rounds, the trainer has the joint model. A round keeps a copy of it
during the local steps. The round ends with the next joint model or, if it is discarded, with that
copy. *Personal* layers, which are never sent, are in neither the sum nor the digest, but are
restored with the copy.

Rules kept here:
- only the commands of the round itself see the own model. For every other command, including
  commands that are added later, `serving` puts the joint model in its place;
- a discarded update leaves nothing behind that would be in the next update: the optimizer begins
  anew, the algorithm's memory is restored, and the next round uses new batches;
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
from learner.errors import LearnerError, on_error
from learner.exchange.copies import Copies
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed
from learner.job.secure_sums import MAX_MEMBERS
from learner.job.settings import Job
from learner.protocol import messages, sums
from learner.protocol.channel import Received
from learner.protocol.shared_memory import Pool
from learner.script.trainer import ScriptTrainer
from learner.sums import masked_sum
from learner.sums.masked_sum import Bytes, SumFailed, Update
from learner.sums.repeats import MaskedUpdates, least_distance, why_repeated
from learner.sums.values import JointValues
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
# Name prefixes of the tensors that such a checkpoint omits.
OF_OWN_STEPS = ("optimizer.", "clock.", "correction.")


@runtime_checkable
class HasOwnMomentum(Protocol):
    """An algorithm whose memory accumulates this peer's own updates. That momentum would be the
    larger part of each new update, so a single round without this peer would reveal it.
    """

    def share_momentum(self, before: Tensor, memory: Memory) -> None:
        """Replace this peer's momentum by the mean of all peers' momenta. This is called after a
        round that gave all peers the same model. `before` and `memory` are the models and the
        memory from the start of that round.
        """


@dataclass(slots=True)
class _Round:
    """A round in progress. Its fields are filled in their order."""

    start: Tensor  # the joint model and the personal layers, float32 [1, d] on the CPU
    memory: Memory  # the algorithm's memory at the start
    number: int = 0
    message: Tensor | None = None  # the trained values, float32 [1, m]
    joint: Tensor | None = None  # the joint model in the same form as `message`
    steps: int = 0
    update: Update | None = None
    group: tuple[sums.Term, ...] = ()
    share: Bytes | None = None  # this peer's share for its own slice
    slice: Bytes | None = None  # this peer's slice of the sum
    slices: Sequence[Bytes] = ()  # all members' slices


class SumExchange:
    """One peer's part in the masked sums. See `learner.exchange.interface.Exchange`."""

    copies: Copies | None = None

    def __init__(
        self, job: Job, algorithm: Algorithm, *, folder: Path, pool: Pool | None = None
    ) -> None:
        """`folder` has the run's checkpoints; `pool` the memory for shares and slices."""
        self._job = job
        self._algorithm = algorithm
        self._trainer = algorithm.trainer
        self._pool = pool or Pool()
        self._values = JointValues(algorithm)
        self._words = self._values.words
        self._masked = MaskedUpdates(folder)
        self._round: _Round | None = None
        self._start: Tensor | None = None  # reused in each round, because new pages are slow
        self._digest = ""  # of the joint model, once it is computed

    @property
    def message_bytes(self) -> int:
        """The size of all shares together, without the zeros that end them."""
        return self._words.size_bytes

    # A round.

    def forget(self) -> None:
        """Discard the round in progress, if there is one."""
        round = self._round
        self._round = None
        if round is None:
            return
        if not torch.equal(self._trainer.x.cpu(), round.start):  # a script may have no weights yet
            self._trainer.put(round.start)
        self._algorithm.memory = round.memory
        self._trainer.discard_steps()

    def begin_round(self) -> Callable[[], None]:
        """Keep the joint model. A failure of the local work discards the round."""
        x = self._trainer.x
        if self._start is None:
            self._start = torch.empty(x.shape, dtype=x.dtype, device="cpu")
        self._round = _Round(self._start.copy_(x), dict(self._algorithm.memory))
        return self.forget

    def snapshot(self, round: int) -> Tensor:
        """Do the algorithm's local work."""
        return dense(round_of(self._algorithm).snapshot(round, copy=False), self._words.values)

    def hand_over(self, message: Vector, command: messages.RunLocal, steps: int) -> memoryview:
        """Make the update and its key. Nothing is sent."""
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
        """See `learner.protocol.sums`."""
        if isinstance(command, sums.DescribeJoint):
            return sums.JointDescribed(done_rounds, self._joint_digest()), NO_PAYLOAD
        round, update = self._trained(command.round)
        failed: type[sums.Masked | sums.SharesAdded | sums.SumOpened]
        try:
            match command:
                case sums.OfferSum():
                    return self._offer(round, update), NO_PAYLOAD
                case sums.Mask():
                    failed = sums.Masked
                    return sums.Masked(), self._mask(round, update, command)
                case sums.AddShares():
                    failed = sums.SharesAdded
                    return sums.SharesAdded(), self._add_shares(round, update, payload)
                case sums.OpenSum():
                    failed = sums.SumOpened
                    slices = self._with_own(round.slice, round, update, payload)
                    masked_sum.check_slices(slices, self._words)
                    round.slices = slices
                    return sums.SumOpened(), NO_PAYLOAD
                case _:
                    assert_never(command)
        except SumFailed as error:
            round.share = None
            round.slice = None
            round.slices = ()
            return failed(str(error)), NO_PAYLOAD

    def apply(self, command: messages.Mix, payload: Received) -> Completed:
        """Make the next joint model, or return to the last one if the round does not count."""
        if not command.counts:
            self.forget()
            return Completed()
        round, update = self._trained(command.round)
        if not round.slices or round.message is None or round.joint is None:
            raise LearnerError("job", f"round {command.round} cannot be mixed: it has no sum")
        with on_error(self.forget):
            # With gradients, the message is still needed, and `joint` is a copy.
            mixed = round.joint if self._words.coarse else round.message
            joint = round.joint[0].numpy()
            masked_sum.add_mean(joint, round.slices, round.group, self._words, mixed[0].numpy())
            update.keep_gradients(round.group, mixed[0].numpy())
            self._values.mend(mixed[0])
            round_of(self._algorithm).apply(mixed)
            if isinstance(self._algorithm, HasOwnMomentum):
                self._algorithm.share_momentum(round.start, round.memory)
        self._round = None
        self._digest = ""
        return Completed(distance=0.0)  # all members have the same bits

    def apply_late(self, command: messages.Meet, payload: Received) -> bool:
        """Raises LearnerError (job)."""
        raise LearnerError("job", NOT_HERE.format("an exchange in a pair"))

    def _trained(self, number: int) -> tuple[_Round, Update]:
        round = self._round
        if round is None or round.update is None or round.number != number:
            raise LearnerError("job", f"round {number} has no update: its local work is not done")
        return round, round.update

    def _offer(self, round: _Round, update: Update) -> sums.SumOffered:
        # In a message with gradients, the section of the buffers also has scalars, which do not
        # show a change of the model.
        changes = update.exponents[:1] if self._words.coarse else update.exponents
        counts = round.steps > 0 and max(changes) > sums.MIN_EXPONENT
        repeats = why_repeated(self._job, **self._round_length) if counts else ""
        is_held_back = isinstance(self._trainer, ScriptTrainer) and self._trainer.is_held_back
        return sums.SumOffered(
            update.key, update.exponents, self._joint_digest(), counts, repeats, is_held_back
        )

    def _mask(self, round: _Round, update: Update, command: sums.Mask) -> memoryview:
        group = command.group
        digest = self._joint_digest()
        context = masked_sum.context_of(command.run, command.round, digest)
        members = min(max(1, len(group)), MAX_MEMBERS)  # `mask` refuses other groups
        payload = self._pool.allocate(members * self._words.slice_bytes(members))
        shares = update.mask(group, context, np.frombuffer(payload, np.uint8).reshape(members, -1))
        if round.steps and (distance := least_distance(self._job, **self._round_length)):
            self._masked.add(digest, [term.member for term in group], update.sketch(), distance)
        round.group = group
        round.share = shares[update.place_in(group)]
        return payload

    def _add_shares(self, round: _Round, update: Update, payload: Received) -> memoryview:
        shares = self._with_own(round.share, round, update, payload)
        total = self._pool.allocate(self._words.slice_bytes(len(shares)))
        place = update.place_in(round.group)
        out = np.frombuffer(total, np.uint8)
        round.share = None
        round.slice = masked_sum.add_shares(shares, place, self._words, out)
        return total

    def _with_own(
        self, own: Bytes | None, round: _Round, update: Update, payload: Received
    ) -> list[Bytes]:
        """The others' shares or slices in `payload`, with this peer's at its place."""
        if own is None:
            raise LearnerError("job", f"the steps of round {round.number}'s sum are out of order")
        buffers = payload if isinstance(payload, tuple) else (payload,)
        parts: list[Bytes] = [np.frombuffer(part, np.uint8) for part in buffers]
        others = len(round.group) - 1
        if len(parts) == 1 and len(parts[0]) == others * len(own):  # small ones arrive joined
            parts = list(parts[0].reshape(others, -1))
        if len(parts) != others:
            raise SumFailed(f"the members have not sent {len(own):,} bytes each")
        parts.insert(update.place_in(round.group), own)
        return parts

    @property
    def _round_length(self) -> dict[str, int]:
        return {"records": self._trainer.samples[0], "drawn": self._trainer.drawn}

    def _joint_digest(self) -> str:
        if not self._digest:
            joint = self._trainer.x if self._round is None else self._round.start
            self._digest = self._values.digest(joint[0])
        return self._digest

    # The model outside the rounds.

    @contextmanager
    def serving(self, command: messages.Message) -> Iterator[None]:
        """Put the joint model into the trainer, unless the command belongs to the round."""
        if isinstance(command, REFUSED):
            raise LearnerError("job", NOT_HERE.format(type(command).__name__))
        round = self._round
        trainer = self._trainer
        algorithm = self._algorithm
        if isinstance(command, messages.TellScript) and command.word == "finish":
            # The script keeps the model that it gets now.
            if round is not None and round.update is not None:
                self.forget()
            round = self._round
        if round is None or _sees_own_model(command):
            yield
            return
        # While a training script works, it holds its weights in its own process, and must not be
        # given other weights.
        has_own_model = round.update is not None or not trainer.fails_unchanged
        own = trainer.x.to("cpu", copy=True) if has_own_model else None
        memory = algorithm.memory
        algorithm.memory = round.memory
        if own is not None:
            trainer.put(round.start)
        try:
            yield
        finally:
            if self._round is round:  # else the command has replaced the model
                algorithm.memory = memory
                if own is not None:
                    trainer.put(own)

    def on_model_replaced(self) -> None:
        """Drop the round and the digest, because the trainer has a new joint model."""
        if self._round is not None:
            self._trainer.discard_steps()
        self._round = None
        self._digest = ""

    def state(self) -> State:
        """Within `serving`: the joint model, the personal layers, and the algorithm's memory."""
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
        """Allow only a joint model, and only if its personal layers are personal
        in this job too."""
        personal = {(part.start, part.stop) for part in self._trainer.layout.personal}
        return PERSONAL in state and personal >= set(map(tuple, state[PERSONAL].tolist()))


def _sees_own_model(command: messages.Message) -> bool:
    """Return True for the round's commands, the evaluation before the mixing, and two commands that
    read no weights."""
    if isinstance(command, messages.Evaluate):
        return command.is_brief
    return isinstance(command, (*OF_THE_ROUND, sums.DescribeJoint, messages.TellScript))
