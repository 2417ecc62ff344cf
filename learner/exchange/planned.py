"""Exchanges models in a job for which gossipd may choose a plan (`learner.job.planning`).

On a slow network, a *plan* compresses the messages and overlaps them with training. A compressed
message has only the changes from a *base*, weights that the receivers have too. There are two kinds
of base:
- if all peers exchange with each other, it follows from their common *joint model* (`joint_model`);
- otherwise it is the *copy* of this peer's weights that its neighbours keep (`neighbour_copies`).

In a planned round, the daemon sends the commands RunLocal(is_planned), Encode and Mix. The learner
keeps its message from RunLocal until Encode, while the peers agree on how to encode it. A round
that uses neither kind of base runs as in `GossipExchange`.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from functools import cached_property

from torch import Tensor

from learner.aggregation.pieces import Vector, first_row
from learner.algorithms.joint import START
from learner.errors import LearnerError
from learner.exchange.interface import NO_PAYLOAD, Completed
from learner.exchange.joint_model import JointModel
from learner.exchange.neighbour_copies import NeighbourCopies, Sent
from learner.exchange.peer import GossipExchange
from learner.exchange.wire_format import split
from learner.protocol.channel import Received
from learner.protocol.messages import Message, OfferMerge
from learner.protocol.rounds import OWN_COPY, Encode, Mix, RunLocal


class PlannedExchange(GossipExchange):
    """A `GossipExchange` that can also run planned rounds. `learner.exchange.interface.Exchange`
    describes the methods.
    """

    _span = 1  # the number of rounds whose steps are taken before the next exchange
    # A planned round's message goes through two stages. It is in `_message` from the steps until
    # `encode`, and then as bytes in `_payload` until it is mixed.
    _message: Vector | None = None
    _payload = NO_PAYLOAD
    _sent_base = ""  # the name of the base of the changes in the payload; '' if it is uncompressed
    _is_last = False  # whether the payload is the run's last message
    # True until a model's first round. Such a model, like the initial one, may be the same at all
    # members, and can then serve as their joint model.
    _is_model_new = True
    # Whether the members may have a joint model: this peer has offered a new model as one, or the
    # last round was a joint one. Their digests (`base`) show whether they really do.
    _may_be_joint = False

    @cached_property
    def _joint(self) -> JointModel:
        return JointModel(self._algorithm)

    @cached_property
    def _copies(self) -> NeighbourCopies:
        return NeighbourCopies(self._joint)

    @property
    def copy_names(self) -> dict[str, str]:
        """The name (a checksum) of each kept copy, by its sender."""
        return self._copies.names

    @property
    def base(self) -> str:
        """The digest of the joint model's base; '' if there is no joint model."""
        return self._joint.digest if self._may_be_joint else ""

    def prepare(self, command: RunLocal) -> None:
        """Prepare for the local steps of a round."""
        self._span = command.span
        if command.is_planned and self._is_model_new:
            self._joint.keep_start()
            self._may_be_joint = True
        self._is_model_new = False

    @property
    def weights_before_turn(self) -> Tensor | None:
        """The weights after the last exchange, float32 [1, k], while this peer's newer steps are
        not mixed yet. A joining peer must get these, or the group would count the newer steps
        twice."""
        is_unmixed = self._message is not None or bool(self._payload)
        # The entry START of the algorithm's memory has the weights at which the round began.
        return self._algorithm.memory.get(START) if is_unmixed else None

    def forget(self) -> None:
        super().forget()
        self._message = None
        self._payload = NO_PAYLOAD

    def on_model_replaced(self) -> None:
        super().on_model_replaced()
        self._is_model_new = True
        self._may_be_joint = False

    def serving(self, command: Message) -> AbstractContextManager[None]:
        """Free the copies when the final averaging (the *merge*) begins. The run's last message
        frees them too, but a script may end a run before that message.
        """
        if isinstance(command, OfferMerge):
            self._copies.clear()
        return super().serving(command)

    def snapshot(self, round: int) -> Vector:
        return self._round.snapshot(round, copy=False, span=self._span)

    def hand_over(self, message: Vector, command: RunLocal, steps: int) -> memoryview:
        if not command.is_planned:
            return super().hand_over(message, command, steps)
        self._message = message
        return NO_PAYLOAD

    def encode(self, command: Encode) -> tuple[str, memoryview]:
        """Encode the round's message. Return the name of its base ('' if it is not compressed), and
        the payload.

        `command.bits` is the number of bits for each weight, or 0 for no compression.
        `command.copy` names this peer's copy that is the base, or is '' for the joint model. If
        this peer does not have that base, it sends the message uncompressed.
        """
        message = self._message
        if message is None:
            raise LearnerError("job", f"round {command.round} has no message to encode")
        self._message = None
        self._is_last = command.is_last
        row = first_row(message)
        changes = None
        if command.bits and command.copy:
            changes = self._copies.encode(
                row, command.bits, base=command.copy, joint_base=self.base
            )
        elif command.bits and self.base:
            changes = self._joint.encode(row, command.bits, is_last=command.is_last)
        if changes is None:
            self._sent_base = ""
            self._payload = self.send(message, command.round, ())
        else:
            self._sent_base = command.copy or self.base
            self._payload = memoryview(changes)
        return self._sent_base, self._payload

    def apply(self, command: Mix, payload: Received) -> Completed:
        """Average the round's messages. The command says how:
        - with `own_place`, into the joint model. That is the index at which this peer's message is
          inserted among the senders' messages, so that all members add them in the same order;
        - with `bases`, by the neighbours' copies. It names the base of each sender's message;
        - with neither, as plain gossip.
        """
        if command.own_place is None and command.bases is None:
            return self._apply_plain(command, payload)
        if not self._payload:
            raise LearnerError("job", f"round {command.round} cannot be mixed: it has no message")
        payloads = split(payload, command.sizes)
        if len(payloads) != len(command.senders):
            raise LearnerError("job", f"round {command.round} needs one message for each sender")
        # `own` and `judged` are indices among all messages, including this peer's. With copies,
        # this peer's message comes first.
        own = command.own_place or 0
        judged = _judged_index(command, own)
        if command.bases is None:
            self._copies.clear()
            completed = self._joint.apply(
                [*payloads[:own], self._payload, *payloads[own:]],
                [*command.weights[:own], command.own_weight, *command.weights[own:]],
                round=command.round,
                own=own,
                are_changes=bool(self._sent_base),
                judged=judged,
            )
            self._may_be_joint = True
        else:
            sent = [
                Sent(OWN_COPY, self._payload, self._sent_base, command.own_weight),
                *map(Sent, command.senders, payloads, command.bases, command.weights),
            ]
            completed = self._copies.apply(
                sent, round=command.round, joint_base=self.base, judged=judged
            )
            if self._is_last:
                self._copies.clear()
            self._may_be_joint = False
        self.forget()
        self._algorithm.trainer.check()
        # The daemon expects indices among the received messages, so remove this peer's own entry.
        assert completed.weights is not None
        return replace(
            completed,
            weights=completed.weights[:own] + completed.weights[own + 1 :],
            rejected=tuple(index if index < own else index - 1 for index in completed.rejected),
        )

    def _apply_plain(self, command: Mix, payload: Received) -> Completed:
        """Mix as plain gossip. That outdates the joint model and the copies, so drop them."""
        completed = super().apply(command, payload)
        if self._may_be_joint or self.copy_names:
            self._joint.drop_start()
            self._copies.clear()
        self._may_be_joint = False
        return completed


def _judged_index(command: Mix, own: int) -> int | None:
    """Return the index of the message whose effect on the model will be measured (`influence`), or
    None. This peer's message is inserted at the index `own`, which shifts the later ones.
    """
    if command.judged not in command.senders:
        return None
    index = command.senders.index(command.judged)
    return index + 1 if index >= own else index
