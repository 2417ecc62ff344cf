"""The interface by which a learner exchanges models with other peers.

There are two implementations. `rounds.peer.GossipExchange` mixes the partners' messages.
`learner.exchange.sums.exchange.SumExchange` uses secure aggregation, and gets only their sum.

The daemon's command `RunLocal` calls `forget`, `begin_round`, `snapshot` and `hand_over`, and `Mix`
calls `apply`. The exchange also decides which model the other commands see (`serving`), and which
training state is stored (`state`). So no command has to know which data may leave this peer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from learner.aggregation.pieces import Vector
from learner.job.forms import Form
from learner.protocol.channel import Buffer, Received
from learner.protocol.messages import Meet, Message, Mix, Reply, RunLocal
from learner.protocol.sums import SumCommand
from learner.training.local_training import State

Answer = tuple[Reply, memoryview]  # a reply to the daemon, and its binary payload
NO_PAYLOAD = memoryview(b"")
Mean = TypeVar("Mean", covariant=True)


@dataclass(frozen=True, slots=True)
class Arrival:
    """One message of a round, with the mixing weight and the form that `Mix` gives it."""

    sender: str
    weight: float
    form: Form
    payload: Buffer
    # With the form `MinusOwnEarlier`: this peer's earlier message, which is subtracted.
    own_earlier: Buffer = NO_PAYLOAD


@dataclass(frozen=True, slots=True)
class Average(Generic[Mean]):
    """The mean of a round's messages, before the algorithm has applied it."""

    mean: Mean
    # The final weight of each sender; None for a robust rule that works coordinate by coordinate.
    weights: Mapping[str, float] | None
    rejected: tuple[str, ...]  # the senders of invalid messages
    distance: float | None  # how far the models are apart, relative to their norm
    # Returns a sender's model, also after the mean was applied; None if the mean lacks it.
    model_of: Callable[[str], Vector | None]


@dataclass(frozen=True, slots=True)
class WeightedMessage:
    """A partner's message, with its mixing weight."""

    message: Vector  # float32 [m]
    weight: float


@dataclass(frozen=True, slots=True)
class Completed:
    """The result of a round's mixing. The first three fields are those of `Average`."""

    distance: float | None = None
    weights: Mapping[str, float] | None = None
    rejected: tuple[str, ...] = ()
    # The message of the partner whose effect on the held-out loss the daemon wants to have tested.
    judged: WeightedMessage | None = None
    payload: memoryview = NO_PAYLOAD  # in an async job, this peer's next message
    is_incomplete: bool = False  # whether an entry has this peer's tracker, and lacks a partner's


class Exchange(Protocol):
    """The exchanges of one peer. Its methods raise LearnerError."""

    @property
    def message_bytes(self) -> int:
        """The size of a message as it is sent."""

    # A round.

    def forget(self) -> None:
        """Drop the round's message, because the round is complete or begins anew."""

    def begin_round(self, command: RunLocal) -> Callable[[], None]:
        """Prepare for the local steps. Return a function to call if they fail."""

    def snapshot(self, round: int) -> Vector:
        """Take the local steps. Return the message, float32 [1, m]; it may be the model itself."""

    def hand_over(self, message: Vector, command: RunLocal, steps: int) -> memoryview:
        """Keep the message, made by `steps` steps, and return the bytes for the daemon to send."""

    def answer(self, command: SumCommand, payload: Received, done_rounds: int) -> Answer:
        """Carry out a step of a secure sum, between `hand_over` and `apply`. Gossip refuses it."""

    def apply(self, command: Mix, payload: Received) -> Completed:
        """Give the algorithm the round's result."""

    def apply_late(self, command: Meet, payload: Received) -> bool:
        """Apply an exchange with one partner whose transfer took several rounds, as on a slow line.
        Return False if a message is not finite. Secure aggregation refuses it.
        """

    # The model outside the rounds.

    def serving(self, command: Message) -> AbstractContextManager[None]:
        """Return a context in which the trainer has the model that this command may see. With
        secure aggregation, that is the joint model, which does not reveal this peer's update.
        """

    def on_model_replaced(self) -> None:
        """Drop earlier messages, which do not belong to the new model."""

    def state(self) -> State:
        """The tensors of a checkpoint, without a copy."""

    def restore(self, state: State) -> None:
        """The inverse of `state`."""

    def may_start_from(self, state: State) -> bool:
        """Whether this run may continue from the model in an earlier run's checkpoint."""
