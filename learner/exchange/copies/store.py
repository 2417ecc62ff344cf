"""Keeps the public copies of a peer and of its neighbours.

Theory of operation. A peer and all its neighbours keep a *copy* of that peer's model. The peer's
message either has compressed changes of the copy, or is whole and replaces it. For each neighbour,
a peer then adds to its model a share of that neighbour's copy minus its own copy. So what
compression has left out is still missing in the copy, and is sent later (CHOCO-SGD: Koloskova,
Stich & Jaggi, ICML 2019; for deep learning: Koloskova, Lin, Stich & Jaggi, ICLR 2020).

Most values of a copy are old, and their differences have moved the models already. To add them in
each round would drive the models past each other. So a copy notes the *places* of its last changes,
and only such places are mixed fully.

Rules kept here:
- a peer and its neighbours add the same changes to its copy, in the same order, and so have the
  same bits. Therefore mixing preserves the mean of all models;
- each state of a copy has a *name*. A change is added only to the state that it was made for, and
  so never twice;
- a copy may begin as a model that all peers have. Then no whole message is needed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from torch import Tensor

Places = TypeVar("Places")  # how a codec describes a part of the values
Coded = TypeVar("Coded", contravariant=True)  # a codec's changes of one round


@dataclass(slots=True, eq=False)
class Copy(Generic[Places]):
    """A public copy, which is changed in place."""

    values: Tensor  # float32, flat
    places: Places  # of its last changes
    name: str = ""


class Codec(Protocol[Coded, Places]):
    """What a `Store` needs of a compression."""

    def first_copy(self, name: str) -> Copy[Places] | None:
        """Return a new copy of the model that all peers have under this name, if there is one."""

    def add(self, changes: Coded, copy: Copy[Places]) -> bool:
        """Add `changes` to the copy's values, and set its places. Return False if no honest peer
        sends such changes."""


class Store(Generic[Coded, Places]):
    """One peer's copies, including its own."""

    def __init__(self, codec: Codec[Coded, Places]) -> None:
        self._codec = codec
        self.copies: dict[str, Copy[Places]] = {}  # by sender; a whole message replaces an entry

    def find(self, sender: str, name: str) -> Copy[Places] | None:
        """Return the sender's copy with this name. If a first copy has it, that is kept now."""
        copy = self.copies.get(sender)
        if copy is not None and copy.name == name:
            return copy
        if (first := self._codec.first_copy(name)) is not None:
            self.copies[sender] = first
        return first

    def add(
        self, sender: str, changes: Sequence[Coded], names: Sequence[str]
    ) -> Copy[Places] | None:
        """Add the changes of successive rounds to the sender's copy, and return it. Return None,
        and drop the copy, if they do not continue it or are invalid.

        `names` has the copy's name before each of the changes, and after the last. For example,
        with the names 4, 5, 6, 7, the copy 5 gets the last two changes. The copy 3 has missed one.
        """
        copy = self.find(sender, names[0]) or self.copies.get(sender)
        if copy is not None and copy.name in names:
            missing = changes[names.index(copy.name) :]
            if all(self._codec.add(change, copy) for change in missing):
                copy.name = names[-1]
                return copy
        self.copies.pop(sender, None)
        return None

    def keep(self, senders: Iterable[str]) -> None:
        """Drop the copies of all other senders."""
        self.copies = {sender: self.copies[sender] for sender in senders if sender in self.copies}
