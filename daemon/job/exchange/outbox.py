"""Keeps what neighbours can fetch from this peer: the messages of its last rounds, and its model
for peers that join. A *message* is the model or update that a round sends.

Rules kept here:
- two rounds are kept, because neighbours in lockstep are at most one round apart; more if the
  mixing graph changes (`neighbours.tolerated_lead`). The oldest goes before the next is made if all
  its receivers are past it, so that the next can have its memory. One that all have confirmed goes
  at once;
- a neighbour that asks ahead gets a message only if it is announced as a partner that mixes it;
- the model, or the fragment of it that a peer requests, is copied from the learner at the request,
  and kept until another one is requested or the next message is made;
- an attacker (for tests) has a forged message for each neighbour, which it also gives as its model.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import trio

from daemon.job.exchange.inbox import MODEL, NEWEST, STREAM
from learner.protocol.channel import Buffer
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want


class TakeModel(Protocol):
    """Copies the model from the learner."""

    async def __call__(self, fragment: int = 0, *, sent: bool = False) -> tuple[int, Buffer]:
        """Returns (completed rounds, model float32 [dimension]), or with `fragment` > 0 this part
        of the model; with `sent` see `messages.Snapshot`. Raises FetchFailed."""


@dataclass(frozen=True, slots=True)
class Outgoing:
    """A round's message, float32 [values] as bytes; `lies` are an attacker's forged messages."""

    message: Buffer
    lies: Mapping[str, Buffer] = field(default_factory=dict)

    @classmethod
    def split(cls, vectors: Buffer, size_bytes: int, lie_to: Sequence[str]) -> Outgoing:
        """Split the learner's reply: the message, then a forged one for each peer of `lie_to`."""
        if not lie_to:
            return cls(vectors)
        starts = range(0, len(vectors), size_bytes)
        message, *lies = [vectors[start : start + size_bytes] for start in starts]
        return cls(message, dict(zip(lie_to, lies, strict=True)))


class Receivers:
    """Which neighbours are to mix the messages of this peer's last rounds."""

    def __init__(self) -> None:
        self._by_round: dict[int, Collection[str]] = {}
        self._added = trio.Event()
        self._newest = 0
        self._unconfirmed: set[str] = set()  # receivers of the newest round

    def add(self, number: int, peers: Collection[str], *, kept: int) -> None:
        """Round `number` is announced; so many rounds are `kept`."""
        self._by_round = {
            old: receivers for old, receivers in self._by_round.items() if old > number - kept
        }
        self._by_round[number] = peers
        self._newest = number
        self._unconfirmed = set(peers)
        self._added.set()
        self._added = trio.Event()

    def of(self, number: int) -> Collection[str]:
        """Return the receivers of a kept round."""
        return self._by_round.get(number, ())

    def confirm(self, peer: str, number: int) -> bool:
        """A neighbour has round `number`'s message. Returns whether that is the newest, and this
        neighbour was the last of its receivers."""
        if number != self._newest or peer not in self._unconfirmed:
            return False
        self._unconfirmed.remove(peer)
        return not self._unconfirmed

    async def wait_for(self, peer: str, number: int) -> None:
        """Wait until round `number` is announced. Raises FetchFailed if a neighbour is not to mix
        its message."""
        while max(self._by_round, default=0) < number:
            await self._added.wait()
        if peer not in self.of(number):
            raise FetchFailed(f"you are no partner in round {number}")


class Outbox:
    """The blobs of one run; every offer contains `layout` and `samples`."""

    def __init__(
        self, *, layout: str, samples: int, take_model: TakeModel, rounds: Callable[[], int]
    ) -> None:
        """`rounds()` returns how many rounds are kept."""
        self._kept = rounds
        self._layout = layout
        self._samples = samples
        self._take_model = take_model
        self._rounds: dict[int, Blob] = {}
        self._newest_round = NEWEST  # also after its message is freed
        self._lies: dict[int, dict[str, Blob]] = {}
        self._model: Blob | None = None
        self._model_of = (0, False), 0  # when `_model` was taken, and which part it is
        self._is_outdated = False

    def put(self, number: int, outgoing: Outgoing) -> None:
        """Make round `number`'s message available."""
        message = self._blob(outgoing.message, number)
        forged = {peer: self._blob(lie, number) for peer, lie in outgoing.lies.items()}
        self._rounds[number] = message
        self._lies[number] = forged
        self._newest_round = max(self._rounds)
        self._is_outdated = False
        self._model = None
        for old in sorted(self._rounds)[: -self._kept()]:
            del self._rounds[old], self._lies[old]

    def release(self, number: int) -> None:
        """Free round `number`'s message, unless it is the newest."""
        if number in self._rounds and number != self._newest_round:
            del self._rounds[number], self._lies[number]

    def on_delivered(self, number: int) -> None:
        """Free the newest message, which all its receivers have, and those that it has displaced.
        An attacker keeps it as its model."""
        if number != max(self._rounds, default=None) or self._lies[number]:
            return
        for old in list(self._rounds):
            if old == number or old <= number - self._kept():
                del self._rounds[old], self._lies[old]
        self._is_outdated = True

    async def find(self, peer: str, want: Want, *, completed: int, has_ended: bool = False) -> Blob:
        """The blob that a neighbour requests, after `completed` rounds here. If the run
        `has_ended`, the merge has changed the model since the last round. Raises FetchFailed."""
        if want.stream == STREAM:
            return self._round(peer, want.version)
        name, _, fragment = want.stream.partition(" ")
        if name == MODEL and (not fragment or fragment.isdecimal()):
            return await self._newest_model(peer, (completed, has_ended), int(fragment or 0))
        raise FetchFailed(f"there is no stream {want.stream[:20]!r}")

    def newest(self, peer: str) -> Blob | None:
        """The last round's message for this neighbour. None before the first round, if it is freed,
        or if the model was replaced since."""
        return self._round(peer, NEWEST) if self._rounds and not self._is_outdated else None

    def on_model_replaced(self) -> None:
        """The last message no longer belongs to this peer's model."""
        self._is_outdated = True
        self._model = None

    def _round(self, peer: str, version: int) -> Blob:
        wanted = self._newest_round if version == NEWEST else version
        if wanted not in self._rounds:
            raise FetchFailed(f"round {version} is not served")
        return self._lies[wanted].get(peer, self._rounds[wanted])

    async def _newest_model(self, peer: str, moment: tuple[int, bool], fragment: int) -> Blob:
        """Return the learner's model or a fragment of it. The copy is reused while `moment` (the
        completed rounds, and whether the run has ended) stays the same."""
        if any(self._lies.values()):
            return self._round(peer, NEWEST)
        model = self._model
        if model is None or self._model_of != (moment, fragment):
            number, vector = await self._take_model(fragment)
            model = self._blob(vector, number)
            self._model = model
            self._model_of = moment, fragment
        return model

    def _blob(self, data: Buffer, version: int) -> Blob:
        return Blob(version, self._layout, self._samples, data)
