"""Encodes a peer's message in each round of gossip, and averages (*mixes*) it with the neighbours'
messages.

A *message* is the vector of m values that the algorithm sends in a round, usually the model. The
learner's session calls this module; the daemon does the sending. With top-k compression, peers send
only changes and keep *copies* of each other's messages (`copies`). An *attacker*, which exists for
tests, sends forged messages but mixes like an honest peer.

An *idle* sender is a neighbour that is not training. Its message lacks the newest steps, so
averaging with it would undo a part of them. Instead, this peer adds the weighted difference between
that message and its own earlier message that lacks the same steps.

A round calls `begin_round`, `snapshot` (the local steps), `hand_over` and `apply`. In a *sync* job,
`hand_over` sends the message, and `apply` mixes it with the neighbours' messages of the same round.
In an *async* job, peers do not wait for each other: `apply` mixes the messages that have arrived,
and sends the result.

A round copies its message only once: it is encoded into the shared memory from which the daemon
sends it. The neighbours' messages are read where the daemon has received them, and are mixed piece
by piece as `apply` reads them. For that, a `Vector` is a tensor, or an object that computes a slice
of its values when it is indexed; `dense` turns it into a tensor.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial

from torch import Tensor

from learner.aggregation.mean import check_weights, consensus_distance
from learner.aggregation.pieces import Vector, dense, first_row
from learner.algorithms import round_of
from learner.algorithms.base import Algorithm
from learner.attacks.live_attacker import Attacker
from learner.errors import LearnerError, on_error
from learner.exchange.codecs import is_finite
from learner.exchange.copies import Copies
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed, Share
from learner.exchange.mixing import (
    Difference,
    Mixer,
    Mixture,
    as_if_current,
    offered,
    with_sender,
    with_step,
)
from learner.exchange.wire_format import WireFormat
from learner.job.settings import Job
from learner.protocol.channel import Received
from learner.protocol.messages import Meet, Message, Mix, RunLocal
from learner.protocol.shared_memory import Pool
from learner.protocol.sums import SumCommand
from learner.training.local_training import State

logger = logging.getLogger("learner")


@dataclass(frozen=True, slots=True)
class Sent:
    """This peer's message in the current round."""

    round: int
    message: Vector  # float32 [m]
    seen: Vector | None = None  # the message as its receivers decode it; None if that is exact
    lie_to: tuple[str, ...] = ()  # for an attacker: the neighbours that get forged messages

    @property
    def lasting(self) -> Vector:
        """The message in a form that stays the same when `apply` changes the model.

        A message that is not a tensor is computed lazily from the model, and so would change with
        it. In that case this is `seen`, which is read from the encoded bytes.
        """
        return self.message if self.seen is None or isinstance(self.message, Tensor) else self.seen


@dataclass(frozen=True, slots=True)
class Outcome:
    """A round's weighted average, before it is applied to the model."""

    mixture: Mixture
    distance: float | None  # how far the models are apart, relative to their norm
    judged: Share | None  # the contribution of the sender that `Mix.judged` names


