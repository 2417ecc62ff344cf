"""The forms of a round's messages, and the row by which a peer mixes them.

A form also says how a message enters the mean. With a plan, neighbours may send changes of
public copies (`CopyForm`). A joint model has slices in place of messages (`learner.slices`).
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


class WholeForCopy(_Form, frozen=True):
    """A whole message where public copies are kept. It begins or repairs the sender's copy."""


class ChangesOfCopy(_Form, frozen=True):
    """Compressed changes of the sender's public copy. `name` identifies the copy."""

    name: str


class MinusOwnEarlier(_Form, frozen=True):
    """A whole message that lacks the receiver's newest steps, which averaging would partly undo. So
    the receiver adds weight × (this message − an earlier message of its own). In a sync job, the
    sender is idle, and the other weights of the `MixingRow` sum to 1 without this one."""


CopyForm = WholeForCopy | ChangesOfCopy
Form = Whole | TopKChanges | CopyForm | MinusOwnEarlier


# A daemon announces its message's form as a text: OF_COPY and a name, or ''.
OF_COPY = "copy "


def text_of(form: Form) -> str:
    """Write a form as that text. For '', the receiver derives the form from its own state."""
    return OF_COPY + form.name if isinstance(form, ChangesOfCopy) else ""


def form_in(text: str) -> Form:
    """Read the result of `text_of`."""
    return ChangesOfCopy(text.removeprefix(OF_COPY)) if text.startswith(OF_COPY) else Whole()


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
