"""The learner's part in the merge (`learner.job.merging`).

In each step of the merge, the daemon calls `offer` to get the model, exchanges it with neighbours,
and calls `merge`.

Rules kept here:
- only the models are averaged. The algorithm's other state, such as momentum, stays as it is, so
  every algorithm can end with a merge;
- before models are sent, peers estimate their distance from *sketches*, four projections of each
  model. So equal models cost no transfer.
"""

from __future__ import annotations

import hashlib
import math

import torch
from torch import Tensor

from learner.aggregation.distances import exact_norm
from learner.aggregation.mean import finite_rows
from learner.aggregation.pieces import dense
from learner.algorithms.averaging import DPSGD
from learner.attacks.live_attacker import Attacker
from learner.exchange.rounds.peer import GossipExchange
from learner.exchange.wire_format import inbox_view
from learner.job.merging import merging_job
from learner.job.settings import Job
from learner.protocol.channel import Received
from learner.protocol.messages import Merge, Merged, MergeOffered, Mix, OfferMerge, RunLocal
from learner.protocol.shared_memory import Pool
from learner.training.local_training import LocalTraining

# A sketch projects the model on cosine waves. These are their frequencies, in radians for each
# value. They are irrational multiples of 2π, so no wave repeats.
FREQUENCIES = tuple(2 * math.pi * math.modf(math.sqrt(prime))[0] for prime in (2, 3, 5, 7))
PIECE_VALUES = 1 << 16
WAVE_VALUES = 1 << 13  # eight waves of this length stay in the processor's cache


class Averaging(DPSGD):
    """An algorithm that only averages, x ← Wx: no steps, and no copy of the models."""

    def local(self, round: int) -> Tensor:
        return self.x


class Merging:
    """The exchanges of one peer's merge."""

    def __init__(
        self,
        job: Job,
        trainer: LocalTraining,
        *,
        part: int,
        attacker: Attacker | None,
        pool: Pool | None = None,
    ) -> None:
        """`part` is the index of this peer's part of the data. An `attacker` forges messages, for
        tests. `pool` allocates memory that is shared with the daemon.
        """
        averaging_job = merging_job(job)  # the job with sync D-PSGD, and messages in fp32 or int8
        self._can_be_identical = averaging_job.gossip.wire == "fp32" and not job.robust.active
        self._algorithm = Averaging(trainer, averaging_job)
        self._exchange = GossipExchange(self._algorithm, part=part, pool=pool, attacker=attacker)

    @property
    def message_bytes(self) -> int:
        """The size of a message as it is sent."""
        return self._exchange.message_bytes

    @property
    def shared_ranges(self) -> tuple[slice, ...]:
        """The values that a merge makes equal: all but the personal layers."""
        return self._algorithm.shared_ranges

    def shared_sha256(self) -> str:
        """Return the digest of `shared_ranges`. A GPU's model is copied in pieces."""
        digest = hashlib.sha256()
        for part in self.shared_ranges:
            for piece in torch.split(self._algorithm.x[0, part].detach(), PIECE_VALUES):
                digest.update(piece.cpu().contiguous().numpy().data)
        return digest.hexdigest()

    def offer(self, command: OfferMerge) -> tuple[MergeOffered, memoryview]:
        """Return the model's sketch and digest, and the message for the other peers. The digest is
        '' if rounding or a robust rule keeps the models from becoming equal bit for bit.
        """
        # To the exchange, a step of the merge is a round with 0 local steps.
        message = dense(self._exchange.snapshot(command.step), self._algorithm.message_values)
        payload = self._exchange.hand_over(
            message, RunLocal(command.step, lie_to=command.lie_to), 0
        )
        digest = ""
        if self._can_be_identical:  # forged messages may follow the real one in `payload`
            digest = hashlib.sha256(payload[: self.message_bytes]).hexdigest()[:32]
        return MergeOffered(sketch(message[0]), digest), payload

    def merge(self, command: Merge, payload: Received) -> Merged:
        """Average the model with the models in `payload`, and drop the offered message. Raises
        LearnerError, in which case nothing has changed.
        """
        if not command.senders:  # the step ends without a change
            self._exchange.forget()
            return Merged(distance=None, rejected=())
        # Averages of the same models differ in their last bits. So in the end, a peer takes the
        # only sender's model, whose float32 values have 4 bytes each.
        if command.takes:
            return self._take(inbox_view(payload, 1, self.message_bytes // 4))
        mix = Mix.of_whole(
            command.step, command.own_weight, command.weights, senders=command.senders
        )
        mixed = self._exchange.apply(mix, payload)
        return Merged(mixed.distance, tuple(map(command.senders.index, mixed.rejected)))

    def _take(self, model: Tensor) -> Merged:
        """Adopt `model`, float32 [1, m], bit for bit. Reject its sender if it is not finite."""
        self._exchange.forget()
        if not all(finite_rows(model)):
            return Merged(distance=None, rejected=(0,))
        self._algorithm.receive(model)
        return Merged(distance=None, rejected=())


def sketch(model: Tensor) -> tuple[float, ...]:
    """Project a model [d] on four cosine waves, and divide by its norm. The sketches of two models
    differ about as much as the models do, relative to their norm."""
    length = exact_norm(model)
    if not length:
        return (0.0,) * len(FREQUENCIES)
    # A value's angle is a + b, with a for the start of its piece and b for its index in the piece.
    # cos(a + b) = cos a cos b − sin a sin b, so the waves of b are computed once for all pieces.
    frequencies = torch.tensor(FREQUENCIES, dtype=torch.float64)
    angles = frequencies[:, None] * torch.arange(min(len(model), WAVE_VALUES))
    waves = torch.cat([angles.cos(), angles.sin()])
    pieces = torch.split(model, WAVE_VALUES)
    sums = torch.empty(len(pieces), len(waves), dtype=torch.float64)
    for row, piece in zip(sums, pieces, strict=True):
        torch.mv(waves[:, : len(piece)], piece.double(), out=row)
    by_cosines, by_sines = sums.chunk(2, dim=1)
    shifts = torch.arange(0, len(model), WAVE_VALUES)[:, None] * frequencies
    total = (shifts.cos() * by_cosines - shifts.sin() * by_sines).sum(dim=0)
    return tuple((total / length).tolist())
