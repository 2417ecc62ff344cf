"""Stores the public copies that top-k compression needs (`gossip.wire = "topk"` or `"sparse"`).

Each peer holds its own copy and those of its neighbours, and mixes these. It sends only the largest
changes of its copy (`top_k`).

Rules kept here:
- a peer and its neighbours add the same changes to its copy, in the same order, and so have the
  same bits. Therefore mixing preserves the mean of all models;
- a neighbour sends either its whole copy, or the changes of one or more last rounds. If a round is
  repeated, its changes are not added again;
- with `sparse`, all copies begin as the initial model, which every peer has. So a whole copy is
  sent only after a model was replaced;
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
from learner.exchange.copies.top_k import NO_PLACES, Copy, TopK
from learner.exchange.interface import Arrival, Average
from learner.exchange.mixing import Difference, Mixer, Sent, with_step
from learner.exchange.wire_format import split
from learner.protocol.channel import Buffer, Received
from learner.protocol.messages import Meet, Mix, RunLocal


class Copies:
    """The copies of one peer, of m values each."""

    needs_copy_of_model = True  # mixing needs the exact message, which the sent bytes do not have

    def __init__(self, algorithm: Algorithm) -> None:
        gossip = algorithm.settings.gossip
        layout = algorithm.part(1)  # describes the values that a round sends
        self._values = layout.values
        self._top_k = TopK(
            layout.values, exact=layout.exact, fraction=gossip.sent_fraction, wire=gossip.wire
        )
        self._mixer = Mixer(algorithm, layout.values)
        self.message_bytes = self._top_k.changes_bytes
        # With `sparse`, the initial model, float32 [m]. With `topk`, None: each copy begins with
        # its peer's first message.
        start = algorithm.as_message()[0] if gossip.wire == "sparse" else None
        self._start = start
        # This peer's public copy; None if the next message must be sent whole. A `Copy` has the
        # values, and the places of its last changes.
        self._own = None if start is None else Copy(start.clone(), NO_PLACES)
        self._last_changes = torch.empty(0)  # int32 [words]
        self._last_round = 0  # the round of those changes
        # For each neighbour, the last round whose changes its copy includes, and that copy.
        self._theirs: dict[str, tuple[int, Copy]] = {}

    @property
    def start_digest(self) -> str:
        """A hash of the model at which the copies begin, or '' if there is none."""
        return "" if self._start is None else _digest(self._start)

    def on_model_replaced(self) -> None:
        """Drop the own copy, so that the next message is sent whole."""
        self._own = None

    def encode(self, message: Vector, command: RunLocal) -> Sent:
        """Encode this peer's message of a round, float32 [1, m], and update its public copy.

        The bytes are the changes, or the whole copy for the first message of a model.
        """
        is_first = self._own is None
        self._last_changes, self._own = self._top_k.send(dense(message, self._values)[0], self._own)
        self._last_round = command.round
        words = (
            self._top_k.encode(self._own, self._last_changes) if is_first else self._last_changes
        )
        return Sent(first_row(message), self._own.values, words.numpy().data.cast("B"))

    def own(self) -> tuple[int, Tensor]:
        """The round of the last message, and this peer's whole copy after it, int32 [words]. Raises
        LearnerError."""
        if self._own is None:
            raise LearnerError("job", "no message of this model has been sent yet")
        return self._last_round, self._top_k.encode(self._own, self._last_changes)

    def mean(self, command: Mix, sent: Sent, others: Sequence[Arrival]) -> Average[Vector]:
        """Update the senders' copies, and mix them with this peer's copy. What this peer has not
        sent yet is added to the result, and so stays in its model.
        """
        assert self._own is not None
        received = {}
        for other in others:
            # The size tells a whole copy from changes.
            take = self._hold if len(other.payload) == self._top_k.copy_bytes else self._add
            if take(other.sender, command.round, _words(other.payload)):
                received[other.sender] = self._theirs[other.sender][1].values
            else:
                received[other.sender] = torch.full((self._values,), math.nan)
        average = self._mixer.average(command, self._own.values, received)
        assert average.weights is not None  # a job with top-k has no robust rule without weights
        # Keep only the copies of the accepted senders, and of the neighbours that the daemon names.
        wanted = {*command.copies, *received}.difference(average.rejected)
        self._theirs = {peer: held for peer, held in self._theirs.items() if peer in wanted}

        # `average` moves all values fully to the mean. `TopK.mix` shortens that step for the values
        # that were not sent in this round.
        neighbours = [
            (weight, self._theirs[peer][1]) for peer, weight in average.weights.items() if weight
        ]
        mixed = self._top_k.mix(dense(average.mean, self._values), self._own, neighbours)
        unsent = Difference(sent.message, self._own.values, ())
        average = replace(average, mean=with_step(mixed, unsent))
        return self._mixer.with_distance(average, self._own.values, received)

    def meet(self, command: Meet, payload: Received) -> Tensor:
        """Decode an exchange that has taken several rounds: this peer's whole copy and a
        neighbour's, as float32 [2, m]. Keep the neighbour's copy.
        """
        own_words, neighbour_words = map(_words, split(payload, [self._top_k.copy_bytes] * 2))
        values = torch.stack([own_words[: self._values], neighbour_words[: self._values]]).view(
            torch.float32
        )
        if not self._hold(command.peer, command.round, neighbour_words):
            values[1] = math.nan
        return values

    def _hold(self, peer: str, round: int, whole: Tensor) -> bool:
        """Keep a neighbour's whole copy, int32 [words]. Returns False if it is invalid."""
        if (copy := self._top_k.decode(whole)) is not None:
            self._theirs[peer] = round, copy
        return copy is not None

    def _add(self, peer: str, round: int, words: Tensor) -> bool:
        """Add a neighbour's changes to its copy. `words` has the changes of one or more successive
        rounds, of which `round` is the last. Return False if they do not fit the copy that this
        peer has, or are invalid.
        """
        changes = words.view(-1, self.message_bytes // 4)
        # The changes of all rounds from 1 on apply to the initial model.
        if self._start is not None and len(changes) == round:
            self._theirs[peer] = 0, Copy(self._start.clone(), NO_PLACES)
        if peer not in self._theirs:
            return False
        copy_round, copy = self._theirs[peer]
        # The changes apply to the copy as it was after `start_round`. For example, 3 changes up to
        # round 7 apply to the copy of round 4. A copy of round 5 has the first of them already. A
        # copy of round 3 has missed a round, and cannot be updated.
        start_round = round - len(changes)
        already_applied = copy_round - start_round
        if already_applied < 0:
            return False
        if not all(self._top_k.add(change, copy) for change in changes[already_applied:]):
            return False
        self._theirs[peer] = round, copy
        return True


def _digest(message: Tensor) -> str:
    return hashlib.sha256(message.numpy().data).hexdigest()[:16]


def _words(part: Buffer) -> Tensor:
    return torch.frombuffer(part, dtype=torch.int32)
