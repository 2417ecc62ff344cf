"""A peer's rounds with top-k compression (`gossip.wire = "topk"` or `"sparse"`).

The copies (`store`) have the algorithm's whole message, and their codec is `top_k`.

Rules kept here:
- a copy's name is the last round whose changes it includes;
- a neighbour sends either its whole copy, or the changes of one or more last rounds;
- with `sparse`, all copies begin as the initial model, which every peer has. So a whole copy is
  sent only after a model was replaced. With `topk`, each copy begins with its peer's first message;
- an invalid message is replaced by NaN, so the mixing leaves it out.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Sequence
from dataclasses import replace

import torch
from torch import Tensor

from learner.aggregation.pieces import Vector, dense, first_row
from learner.algorithms.base import Algorithm
from learner.errors import LearnerError
from learner.exchange.copies.store import Copy, Store
from learner.exchange.copies.top_k import INITIAL, TopK
from learner.exchange.interface import Arrival, Average
from learner.exchange.mixing import Difference, Mixer, Sent, with_step
from learner.exchange.wire_format import split
from learner.protocol.channel import Buffer, Received
from learner.protocol.messages import Meet, Mix, RunLocal

OWN = "own"  # this peer as a sender. Without that copy, the next message is sent whole


class TopKCopies:
    """One peer's messages and copies, of m values each."""

    needs_copy_of_model = True  # mixing needs the exact message, which the sent bytes do not have

    def __init__(self, algorithm: Algorithm) -> None:
        gossip = algorithm.settings.gossip
        layout = algorithm.part(1)  # describes the values that a round sends
        self._values = layout.values
        self._start = algorithm.as_message()[0] if gossip.wire == "sparse" else None
        self._top_k = TopK(
            layout.values,
            exact=layout.exact,
            fraction=gossip.sent_fraction,
            wire=gossip.wire,
            start=self._start,
        )
        self._store = Store(self._top_k)
        self._store.find(OWN, INITIAL)  # begins the own copy, if there is a start
        self._mixer = Mixer(algorithm, layout.values)
        self.message_bytes = self._top_k.changes_bytes
        self._last_changes = torch.empty(0)  # of the own copy, int32 [words]

    @property
    def start_digest(self) -> str:
        """A hash of the model at which the copies begin, or '' if there is none."""
        if self._start is None:
            return ""
        return hashlib.sha256(self._start.numpy().data).hexdigest()[:16]

    def on_model_replaced(self) -> None:
        """Drop the own copy, so that the next message is sent whole."""
        self._store.copies.pop(OWN, None)

    def encode(self, message: Vector, command: RunLocal) -> Sent:
        """Encode this peer's message of a round, float32 [1, m], and update its public copy.

        The bytes are the changes, or the whole copy for the first message of a model.
        """
        last = self._store.copies.get(OWN)
        self._last_changes, own = self._top_k.send(dense(message, self._values)[0], last)
        self._keep(OWN, command.round, own)
        words = self._last_changes if last else self._top_k.encode(own, self._last_changes)
        return Sent(first_row(message), own.values, words.numpy().data.cast("B"))

    def own(self) -> tuple[int, Tensor]:
        """The round of the last message, and this peer's whole copy after it, int32 [words]. Raises
        LearnerError."""
        if (own := self._store.copies.get(OWN)) is None:
            raise LearnerError("job", "no message of this model has been sent yet")
        return int(own.name), self._top_k.encode(own, self._last_changes)

    def mean(self, command: Mix, sent: Sent, others: Sequence[Arrival]) -> Average[Vector]:
        """Update the senders' copies, and mix them with this peer's copy. What this peer has not
        sent yet is added to the result, and so stays in its model.
        """
        own = self._store.copies[OWN]
        received = {other.sender: self._take(other, command.round) for other in others}
        average = self._mixer.average(command, own.values, received)
        assert average.weights is not None  # a job with top-k has no robust rule without weights
        # Keep only the copies of the accepted senders, and of the neighbours that the daemon names.
        wanted = (OWN, *command.copies, *received)
        self._store.keep(sender for sender in wanted if sender not in average.rejected)

        # `average` moves all values fully to the mean. `TopK.mix` shortens that step for the values
        # that were not sent in this round.
        neighbours = [
            (weight, self._store.copies[peer]) for peer, weight in average.weights.items() if weight
        ]
        mixed = self._top_k.mix(dense(average.mean, self._values), own, neighbours)
        unsent = Difference(sent.message, own.values, ())
        average = replace(average, mean=with_step(mixed, unsent))
        return self._mixer.with_distance(average, own.values, received)

    def meet(self, command: Meet, payload: Received) -> Tensor:
        """Decode an exchange that has taken several rounds: this peer's whole copy and a
        neighbour's, as float32 [2, m]. Keep the neighbour's copy.
        """
        own_words, neighbour_words = map(_words, split(payload, [self._top_k.copy_bytes] * 2))
        values = torch.stack([own_words[: self._values], neighbour_words[: self._values]]).view(
            torch.float32
        )
        if not self._keep(command.peer, command.round, self._top_k.decode(neighbour_words)):
            values[1] = math.nan
        return values

    def _take(self, arrival: Arrival, round: int) -> Tensor:
        """Update the sender's copy from its message of a round, and return its values, or NaN."""
        words = _words(arrival.payload)
        if words.nbytes == self._top_k.copy_bytes:  # the size tells a whole copy from changes
            copy = self._keep(arrival.sender, round, self._top_k.decode(words))
        else:
            changes = words.view(-1, self.message_bytes // 4).unbind()
            names = [str(number) for number in range(round - len(changes), round + 1)]
            copy = self._store.add(arrival.sender, changes, names)
        return torch.full((self._values,), math.nan) if copy is None else copy.values

    def _keep(self, sender: str, round: int, copy: Copy[Tensor] | None) -> Copy[Tensor] | None:
        """Store a sender's whole copy after a round, unless it is invalid (None). Return it."""
        if copy is not None:
            copy.name = str(round)
            self._store.copies[sender] = copy
        return copy


def _words(part: Buffer) -> Tensor:
    return torch.frombuffer(part, dtype=torch.int32)
