"""What a peer sends in a round, and how it mixes the messages that arrive.

Where the message is the model, the mixture is written over the model, and the message is what a
failed command puts back. So such a round copies the model once, to shared memory.

An attacker (for tests) sends forged messages, but mixes like an honest peer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial

import torch
from torch import Tensor

from learner.aggregation.mean import Vector, check_weights, consensus_distance, finite_rows, stacked
from learner.algorithms.base import Algorithm, is_built_in
from learner.attacks.live_attacker import Attacker
from learner.errors import LearnerError, on_error
from learner.exchange.copies import Copies
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed, Share
from learner.exchange.mixing import Late, Law, Mixture, offered, with_differences
from learner.exchange.wire_format import format_of
from learner.job.settings import Job
from learner.protocol.channel import Received
from learner.protocol.messages import Meet, Message, Mix, RunLocal
from learner.protocol.shared_memory import Pool
from learner.protocol.sums import SumCommand
from learner.training.local_training import State

logger = logging.getLogger("learner")


@dataclass(frozen=True, slots=True)
class Sent:
    """A round's message, float32 [1, m], and the same as its receivers see it: None if they see the
    values themselves."""

    round: int
    message: Tensor
    shortened: Vector | None = None
    lie_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Outcome:
    """A round's mixture. `distance`: see `messages.Mixed`. `judged`: the share of the sender that
    the command names."""

    mixture: Mixture
    distance: float | None
    judged: Share | None


class GossipExchange:
    """The messages of one peer. See `learner.exchange.interface.Exchange`."""

    def __init__(
        self,
        job: Job,
        algorithm: Algorithm,
        *,
        part: int,
        pool: Pool | None = None,
        attacker: Attacker | None = None,
    ) -> None:
        """`pool` has the memory for the messages that are sent."""
        self._pool, self.attacker = pool or Pool(), attacker
        self._job, self._algorithm, self._part = job, algorithm, part
        self.is_async = job.training.mode == "async"
        exchanged = algorithm.part(1)  # parts have the same size in all rounds
        values, exact, self._momentary = exchanged.values, exchanged.exact, exchanged.momentary
        wire = job.gossip.wire
        self.copies: Copies | None = None
        if job.gossip.sends_changes:
            start = algorithm.as_message()[0] if wire == "sparse" else None
            fraction = job.gossip.sent_fraction
            self.copies = Copies(values, exact=exact, fraction=fraction, wire=wire, start=start)
            wire = "fp32"
        self._wire = format_of(wire, exchanged, seed=job.seed)
        self._law = Law(algorithm)
        self._sent: Sent | None = None
        is_direct = is_built_in(algorithm) and self.copies is None and not self.is_async
        self._keeps_only_payload = is_direct and self._wire.is_exact
        is_model = algorithm.only_averages and exchanged.is_whole and not algorithm.scalars
        self._mixes_in_place = is_direct and is_model and algorithm.x.device.type == "cpu"

    @property
    def message_bytes(self) -> int:
        """The size of a message as it is sent."""
        return self._wire.size_bytes if self.copies is None else self.copies.changes_bytes

    def forget(self) -> None:
        """The round is complete, or begins anew."""
        self._sent = None

    def on_model_replaced(self) -> None:
        """Earlier messages do not belong to the new model."""
        self._sent = None
        if self.copies is not None:
            self.copies.on_model_replaced()

    def serving(self, command: Message) -> AbstractContextManager[None]:
        """Every command sees this peer's own model, as its neighbours do."""
        return nullcontext()

    def state(self) -> State:
        """All of the training, so that a resumed run has the same bits."""
        return self._algorithm.state(copy=False)

    def restore(self, state: State) -> None:
        """The inverse of `state`."""
        self._algorithm.restore(state)

    def may_start_from(self, state: State) -> bool:
        """From any model."""
        return True

    def begin_round(self) -> Callable[[], None]:
        """Returns a function that undoes the local work."""
        return self._algorithm.savepoint(mixes=False)

    def message(self, round: int) -> Tensor:
        """Do the algorithm's local work. Its message, float32 [1, m], may be the model itself, so
        `keep` or `send` has to follow before that changes."""
        if self._keeps_only_payload:
            return self._algorithm.message(round, copy=False)
        return self._algorithm.message(round)  # a class from outside may not know `copy`

    def hand_over(self, message: Tensor, command: RunLocal, steps: int) -> memoryview:
        """`send` the message, or `keep` it in an async job."""
        if not self.is_async:
            return self.send(message, command.round, command.lie_to)
        self.keep(message, command.round, command.lie_to)
        return NO_PAYLOAD

    def answer(self, command: SumCommand, payload: Received, done_rounds: int) -> Answer:
        """Raises LearnerError (job): it has no commands of its own."""
        raise LearnerError("job", f"{type(command).__name__} needs privacy.secure_aggregation")

    def complete(self, command: Mix, payload: Received) -> Completed:
        """`mix`, and give the algorithm the mixture. After an error, nothing has changed."""
        with on_error(self.savepoint()):
            outcome = self.mix(command, payload)
            mixture = outcome.mixture
            sent = self.send_mixed(mixture) if self.is_async else NO_PAYLOAD
            self._algorithm.receive(mixture.vector)
            self._algorithm.trainer.check()
        self.forget()
        return Completed(outcome.distance, mixture.weights, mixture.rejected, outcome.judged, sent)

    def keep(self, message: Tensor, round: int, lie_to: tuple[str, ...]) -> None:
        """In async jobs, a round's message, float32 [1, m], is sent after the mixing."""
        self._sent = Sent(round, message, lie_to=lie_to)

    def send_mixed(self, mixture: Mixture) -> memoryview:
        """As `send`, with the models that result from the mixing."""
        assert self._sent is not None
        message = offered(self._sent.message, mixture.vector, self._momentary)
        return self.send(message, self._sent.round, self._sent.lie_to)

    def send(self, message: Tensor, round: int, lie_to: tuple[str, ...]) -> memoryview:
        """The payload of a round's message, float32 [1, m], and of the forged ones for `lie_to`."""
        if self.copies is not None:
            payload, copy = self.copies.send(message, round)
            self._sent = Sent(round, message, copy[0])
            return payload
        rows = message
        if self.attacker is not None:
            rows = torch.cat([message, self.attacker.forge(message, lie_to, round)])
        payload = self._pool.copy(self._wire.encode(rows, part=self._part, round=round))
        seen = self._wire.messages(payload, len(rows))[0]
        if isinstance(seen, Tensor):  # exact: keep only the copy that the neighbours read
            self._sent = Sent(round, seen[None])
        else:
            self._sent = Sent(round, message, seen)
        return payload

    def pair(self, command: Meet, payload: Received) -> tuple[Tensor, Tensor] | None:
        """Both messages of an exchange over several rounds, float32 [1, m] each; None if one is not
        finite."""
        if self.copies is None:
            messages = self._wire.decode(payload, 2)
        else:
            messages = self.copies.meet(command, payload)
        return (messages[:1], messages[1:]) if all(finite_rows(messages)) else None

    def savepoint(self) -> Callable[[], None]:
        """A function that undoes `mix` and the algorithm's `receive`. If the message is the model,
        this needs no other copy of it."""
        algorithm, sent = self._algorithm, self._sent
        if sent is None or not self._mixes_in_place:
            return algorithm.savepoint(mixes=True)
        memory = dict(algorithm.memory)

        def undo() -> None:
            algorithm.memory = memory
            algorithm.trainer.put(sent.message)

        return undo

    def mix(self, command: Mix, payload: Received) -> Outcome:
        """Mix the messages in `payload` with the one that was sent. The mixture may be written
        over the model (see `savepoint`). Raises LearnerError."""
        sent = self._sent
        if sent is None or command.round != sent.round:
            raise LearnerError(
                "job", f"round {command.round} cannot be mixed: its local work has not been done"
            )
        averaged = len(command.weights) - self._compared(command)
        row_weights = command.weights[:averaged]
        check_weights(command.own_weight, row_weights, push=self._algorithm.traits.pushes)
        own, seen, whole = sent.message[0], sent.shortened, slice(0, sent.message.shape[1])
        received, earlier, steps = self._decode(command, payload, own)
        mix = partial(
            self._law.mix, own_weight=command.own_weight, weights=row_weights, round=sent.round
        )
        if self.copies is None:
            out = self._algorithm.x[0] if self._mixes_in_place else None
            mixture = mix(own, received[:averaged], seen=seen, out=out)
            if earlier:
                triples = zip(command.weights[averaged:], received[averaged:], earlier, strict=True)
                mixture = with_differences(mixture, list(triples), self._momentary)
        else:
            assert isinstance(seen, Tensor)
            mixture = self.copies.mix(mix(seen, received), command.senders)
            mixture.vector.add_(own - seen)
        for step in (step[whole][None] for step in steps):
            if all(finite_rows(step)):
                mixture = replace(mixture, vector=mixture.vector + step)
        if mixture.rejected:
            logger.warning(
                "round %d: %d of %d vectors hold NaN or infinity and are left out",
                command.round, len(mixture.rejected), len(received),
            )  # fmt: skip

        if self.attacker is not None:
            senders = zip(command.senders, received, strict=True)
            self.attacker.observe({peer: message[whole] for peer, message in senders})
        weights, judged = mixture.weights or command.weights, None
        rows = [row for row in range(len(received)) if row not in mixture.rejected]
        if (
            command.judged in command.senders[:averaged]
            and (row := command.senders.index(command.judged)) in rows
        ):
            judged = Share(stacked([received[row]], len(own)), weights[row])
        if self._job.robust.active:  # a model that the rule has left out may be made up
            rows = [row for row in rows if weights[row] > 0]
        compared = [own if seen is None else seen, *(received[row] for row in rows)]
        return Outcome(mixture, self._distance(compared), judged)

    def _compared(self, command: Mix) -> int:
        """Count the last senders of a sync round whose messages are compared with earlier ones of
        this peer. These follow the senders' in the payload and in `sizes`."""
        return 0 if self.is_async else len(command.sizes[len(command.weights) :])

    def _decode(
        self, command: Mix, payload: Received, own: Tensor
    ) -> tuple[Sequence[Vector], Sequence[Vector], Sequence[Vector]]:
        """Return the neighbours' messages, the own ones with which the last of them are compared,
        and the steps that are added without a weight (see `Mix`)."""
        if self.copies is not None:
            return self.copies.receive(command, payload), (), ()
        count = len(command.weights)
        end = 2 * count if self.is_async else count + self._compared(command)
        vectors = self._wire.messages(payload, end + command.added)
        received = vectors[:count]
        if self.is_async:
            pairs = zip(received, vectors[count:end], strict=True)
            received = [Late(theirs, mine, own, self._momentary) for theirs, mine in pairs]
            return received, (), vectors[end:]
        return received, vectors[count:end], vectors[end:]

    def _distance(self, messages: Sequence[Vector]) -> float | None:
        """The consensus distance of the models in these messages."""
        algorithm, part = self._algorithm, self._algorithm.part(1)
        if algorithm.only_averages or not part.is_whole:  # they begin with their models
            return consensus_distance(messages, part.lead)
        models = [algorithm.models(one[slice(0, part.size)][None])[0] for one in messages]
        return consensus_distance(models, len(models[0]))
