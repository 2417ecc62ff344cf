"""Keeps what neighbours can fetch: this peer's last messages, and its model for peers that join.

Rules kept here:
- two rounds are kept, because neighbours in a sync job are at most one round apart. More are kept
  if the mixing graph changes from round to round, because neighbours then drift further apart;
- to save memory, a message is freed earlier if all its receivers have confirmed it
  (`on_delivered`), or have completed its round (`release`);
- a neighbour that requests a message ahead gets it only if this peer chooses it as a partner in
  that round;
- the model, or the fragment of it that a peer requests, is copied from the learner at the request,
  and kept until another fragment is requested or the next message is made;
- a peer can be configured as an *attacker*, to test robustness. It then has a forged message for
  each neighbour, which it also gives as its model.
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

# In place of a neighbour's id in `Outbox.newest`: asks for the true message, even at an attacker.
UNFORGED = ""


class TakeModel(Protocol):
    """Copies the model from the learner."""

    async def __call__(self, fragment: int = 0, *, sent: bool = False) -> tuple[int, Buffer]:
        """Return the number of completed rounds, and the model as bytes, float32 [dimension].

        If `fragment` is above 0, return only that fragment. If `sent` is true, return the model as
        the neighbours know it from compressed changes. Raises FetchFailed.
        """


@dataclass(frozen=True, slots=True)
class Outgoing:
    """A round's message as bytes, float32 [values]. At an attacker, `lies` has a forged message for
    each neighbour.
    """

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
        # The receivers of the newest round that have not confirmed its message.
        self._unconfirmed: set[str] = set()

    def add(self, number: int, peers: Collection[str], *, kept: int) -> None:
        """Record that `peers` are to mix the message of round `number`. Only the last `kept` rounds
        are remembered.
        """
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
        """Record that a neighbour has received the message of round `number`. Returns True if that
        is the newest message, and all its receivers have now confirmed it.
        """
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
    """The messages and the model that neighbours can fetch in one run.

    Each blob is offered with `layout`, and with `samples`, the number of training records.
    """

    def __init__(
        self, *, layout: str, samples: int, take_model: TakeModel, rounds: Callable[[], int]
    ) -> None:
        """`rounds()` returns how many rounds are kept."""
        self._rounds_kept = rounds
        self._layout = layout
        self._samples = samples
        self._take_model = take_model
        self._messages: dict[int, Blob] = {}  # by round
        self._newest_round = NEWEST  # the newest round, even after its message has been freed
        self._lies: dict[int, dict[str, Blob]] = {}  # forged messages, by round and neighbour
        self._model: Blob | None = None
        # What `_model` is a copy of: (completed rounds, whether the run had ended), fragment.
        self._model_of = (0, False), 0
        # True if the newest message was freed, or no longer belongs to the model.
        self._is_outdated = False

    def put(self, number: int, outgoing: Outgoing) -> None:
        """Make round `number`'s message available."""
        message = self._blob(outgoing.message, number)
        forged = {peer: self._blob(lie, number) for peer, lie in outgoing.lies.items()}
        self._messages[number] = message
        self._lies[number] = forged
        self._newest_round = max(self._messages)
        self._is_outdated = False
        self._model = None
        # Free the messages of rounds that are too old, but keep the last two: a turn may span many
        # rounds, and has only one message.
        for old in sorted(self._messages)[:-2]:
            if old <= self._newest_round - self._rounds_kept():
                del self._messages[old], self._lies[old]

    def release(self, number: int) -> None:
        """Free round `number`'s message, unless it is the newest."""
        if number in self._messages and number != self._newest_round:
            del self._messages[number], self._lies[number]

    def on_delivered(self, number: int) -> None:
        """Free the newest message, because all its receivers have it, and the messages that are too
        old to be kept.

        An attacker frees nothing, because it gives its message as its model.
        """
        if number != max(self._messages, default=None) or self._lies[number]:
            return
        for old in list(self._messages):
            if old == number or old <= number - self._rounds_kept():
                del self._messages[old], self._lies[old]
        self._is_outdated = True

    async def find(self, peer: str, want: Want, *, completed: int, has_ended: bool = False) -> Blob:
        """Return the blob that a neighbour requests. Raises FetchFailed.

        `completed` is the number of rounds that this peer has completed. `has_ended` is true after
        the run's end, when the merge has changed the model since the last round.
        """
        if want.stream == STREAM:
            return self._round(peer, want.version)
        # A model is requested as "model", and a fragment of it as, for example, "model 2".
        name, _, fragment = want.stream.partition(" ")
        if name == MODEL and (not fragment or fragment.isdecimal()):
            return await self._newest_model(peer, (completed, has_ended), int(fragment or 0))
        raise FetchFailed(f"there is no stream {want.stream[:20]!r}")

    def newest(self, peer: str) -> Blob | None:
        """Return the last round's message for this neighbour. Returns None before the first round,
        if the message was freed, or if the model has been replaced since.
        """
        return self._round(peer, NEWEST) if self._messages and not self._is_outdated else None

    def on_model_replaced(self) -> None:
        """Mark the last message as outdated, and drop the copy of the model."""
        self._is_outdated = True
        self._model = None

    def _round(self, peer: str, version: int) -> Blob:
        wanted = self._newest_round if version == NEWEST else version
        if wanted not in self._messages:
            raise FetchFailed(f"round {version} is not served")
        return self._lies[wanted].get(peer, self._messages[wanted])

    async def _newest_model(self, peer: str, moment: tuple[int, bool], fragment: int) -> Blob:
        """Return the learner's model or a fragment of it. The copy is reused while `moment` (the
        completed rounds, and whether the run has ended) stays the same."""
        is_attacker = any(self._lies.values())
        if is_attacker:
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
