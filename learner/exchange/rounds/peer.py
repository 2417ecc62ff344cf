"""One peer's part in each round of gossip: encode its message, and mix it with the others'.

There are four ways to do that: `PlainGossip`, `TopKCopies`, `NeighbourCopies` and `SlicedMember`.
The job chooses one of the first two. In a planned round, the form of this peer's message
(`learner.job.forms`) may select the third, and the commands of `learner.protocol.slices` the last.

A round calls `begin_round`, `snapshot` (the local steps), `hand_over` and `apply`. In a sync job,
`hand_over` returns the message. With a plan, the peers first agree on its form, and `encode`
returns it. In an async job, `apply` mixes the messages that have arrived, and returns the next one.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

import torch
from torch import Tensor

from gossipd.system.scratch import IN_MEMORY, Scratch
from learner.aggregation.pieces import Vector, dense, first_row
from learner.algorithms import round_of
from learner.algorithms.base import Algorithm, is_built_in, takes_steps
from learner.algorithms.scaffold import Scaffold, use_damping
from learner.attacks.live_attacker import Attacker
from learner.errors import LearnerError, on_error
from learner.exchange.codecs import is_finite
from learner.exchange.copies.neighbour_copies import NeighbourCopies
from learner.exchange.copies.top_k_copies import TopKCopies
from learner.exchange.gossip.plain import PlainGossip
from learner.exchange.interface import (
    NO_PAYLOAD,
    Answer,
    Arrival,
    Average,
    Completed,
    WeightedMessage,
)
from learner.exchange.joint_model import JointModel
from learner.exchange.mixing import Sent, offered
from learner.exchange.sliced.member import SlicedMember
from learner.exchange.wire_format import split
from learner.job.forms import CopyForm, Form, MinusOwnEarlier, Whole
from learner.model.fragments import take_to_cpu
from learner.protocol.channel import Received
from learner.protocol.messages import Encode, Meet, Message, Mix, OfferMerge, RunLocal
from learner.protocol.shared_memory import Pool
from learner.protocol.slices import EntryLayout
from learner.protocol.sums import SumCommand
from learner.script.trainer import ScriptTrainer
from learner.training.local_training import State

logger = logging.getLogger("learner")

TRAINING = "exchange.training"  # a checkpoint's tensor; those before 0.9.0 lack it


class GossipExchange:
    """The `Exchange` (`learner.exchange.interface`) of all jobs without secure aggregation."""

    def __init__(
        self,
        algorithm: Algorithm,
        *,
        part: int,
        pool: Pool | None = None,
        attacker: Attacker | None = None,
        scratch: Scratch = IN_MEMORY,
    ) -> None:
        """`part` is the index of this peer's part of the data. `pool` has the memory for the
        messages that are sent, and `scratch` for passing copies of the joint state.
        """
        self._algorithm = algorithm
        self._pool = pool or Pool()
        self._is_async = algorithm.settings.training.mode == "async"
        self._size = algorithm.message_values
        self._round = round_of(algorithm)  # takes the steps, and applies the mean to the model
        # The four ways: `gossip` is the job's, and also encodes a plan's whole messages.
        self.gossip: PlainGossip | TopKCopies = (
            TopKCopies(algorithm)
            if algorithm.settings.gossip.sends_changes
            else PlainGossip(algorithm, part=part, pool=self._pool, attacker=attacker)
        )
        self.joint = JointModel(algorithm, scratch)
        self.neighbours = NeighbourCopies(self.joint)
        self.sliced = SlicedMember(self.joint)
        self.message_bytes = self.gossip.message_bytes
        self.training = 0  # in the model, as the daemon has counted it (`learner.slices.training`)
        self._command = RunLocal(0)  # of the current round
        self._unencoded: Vector | None = None  # a planned round's message, until `encode`
        self._sent: Sent | None = None  # until the round is mixed
        self._is_unmixed = False  # whether the model may have steps that no partner has mixed yet
        self._kept_weights: Tensor | None = None  # see `keep_weights`
        self._is_last = False  # whether this round's message is the last of a run with a plan

    @property
    def weights_before_turn(self) -> Tensor | None:
        """The weights after the last exchange, float32 [1, k], while a turn is not mixed yet. A
        joining peer must get these, or the mean would count this turn's steps twice. None at other
        times, and if they are not kept."""
        if self._kept_weights is not None:
            return self._kept_weights
        has_start = self._is_unmixed and is_built_in(self._algorithm)
        return self.joint.view.shared.start if has_start else None

    def keep_weights(self) -> None:
        """Before a turn, copy `weights_before_turn`, unless `scaffold` or a joint model has them.
        An async job and one with fragments never have a model in which all steps are mixed."""
        algorithm = self._algorithm
        if self._is_async or algorithm.fragments.count > 1 or not takes_steps(algorithm):
            return
        has_start = isinstance(algorithm, Scaffold) or self.joint.view.shared.start is not None
        if not (has_start and is_built_in(algorithm)) and self.joint.view.weight_ranges:
            self._kept_weights = take_to_cpu(algorithm.x, self.joint.view.weight_ranges)

    def forget(self) -> None:
        """Drop the round's message, because the round is complete or begins anew."""
        self._unencoded = None
        self._sent = None
        self._is_unmixed = False
        self._kept_weights = None
        self.sliced.on_turn(None)

    def on_model_replaced(self) -> None:
        """Drop earlier messages, which do not belong to the new model."""
        self.forget()
        self.gossip.on_model_replaced()
        self.joint.on_model_replaced()
        self.sliced.forget()

    def serving(self, command: Message) -> AbstractContextManager[None]:
        """Return a context that does nothing: with gossip, every command sees this peer's model."""
        # Free the copies before the merge. A run's last message does that too, but a script may end
        # its run before that message.
        if isinstance(command, OfferMerge):
            self.end_streaming()
            self.neighbours.clear()
            self._is_unmixed = False  # the merge mixes the last steps too
            self._kept_weights = None
        return nullcontext()

    def state(self) -> State:
        """Return the whole training state, so that a resumed run has the same bits."""
        state = self._algorithm.state(copy=False)
        if self.sliced.is_streaming:  # the joint weights are the model, and stand in for these
            del state["memory.start"]
        if self.training:
            state[TRAINING] = torch.tensor(self.training)
        return state

    def restore(self, state: State) -> None:
        """The inverse of `state`."""
        self._algorithm.restore(state)
        self.training = int(state.get(TRAINING, 0))

    def may_start_from(self, state: State) -> bool:
        """Gossip may continue from any model."""
        return True

    def begin_round(self, command: RunLocal) -> Callable[[], None]:
        """Return a function that undoes the round's local steps, to be called if they fail."""
        self._command = command
        if command.leg is None:
            self.sliced.stop()
        return self._algorithm.savepoint(mixes=False)

    def snapshot(self, round: int) -> Vector:
        """Take the round's steps, and return the message, float32 [1, m]. It may be the model
        itself, so call `hand_over` before the model changes.
        """
        turn = self._command.turn
        if (leg := self._command.leg) is not None:
            self.sliced.take_leg(round, leg)
            return self._algorithm.x
        self.joint.before_steps(is_planned=turn.is_planned)
        return self._round.snapshot(round, copy=self.gossip.needs_copy_of_model, span=turn.span)

    def hand_over(self, message: Vector, command: RunLocal, steps: int) -> memoryview:
        """Keep the message for `apply`, and return its bytes. With a plan or in an async job, they
        are empty."""
        self._command = command
        if command.leg is not None:
            return NO_PAYLOAD
        trainer = self._algorithm.trainer
        has_change = steps > 0 or (isinstance(trainer, ScriptTrainer) and trainer.has_fragment)
        self._is_unmixed = has_change or command.turn.is_planned
        if command.turn.is_planned:
            self._unencoded = message
            self.sliced.on_turn(first_row(message) if has_change else None)
            return NO_PAYLOAD
        self._sent = (
            Sent(first_row(message)) if self._is_async else self.gossip.encode(message, command)
        )
        return self._sent.payload

    def encode(self, command: Encode) -> tuple[Form, memoryview]:
        """Encode a planned round's message, and return its form and its bytes. If this peer lacks
        the copy that the command names, the message is whole.
        """
        if (message := self._unencoded) is None:
            raise LearnerError("job", f"round {command.round} has no message to encode")
        self._unencoded = None
        self._is_last = command.is_last
        if (changes := self.neighbours.encode(first_row(message), command)) is not None:
            self._sent = Sent(first_row(message), payload=memoryview(changes))
            return command.form, self._sent.payload
        self._sent = self.gossip.encode(message, self._command)
        return Whole(), self._sent.payload

    def answer(self, command: SumCommand, payload: Received, done_rounds: int) -> Answer:
        """Raise LearnerError (job): gossip has no commands of its own."""
        raise LearnerError("job", f"{type(command).__name__} needs privacy.secure_aggregation")

    def apply(self, command: Mix, payload: Received) -> Completed:
        """Mix the messages in `payload` with this peer's message, and pass the result to the
        algorithm."""
        if command.entry is not None:
            return self._apply_entry(command, command.entry, payload)
        use_damping(self._algorithm, torch.tensor([[command.damping]]))
        if self._command.leg is not None:  # it has left a history, and the script keeps its steps
            self.end_streaming()
            self.forget()
            return Completed()
        if self._unencoded is not None:  # this peer has left its history, and mixes with no other
            self.encode(Encode(command.round))
        sent = self._sent
        if sent is None or command.round != self._command.round:
            raise LearnerError(
                "job", f"round {command.round} cannot be mixed: its local work has not been done"
            )
        others = self._arrivals(command, payload)
        form = command.own.form
        average: Average[object]
        reply = NO_PAYLOAD
        if isinstance(form, CopyForm):
            average = of_copies = self.neighbours.mean(
                Arrival(command.own.sender, command.own.weight, form, sent.payload), others
            )
            self.joint.take_in(of_copies.mean, command.round)
            self._algorithm.trainer.check()
        else:
            average = of_gossip = self.gossip.mean(command, sent, others)
            reply = self._apply_gossip(sent, of_gossip.mean)
        # Plain gossip updates neither the joint state nor the copies, so free them. After the last
        # round, neither is needed.
        if self._is_last or not isinstance(form, CopyForm):
            self.joint.drop()
            self.neighbours.clear()
        self.sliced.forget()
        self.joint.keep_in_memory()
        self.forget()
        self.training = command.training
        return _completed(command, average, reply)

    def _apply_entry(self, command: Mix, layout: EntryLayout, payload: Received) -> Completed:
        completed = self.sliced.apply(command, layout, payload)
        self.neighbours.clear()
        self._pool.drop_unused()  # the whole messages of earlier rounds
        self.forget()
        self.training = command.training
        if command.round >= self._algorithm.settings.training.rounds:  # frees their memory
            if self.sliced.is_streaming:
                self._algorithm.trainer.reset_optimizer()  # so the script loads the joint model
            self.joint.drop()
            self.sliced.forget()
        return completed

    def end_streaming(self) -> None:
        """Drop a streamed joint state, whose weights are about to change without an entry."""
        if self.sliced.is_streaming or self._command.leg is not None:
            self.joint.drop()
            self.sliced.forget()

    def _apply_gossip(self, sent: Sent, mixed: Vector) -> memoryview:
        """Give the algorithm the mixed message, and return an async peer's next message. After an
        error, the model is again as it was sent."""
        reply = NO_PAYLOAD
        with on_error(self._round.savepoint(sent.lasting)):
            if self._is_async:
                mixed = dense(mixed, self._size)[None]
                own = dense(sent.message, self._size)[None]
                message = offered(own, mixed, self._algorithm.part(1).not_additive)
                reply = self.gossip.encode(message, self._command).payload
            self._round.apply(mixed)
            self._algorithm.trainer.check()
        return reply

    def apply_late(self, command: Meet, payload: Received) -> bool:
        """Apply an exchange with one neighbour that has taken several rounds. Return False, and
        change nothing, if one of the two messages has NaN or infinity.

        `payload` has both messages as they were sent. The model moves by `command.share` times
        their difference, which keeps the steps that this peer has taken since.
        """
        own_message, neighbour_message = self.gossip.meet(command, payload)
        if not (is_finite(own_message, self._size) and is_finite(neighbour_message, self._size)):
            return False
        with on_error(self._algorithm.savepoint(mixes=True)):
            self._round.apply_late(command.share, own_message, neighbour_message)
            self._algorithm.trainer.check()
        return True

    def _arrivals(self, command: Mix, payload: Received) -> list[Arrival]:
        """Split the payload, which begins with the others' messages. For each of the form
        `MinusOwnEarlier`, the earlier message of this peer that is subtracted from it follows.
        Raises LearnerError (layout) for a wrong length.
        """
        others = command.others
        with_earlier = [other.sender for other in others if other.form == MinusOwnEarlier()]
        sizes = [
            self.message_bytes if other.size_bytes is None else other.size_bytes for other in others
        ]
        parts = split(payload, sizes + [self.message_bytes] * len(with_earlier))
        earlier = dict(zip(with_earlier, parts[len(others) :], strict=True))
        return [
            Arrival(
                other.sender, other.weight, other.form, part, earlier.get(other.sender, NO_PAYLOAD)
            )
            for other, part in zip(others, parts, strict=False)
        ]


def _completed(command: Mix, average: Average[object], reply: memoryview) -> Completed:
    """Report a mean that has been applied."""
    if average.rejected:
        logger.warning(
            "round %d: %d of %d vectors hold NaN or infinity, or are damaged, and are left out",
            command.round,
            len(average.rejected),
            len(command.others),
        )
    weights = average.weights or {other.sender: other.weight for other in command.others}
    # `command.judged` names the neighbour whose effect on the model `influence` will measure.
    is_judged = command.judged in weights and command.judged not in average.rejected
    model = average.model_of(command.judged) if is_judged else None
    judged = None if model is None else WeightedMessage(model, weights[command.judged])
    return Completed(average.distance, average.weights, average.rejected, judged, reply)
