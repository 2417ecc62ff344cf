"""The learner's exchange in a job that may have a plan (`learner.job.planning`).

A planned round keeps its message until the members have agreed on its form:

    RunLocal(is_planned), Encode, Mix

A round without a joint model is that of `GossipExchange`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

from learner.aggregation.pieces import Vector, first_row
from learner.errors import LearnerError
from learner.exchange.interface import NO_PAYLOAD, Completed
from learner.exchange.joint_model import JointModel
from learner.exchange.peer import GossipExchange
from learner.exchange.wire_format import split
from learner.protocol.channel import Received
from learner.protocol.rounds import Encode, Mix, RunLocal


class PlannedExchange(GossipExchange):
    """See `learner.exchange.interface.Exchange`."""

    _span = 1
    _message: Vector | None = None  # from the round's steps until `encode`
    _payload = NO_PAYLOAD  # from then until the mixing
    _are_changes = False  # in it
    _is_model_new = True  # it may be the same at all members, as the first weights are
    _may_be_joint = False  # else its digest would be computed in vain

    @cached_property
    def _joint(self) -> JointModel:
        return JointModel(self._algorithm)

    @property
    def base(self) -> str:
        """The digest of what changes refer to; '' if there is no joint model."""
        return self._joint.digest if self._may_be_joint else ""

    def prepare(self, command: RunLocal) -> None:
        """A round is about to take its steps."""
        self._span = command.span
        if command.is_planned and self._is_model_new:
            self._joint.keep_start()
            self._may_be_joint = True
        self._is_model_new = False

    def forget(self) -> None:
        super().forget()
        self._message = None
        self._payload = NO_PAYLOAD

    def on_model_replaced(self) -> None:
        super().on_model_replaced()
        self._is_model_new = True
        self._may_be_joint = False

    def snapshot(self, round: int) -> Vector:
        return self._round.snapshot(round, copy=False, span=self._span)

    def hand_over(self, message: Vector, command: RunLocal, steps: int) -> memoryview:
        if not command.is_planned:
            return super().hand_over(message, command, steps)
        self._message = message
        return NO_PAYLOAD

    def encode(self, command: Encode) -> tuple[str, memoryview]:
        """Return the digest of the base if the payload has changes, and the payload."""
        message = self._message
        if message is None:
            raise LearnerError("job", f"round {command.round} has no message to encode")
        self._message = None
        base = self.base if command.bits else ""
        self._are_changes = bool(base)
        if base:
            changes = self._joint.encode(first_row(message), command.bits, is_last=command.is_last)
            self._payload = memoryview(changes)
        else:
            self._payload = self.send(message, command.round, ())
        return base, self._payload

    def apply(self, command: Mix, payload: Received) -> Completed:
        own = command.own_place
        if own is None:
            completed = super().apply(command, payload)
            if self._may_be_joint:
                self._joint.drop_start()
            self._may_be_joint = False
            return completed
        if not self._payload:
            raise LearnerError("job", f"round {command.round} cannot be mixed: it has no message")
        payloads = split(payload, command.sizes)
        payloads.insert(own, self._payload)
        weights = [*command.weights[:own], command.own_weight, *command.weights[own:]]
        senders = [*command.senders[:own], None, *command.senders[own:]]
        completed = self._joint.apply(
            payloads,
            weights,
            round=command.round,
            own=own,
            are_changes=self._are_changes,
            judged=senders.index(command.judged) if command.judged in senders else None,
        )
        self._may_be_joint = True
        self.forget()
        self._algorithm.trainer.check()
        assert completed.weights is not None
        return replace(
            completed,
            weights=completed.weights[:own] + completed.weights[own + 1 :],
            rejected=tuple(index if index < own else index - 1 for index in completed.rejected),
        )
