"""Stores the *public copies* that top-k compression needs (`gossip.wire = "topk"` or `"sparse"`).

A peer's *message* is the vector that it sends in a round, usually its model. The public copy is
that message as the neighbours know it. The peer sends only the largest changes of the copy
(`top_k`). Each peer holds its own copy and the copies of its neighbours, and averages (*mixes*)
these. Encoded data are vectors of 32-bit *words*.

Rules kept here:
- all holders of a copy add the same changes in the same order, so their copies are equal in every
  bit. Therefore the mean of all models stays the same;
- the daemon says what arrived: a whole copy, or the changes of the last rounds. If a round is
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

from learner.aggregation.pieces import dense
from learner.errors import LearnerError
from learner.exchange.mixing import Mixture
from learner.exchange.top_k import NO_PLACES, Copy, TopK
from learner.exchange.wire_format import split
from learner.protocol.channel import Buffer, Received
from learner.protocol.messages import Meet, Mix


class Copies:
    """The copies of one peer, of m values each."""

    def __init__(
        self, values: int, *, exact: int, fraction: float, wire: str, start: Tensor | None = None
    ) -> None:
        """`values` is m. For `exact`, `fraction` and `wire`, see `TopK`. `start` is the initial
        model as a message, float32 [m], with which all copies begin; None if they begin with a
        peer's first message.
        """
        self._values = values
        self._top_k = TopK(values, exact=exact, fraction=fraction, wire=wire)
        self._start = start
        # This peer's own public copy. It is None until the first message of a model, which is sent
        # whole.
        self._own = None if start is None else Copy(start.clone(), NO_PLACES)
        self._sent = torch.empty(0)  # the last changes, int32 [words]
        self._sent_round = 0  # the round of those changes
        # For each neighbour, the last round whose changes its copy includes, and that copy.
        self._theirs: dict[str, tuple[int, Copy]] = {}

    @property
    def changes_bytes(self) -> int:
        """The size of a round's message."""
        return self._top_k.changes_bytes

    @property
    def start_digest(self) -> str:
        """A hash of the model at which the copies begin, or '' if there is none."""
        return "" if self._start is None else _digest(self._start)

    def on_model_replaced(self) -> None:
        """Drop the own copy, so that the next message is sent whole."""
        self._own = None

    def send(self, message: Tensor, round: int) -> tuple[memoryview, Tensor]:
        """Encode this peer's message of a round, float32 [1, m], and update its public copy.

        Returns the bytes to send, and the updated copy, float32 [1, m]. The bytes are the changes,
        or the whole copy for the first message of a model.
        """
        is_first = self._own is None
        self._sent, self._own = self._top_k.send(message[0], self._own)
        self._sent_round = round
        words = self._top_k.encode(self._own, self._sent) if is_first else self._sent
        return words.numpy().data.cast("B"), self._own.values[None]

    def own(self) -> tuple[int, Tensor]:
        """The round of the last message, and this peer's whole copy after it, int32 [words]. Raises
        LearnerError."""
        if self._own is None:
            raise LearnerError("job", "no message of this model has been sent yet")
        return self._sent_round, self._top_k.encode(self._own, self._sent)

    def receive(self, command: Mix, payload: Received) -> list[Tensor]:
        """Update the senders' copies from the payload, and return them, float32 [m] each."""
        if len(command.sizes) != len(command.senders):
            raise LearnerError("job", f"{command.sizes} are not the sizes of {command.senders}")
        parts = split(payload, command.sizes)
        for peer, part in zip(command.senders, map(_words, parts), strict=True):
            # The size tells a whole copy from changes.
            if part.nbytes == self._top_k.copy_bytes:
                is_valid = self._hold(peer, command.round, part)
            else:
                is_valid = self._add(peer, command.round, part)
            if not is_valid:
                invalid = Copy(torch.full((self._values,), math.nan), NO_PLACES)
                self._theirs[peer] = command.round, invalid
        # Keep only the copies of the senders, and of the other neighbours that the daemon names.
        wanted = {*command.copies, *command.senders}
        self._theirs = {peer: held for peer, held in self._theirs.items() if peer in wanted}
        return [self._theirs[peer][1].values for peer in command.senders]

    def mix(self, mean: Mixture, senders: Sequence[str]) -> Mixture:
        """Compute this peer's mixed copy from the weighted mean of the copies. Delete the copies
        that the mean has rejected as not finite.
        """
        assert self._own is not None
        assert mean.weights is not None  # `job.combinations` allows no rule without weights here
        for row in mean.rejected:
            del self._theirs[senders[row]]
        weights = zip(senders, mean.weights, strict=True)
        neighbours = [(weight, self._theirs[peer][1]) for peer, weight in weights if weight]
        values = dense(mean.vector, self._values)
        return replace(mean, vector=self._top_k.mix(values, self._own, neighbours))

    def meet(self, command: Meet, payload: Received) -> Tensor:
        """Decode two whole copies, this peer's and a neighbour's, as float32 [2, m]. Keep the
        neighbour's copy.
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

    def _add(self, peer: str, round: int, part: Tensor) -> bool:
        """Add a neighbour's changes to its copy. `part` has the changes of one or more successive
        rounds, of which `round` is the last. Return False if they do not fit the copy that this
        peer has, or are invalid.
        """
        changes = part.view(-1, self.changes_bytes // 4)
        # If these are the changes of all rounds from 1 on, the copy can be built from the initial
        # model.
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