class GossipExchange:
    """The messages of one peer. This is the `Exchange` (`learner.exchange.interface`) for plain
    gossip. `serving`, `may_start_from` and `answer` are hooks that only other exchanges need.
    """

    def __init__(
        self,
        job: Job,
        algorithm: Algorithm,
        *,
        part: int,
        pool: Pool | None = None,
        attacker: Attacker | None = None,
    ) -> None:
        """`part` is this peer's index in the partition of the data. `pool` has the memory for the
        messages that are sent.
        """
        self._pool = pool or Pool()
        self.attacker = attacker
        self._job = job
        self._algorithm = algorithm
        self._part = part
        self.is_async = job.training.mode == "async"
        # The layout of a message. It has the same size in all rounds, so round 1 stands for all.
        message_layout = algorithm.part(1)
        self._size = message_layout.values  # m
        # The ranges of a message in which the difference of two rounds has no meaning, such as
        # gradients and BatchNorm statistics.
        self._not_additive = message_layout.not_additive
        wire = job.gossip.wire  # the name of the encoding, such as "fp32" or "topk"
        self.copies: Copies | None = None
        if job.gossip.sends_changes:
            # With "sparse", the copies begin as the initial model.
            start = algorithm.as_message()[0] if wire == "sparse" else None
            fraction = job.gossip.sent_fraction
            self.copies = Copies(
                self._size, exact=message_layout.exact, fraction=fraction, wire=wire, start=start
            )
            wire = "fp32"  # `copies` does the compressing
        self._wire = WireFormat(wire, message_layout, seed=job.seed)
        self._round = round_of(algorithm)  # takes the steps, and applies the average to the model
        self._mixer = Mixer(algorithm, self._size)
        self._sent: Sent | None = None  # set from `hand_over` until the round is mixed
        # If the encoded bytes have the exact message, and are written right after the steps, they
        # serve as this peer's own message too. Then `snapshot` need not copy the model.
        self._keeps_only_payload = self._wire.is_exact and self.copies is None and not self.is_async

    @property
    def message_bytes(self) -> int:
        """The size of a message as it is sent."""
        return self._wire.size_bytes if self.copies is None else self.copies.changes_bytes

    def forget(self) -> None:
        """Drop the round's message, because the round is complete or begins anew."""
        self._sent = None

    def on_model_replaced(self) -> None:
        """Drop earlier messages, which do not belong to the new model."""
        self._sent = None
        if self.copies is not None:
            self.copies.on_model_replaced()

    def serving(self, command: Message) -> AbstractContextManager[None]:
        """Return the context in which the session runs a command. It changes nothing, because every
        command may see this peer's own model, as its neighbours do.
        """
        return nullcontext()

    def state(self) -> State:
        """Return the whole training state, so that a resumed run has the same bits."""
        return self._algorithm.state(copy=False)

    def restore(self, state: State) -> None:
        """The inverse of `state`."""
        self._algorithm.restore(state)

    def may_start_from(self, state: State) -> bool:
        """Return True: gossip may continue from any model."""
        return True

    def begin_round(self) -> Callable[[], None]:
        """Return a function that undoes the round's local steps, to be called if they fail."""
        return self._algorithm.savepoint(mixes=False)

    def snapshot(self, round: int) -> Vector:
        """Take the round's steps, and return the message, float32 [1, m]. It may be the model
        itself, so call `hand_over` before the model changes.
        """
        return self._round.snapshot(round, copy=not self._keeps_only_payload)

    def hand_over(self, message: Vector, command: RunLocal, steps: int) -> memoryview:
        """Encode the message with `send`. An async job only keeps it here, and sends after the
        mixing. `steps`, the number of local steps, is not needed for gossip.
        """
        if not self.is_async:
            return self.send(message, command.round, command.lie_to)
        self._sent = Sent(command.round, first_row(message), lie_to=command.lie_to)
        return NO_PAYLOAD

    def answer(self, command: SumCommand, payload: Received, done_rounds: int) -> Answer:
        """Raise LearnerError (job): gossip has no commands of its own."""
        raise LearnerError("job", f"{type(command).__name__} needs privacy.secure_aggregation")

    def send(self, message: Vector, round: int, lie_to: tuple[str, ...]) -> memoryview:
        """Encode a round's message, float32 [1, m], followed by the forged ones for `lie_to`."""
        own = first_row(message)
        if self.copies is not None:
            payload, copy = self.copies.send(dense(message, self._size), round)
            self._sent = Sent(round, own, copy[0])
            return payload
        rows = [own]
        if self.attacker is not None:
            rows.extend(self.attacker.forge(dense(message, self._size), lie_to, round))
        payload = self._pool.allocate(len(rows) * self._wire.size_bytes)
        self._wire.encode(rows, part=self._part, round=round, out=payload)
        # Read this peer's own message back from the payload, as its receivers will decode it.
        seen = self._wire.messages(payload, len(rows))[0]
        self._sent = Sent(round, seen) if self._wire.is_exact else Sent(round, own, seen)
        return payload

    def apply(self, command: Mix, payload: Received) -> Completed:
        """Mix the messages in `payload` with this peer's message, and pass the result to the
        algorithm. After an error, the model is again as it was sent.
        """
        sent = self._sent
        if sent is None or command.round != sent.round:
            raise LearnerError(
                "job", f"round {command.round} cannot be mixed: its local work has not been done"
            )
        outcome = self._mix(sent, command, payload)
        mixture = outcome.mixture
        mixed = mixture.vector
        reply = NO_PAYLOAD
        with on_error(self._round.savepoint(sent.lasting)):
            if self.is_async:
                # An async peer sends its next message now. That message is the mixed vector, but
                # with this peer's own values in the ranges that are not additive.
                mixed = dense(mixed, self._size)[None]
                message = offered(dense(sent.message, self._size)[None], mixed, self._not_additive)
                reply = self.send(message, sent.round, sent.lie_to)
            self._round.apply(mixed)
            self._algorithm.trainer.check()
        self.forget()
        return Completed(outcome.distance, mixture.weights, mixture.rejected, outcome.judged, reply)

    def apply_late(self, command: Meet, payload: Received) -> bool:
        """Apply an exchange with one neighbour that has taken several rounds. Return False, and
        change nothing, if one of the two messages has NaN or infinity.

        `payload` has both messages as they were sent. The model moves by `command.share` times
        their difference, which keeps the steps that this peer has taken since.
        """
        own_message: Vector
        neighbour_message: Vector
        if self.copies is None:
            own_message, neighbour_message = self._wire.messages(payload, 2)
        else:
            own_message, neighbour_message = self.copies.meet(command, payload)
        if not (is_finite(own_message, self._size) and is_finite(neighbour_message, self._size)):
            return False
        with on_error(self._algorithm.savepoint(mixes=True)):
            self._round.apply_late(command.share, own_message, neighbour_message)
            self._algorithm.trainer.check()
        return True

    def _mix(self, sent: Sent, command: Mix, payload: Received) -> Outcome:
        """Check the messages, and choose their weights. This does not change the model.

        The daemon's command `Mix` has a weight for each of its `senders`, and this peer's
        `own_weight`. A *row* is the index of a sender. A robust rule may change these weights, so
        the final ones are those of the `Mixture`.
        """
        # 1. Decode. The first `averaged_count` senders take part in the weighted average. The
        # remaining senders are idle.
        averaged_count = len(command.weights) - self._idle_sender_count(command)
        row_weights = command.weights[:averaged_count]
        check_weights(command.own_weight, row_weights, push=self._algorithm.traits.pushes)
        own = sent.message
        seen = sent.seen
        received, own_earlier_messages, added_vectors = self._decode(command, payload, own)
        # 2. Average.
        mix = partial(
            self._mixer.mix, own_weight=command.own_weight, weights=row_weights, round=sent.round
        )
        if self.copies is None:
            mixture = mix(own, received[:averaged_count], seen=seen)
            # An idle sender adds weight · (its message − an earlier message of this peer).
            idle = zip(
                command.weights[averaged_count:],
                received[averaged_count:],
                own_earlier_messages,
                strict=True,
            )
            for weight, idle_message, own_earlier in idle:
                difference = Difference(idle_message, own_earlier, self._not_additive)
                mixture = with_sender(mixture, difference, weight, self._size)
        else:
            assert seen is not None
            # With top-k, the copies are averaged, including the neighbours' copy of this peer
            # (`seen`).
            mixture = self.copies.mix(mix(seen, received), command.senders)
            # Add the changes that compression has not sent yet.
            mixture = with_step(mixture, Difference(own, seen, ()))
        for added_vector in added_vectors:
            if is_finite(added_vector, self._size):
                mixture = with_step(mixture, added_vector)
        if mixture.rejected:
            logger.warning(
                "round %d: %d of %d vectors hold NaN or infinity and are left out",
                command.round, len(mixture.rejected), len(received),
            )  # fmt: skip
        if self.attacker is not None:
            senders = zip(command.senders, received, strict=True)
            self.attacker.observe({peer: dense(message, self._size) for peer, message in senders})
        return self._outcome(sent, command, received, mixture, averaged_count)

    def _outcome(
        self,
        sent: Sent,
        command: Mix,
        received: Sequence[Vector],
        mixture: Mixture,
        averaged_count: int,
    ) -> Outcome:
        """Add to a round's average what the caller reports: the distance between the models, and
        the share of the judged sender.
        """
        # A robust rule that works coordinate by coordinate gives no weights.
        weights = mixture.weights or command.weights
        accepted_rows = [row for row in range(len(received)) if row not in mixture.rejected]
        # The daemon may have named one sender, whose effect on the model is measured later
        # (`influence`). That needs a message which is in the average and was not rejected.
        judged = None
        if command.judged in command.senders[:averaged_count]:
            judged_row = command.senders.index(command.judged)
            if judged_row in accepted_rows:
                judged = Share(received[judged_row], weights[judged_row])
        # A model to which the robust rule gave no weight may be forged. So it must not count in the
        # distance between the models.
        if self._job.robust.active:
            accepted_rows = [row for row in accepted_rows if weights[row] > 0]
        own = sent.message if sent.seen is None else sent.seen
        compared = [own, *(received[row] for row in accepted_rows)]
        return Outcome(mixture, self._distance(compared), judged)

    def _idle_sender_count(self, command: Mix) -> int:
        """Count the idle senders of a sync round.

        Idle senders come last. Each of their messages is compared with an earlier message of this
        peer. These earlier messages follow the senders' messages, both in the payload and in
        `sizes`.
        """
        return 0 if self.is_async else len(command.sizes[len(command.weights) :])

    def _decode(
        self, command: Mix, payload: Received, own: Vector
    ) -> tuple[Sequence[Vector], Sequence[Vector], Sequence[Vector]]:
        """Split the payload into three lists (see `Mix`):
        - the neighbours' messages;
        - this peer's earlier messages, with which the idle senders' messages are compared;
        - the vectors that are added to the model without a weight. They come from exchanges with
          peers of older releases.
        """
        if self.copies is not None:
            return self.copies.receive(command, payload), (), ()
        # The payload is | neighbours' messages | own earlier messages | added vectors |. The first
        # list ends at `count`, and the second at `end`. An async job has an own earlier message for
        # every sender, and a sync job for every idle sender.
        count = len(command.weights)
        end = 2 * count if self.is_async else count + self._idle_sender_count(command)
        vectors = self._wire.messages(payload, end + command.added)
        received = vectors[:count]
        if self.is_async:
            # Each message was exchanged for an earlier message of this peer. Add this peer's
            # progress since then to it, so that the average keeps this progress.
            pairs = zip(received, vectors[count:end], strict=True)
            received = [
                as_if_current(message, mine=own_earlier, own=own, not_additive=self._not_additive)
                for message, own_earlier in pairs
            ]
            return received, (), vectors[end:]
        return received, vectors[count:end], vectors[end:]

    def _distance(self, messages: Sequence[Vector]) -> float | None:
        """Return the consensus distance of the models in these messages: how far they are from
        their mean, relative to its norm.
        """
        algorithm = self._algorithm
        layout = algorithm.part(1)
        # These messages begin with the model, or with the part of it that is sent: `lead` values.
        if algorithm.only_averages or not layout.is_whole:
            return consensus_distance(messages, layout.lead)
        # From any other message, the algorithm must compute the model.
        models = [algorithm.models(message[slice(0, layout.size)][None])[0] for message in messages]
        return consensus_distance(models, len(models[0]))
