"""The forms of a round's messages, and the row by which a peer mixes them.

A form also says how a message enters the mean. With a plan, peers send changes of the joint model
(`JointForm`), or of public copies that their neighbours keep (`CopyForm`).
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

import msgspec


class _Form(msgspec.Struct, frozen=True, tag=True):
    """`tag` makes msgspec send the class's name, by which the learner decodes a form."""


class Whole(_Form, frozen=True):
    """The algorithm's whole message, in the number format that `gossip.wire` names."""


class TopKChanges(_Form, frozen=True):
    """With `gossip.wire` topk or sparse: the sender's public copy, or its last changes."""


class WholeForJoint(_Form, frozen=True):
    """A whole message to all members. The mean of these messages is a new joint model."""


class ChangesOfJoint(_Form, frozen=True):
    """Compressed changes of the joint model with this digest."""

    digest: str


class WholeForCopy(_Form, frozen=True):
    """A whole message where public copies are kept. It begins or repairs the sender's copy."""


class ChangesOfCopy(_Form, frozen=True):
    """Compressed changes of the sender's public copy. `name` identifies the copy."""

    name: str


class MinusOwnEarlier(_Form, frozen=True):
    """A whole message that lacks the receiver's newest steps, which averaging would partly undo. So
    the receiver adds weight × (this message − an earlier message of its own). In a sync job, the
    sender is idle, and the other weights of the `MixingRow` sum to 1 without this one."""


class Unweighted(_Form, frozen=True):
    """A vector to add to the model, from an async exchange with a peer of an early release."""


JointForm = WholeForJoint | ChangesOfJoint
CopyForm = WholeForCopy | ChangesOfCopy
Compressed = ChangesOfJoint | ChangesOfCopy
Form = Whole | TopKChanges | JointForm | CopyForm | MinusOwnEarlier | Unweighted


# A daemon announces its message's form as a text: WHOLE, OF_COPY and a name, a digest, or ''.
WHOLE = "whole"
OF_COPY = "copy "


def text_of(form: Form) -> str:
    """Write a form as that text. For '', the receiver derives the form from its own state."""
    match form:
        case ChangesOfJoint(digest):
            return digest
        case ChangesOfCopy(name):
            return OF_COPY + name
    return WHOLE if form == WholeForJoint() else ""


def form_in(text: str) -> Form:
    """Read the result of `text_of`."""
    if text.startswith(OF_COPY):
        return ChangesOfCopy(text.removeprefix(OF_COPY))
    if text == WHOLE:
        return WholeForJoint()
    return ChangesOfJoint(text) if text else Whole()


@dataclass(frozen=True, slots=True)
class MixingRow:
    """How one peer mixes in one round: the weight and the form of each message, by sender."""

    own_weight: float = 1.0
    weights: Mapping[str, float] = field(default_factory=dict)
    own_form: Form = field(default_factory=Whole)
    forms: Mapping[str, Form] = field(default_factory=dict)  # a missing sender has `Whole`
    # The own earlier message for each sender that is mixed as `MinusOwnEarlier`.
    earlier: Mapping[str, bytes | bytearray | memoryview] = field(default_factory=dict)

    def form_of(self, sender: str) -> Form:
        """Return the form in which a sender's message is mixed."""
        return MinusOwnEarlier() if sender in self.earlier else self.forms.get(sender, Whole())

    def mean_of(self, senders: Collection[str], *, with_own: bool) -> MixingRow:
        """Keep only the weights of `senders`, and the own one if `with_own`, and scale their sum to
        1. If no weight remains, the peer keeps its own message."""
        weights = {peer: self.weights[peer] if peer in senders else 0.0 for peer in self.weights}
        own_weight = self.own_weight if with_own else 0.0
        total = math.fsum([own_weight, *weights.values()])
        if not total:
            return replace(self, weights=weights, own_weight=1.0)
        weights = {peer: weight / total for peer, weight in weights.items()}
        return replace(self, weights=weights, own_weight=own_weight / total)
