"""Plain gossip: encodes whole messages, and gives their mean.

A round copies its message only once: it is encoded into the shared memory from which the daemon
sends it. The partners' messages are read where the daemon has received them, and are mixed piece by
piece as the algorithm reads them. An attacker, which exists for tests, sends forged messages but
mixes like an honest peer.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

import torch

from learner.aggregation.pieces import Vector, dense, first_row, pieces
from learner.algorithms.base import Algorithm
from learner.algorithms.scaffold import Scaffold
from learner.algorithms.scaffold_rule import are_possible_scalars
from learner.attacks.live_attacker import Attacker
from learner.exchange.codecs import is_finite
from learner.exchange.interface import Arrival, Average
from learner.exchange.mixing import Difference, Mixer, Sent, as_if_current, with_step
from learner.exchange.wire_format import WireFormat
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT
from learner.job.forms import MinusOwnEarlier
from learner.protocol.channel import Buffer, Received
from learner.protocol.rounds import Meet, Mix, RunLocal
from learner.protocol.shared_memory import Pool


class PlainGossip:
    """One peer's whole messages, of m values each."""

    def __init__(
        self, algorithm: Algorithm, *, part: int, pool: Pool, attacker: Attacker | None
    ) -> None:
        job = algorithm.settings
        # The fields that round 1 sends, with their lengths. These are the same in all rounds.
        self._layout = algorithm.part(1)
        self._size = self._layout.values
        self._wire = WireFormat(job.gossip.wire, self._layout, seed=job.seed)
        self._mixer = Mixer(algorithm, self._size)
        self._spans = dict(self._layout.spans())  # each field's range in the message
        # Only `scaffold` itself is checked: a derived class may give its scalars another meaning.
        self._checks_scalars = type(algorithm) is Scaffold
        self._is_async = job.training.mode == "async"
        self._part = part  # the index of this peer's part of the data, which seeds the rounding
        self._pool = pool
        self._attacker = attacker
        self.message_bytes = self._wire.size_bytes
        # Mixing needs this peer's exact message. A sync job without rounding reads it back from the
        # encoded bytes. All others must keep a copy.
        self.needs_copy_of_model = self._is_async or not self._wire.is_exact

    def encode(self, message: Vector, command: RunLocal) -> Sent:
        """Encode a message, float32 [1, m]. An attacker appends one for each peer in `lie_to`.

        `Sent` has the exact message; `seen`, the rounded one that partners decode, or None if
        nothing is rounded; and the bytes.
        """
        rows = [first_row(message)]
        if self._attacker is not None:
            rows.extend(
                self._attacker.forge(dense(message, self._size), command.lie_to, command.round)
            )
        payload = self._pool.allocate(len(rows) * self.message_bytes)
        self._wire.encode(rows, part=self._part, round=command.round, out=payload)
        seen = self._wire.messages(payload, len(rows))[0]
        return Sent(seen, None, payload) if self._wire.is_exact else Sent(rows[0], seen, payload)

    def mean(self, command: Mix, sent: Sent, others: Sequence[Arrival]) -> Average[Vector]:
        """Describe the weighted mean of the messages, without computing it.

        A message of the form `MinusOwnEarlier` lacks this peer's newest steps, so only its
        difference to an earlier own message counts. In a sync job, its sender is idle, and that
        difference is added outside the weights that sum to 1.
        """
        not_additive = self._layout.not_additive  # ranges without differences, as for BatchNorm
        received = {}
        differences = {}
        for other in others:
            message = self._read(other.payload)
            match other.form:
                case MinusOwnEarlier() if self._is_async:  # average with message + own − mine
                    mine = self._read(other.own_earlier)
                    message = as_if_current(
                        message, mine=mine, own=sent.message, not_additive=not_additive
                    )
                case MinusOwnEarlier():
                    difference = Difference(message, self._read(other.own_earlier), not_additive)
                    differences[other.sender] = other.weight, difference
            received[other.sender] = message

        averaged = {sender: received[sender] for sender in received if sender not in differences}
        average = self._mixer.average(command, sent.message, averaged, seen=sent.seen)
        for sender, (weight, difference) in differences.items():
            average = with_difference(average, sender, difference, weight, self._size)
        if self._attacker is not None:
            self._attacker.observe({peer: dense(received[peer], self._size) for peer in received})
        return self._mixer.with_distance(
            average, sent.message if sent.seen is None else sent.seen, received
        )

    def meet(self, command: Meet, payload: Received) -> Sequence[Vector]:
        """Decode this peer's message and a neighbour's, from an exchange over several rounds."""
        return self._wire.messages(payload, 2)

    def on_model_replaced(self) -> None:
        """No-op: no message continues an earlier one."""

    def _read(self, payload: Buffer) -> Vector:
        """Decode a message. One with impossible scalars becomes NaN, and so is left out."""
        message = self._wire.messages(payload, 1)[0]
        if self._checks_scalars and not self._has_possible_scalars(message):
            return torch.tensor(math.nan).expand(self._size)
        return message

    def _has_possible_scalars(self, message: Vector) -> bool:
        """Check the two scalars by which `scaffold` describes its tracker: whether it has one, and
        the logarithm of its norm. The norm of the tracker's first piece must agree with them.
        """
        tracker = self._spans[MEAN_GRADIENT]
        first_piece = next(pieces(tracker.start, tracker.stop))
        return are_possible_scalars(
            message[self._spans[HAS_GRADIENT]].item(),
            message[self._spans[LOG_NORM]].item(),
            piece_norm=message[first_piece].norm().item(),
        )


def with_difference(
    average: Average[Vector], sender: str, difference: Vector, weight: float, size: int
) -> Average[Vector]:
    """Add an idle sender's weighted `difference` to the mean, or reject it if it is not finite."""
    assert average.weights is not None  # robust rules ignore whether peers are idle
    if not is_finite(difference, size):
        return replace(
            average, weights={**average.weights, sender: 0.0}, rejected=(*average.rejected, sender)
        )
    return replace(
        average,
        mean=with_step(average.mean, difference, weight),
        weights={**average.weights, sender: weight},
    )
