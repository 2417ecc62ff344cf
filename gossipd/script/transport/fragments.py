"""Moves the fragments of a streamed model between a script and its segments.

After each leg, one fragment leaves. Its result comes some steps later, and overwrites it. The
segment `model` always has the joint model, and the script's own weights differ from it.

Rules kept here:
- a result replaces only what optimizers have done in flight. A weight that the script has written
  keeps its value, which leaves in the next turn (`gossipd.script.model.script_writes`);
- a tensor that no optimizer trains, such as a buffer or a moving average, gets the result and keeps
  what it has gathered in flight, as after any overlap;
- a fragment is *behind* if writes have kept a part of its result out. Only one may be behind, and
  only for a turn. Otherwise the owners' models would drift apart, so the streaming ends;
- a leg works only on its fragment. So streaming costs a script no more than one exchange a turn;
- each weight comes down from a device once. In a script of one process, the next steps do not
  wait for it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.model.buckets import Downloads, norms
from gossipd.script.model.pieces import Piece, Range, pieces_in
from gossipd.script.model.script_writes import ScriptWrites
from gossipd.script.model.shares import Shares
from gossipd.script.model.tensors import Ranges, Tensors, dimension, local_shard, overlaps
from gossipd.script.processes.ranks import Ranks
from gossipd.script.subclasses import assign, plain
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.requests import Leg
from gossipd.script.transport.segments import BYTES_PER_VALUE, FragmentAreas

if TYPE_CHECKING:
    from torch import Tensor

NOT_STREAMED = (
    "this script keeps changing its weights outside of optimizer.step, so its model is no longer"
    " streamed, and all owners wait for each exchange. To stream, use an optimizer of torch, and"
    " clamp or mask in optimizer.register_step_post_hook (gossipd manual training)"
)


@dataclass(frozen=True, slots=True)
class _Written:
    """A piece that the script has written in flight."""

    piece: Piece
    change: Tensor  # the sum of the writes
    values: Tensor  # as the script had them when the result came


class Fragments:
    """The fragments of one attachment. All processes call these methods."""

    def __init__(
        self, tensors: Tensors, attachment: Attachment, ranks: Ranks, optimizers: Optimizers | None
    ) -> None:
        self.writes = ScriptWrites(tensors, optimizers)
        self.may_stream = True
        """False once the script's writes have ended the streaming."""
        self._optimizers = optimizers
        self._tensors = tensors
        self._ranks = ranks
        self._trained = dimension(tensors.parameters)
        self._first_segments = attachment.segments  # the first process moves the buffers alone
        self.segments = attachment.common_segments or attachment.segments
        """None in a process that has no share of a fragment."""
        self.shares = Shares(ranks, is_memory_common=attachment.common_segments is not None)
        self.areas = None
        if self.segments is not None and self.segments.fragment is not None:
            self.areas = FragmentAreas.of(self.segments.fragment, trained=self._trained)
        self.has_moved = False
        """Whether any fragment has differed from the joint model when it left."""
        self._in_flight: Leg | None = None
        self._behind: Range | None = None

    def weights_beginning_in(self, part: Range) -> list[Tensor]:
        """Return the parameters whose first value is in a range."""
        pieces = pieces_in(self._tensors.current_parameters(), part)
        return [piece.weight for piece in pieces if not piece.part.start]

    def write(self, leg: Leg, downloads: Downloads, *, ends: bool, buffers: bool) -> None:
        """Write a leg's fragment, or leave that to the `downloads`. A script that `ends` also
        writes all of its weights, and with `buffers` these too."""
        sent = None if self._first_segments is None else self._first_segments.sent
        if ends:
            self._tensors.write(sent, buffers=buffers)
        elif leg.buffers[0] < leg.buffers[1]:
            self._tensors.write(sent, buffers=True, ranges=[leg.buffers])
        pieces = self._pieces(leg.weights)
        area = None if self.areas is None else self.areas.values
        downloads.start(self._outgoing(pieces, area), self._write_values)
        self._in_flight = leg
        self.writes.follow(pieces)

    def forget_flight(self) -> None:
        """Expect no result, because the whole model is loaded or handed over."""
        self._in_flight = None
        self._behind = None
        self.writes.follow(())

    def load(self, changed: Ranges) -> list[Range]:
        """Overwrite these ranges by the joint model's, and return those that have weights. A script
        that has missed entries gets several fragments at once."""
        segments = self._first_segments
        model = None if segments is None else segments.model
        leg = self._in_flight
        self._in_flight = None
        kept = self._kept_writes()
        weights = []
        for start, stop in changed:
            if start < self._trained:
                weights.append((start, min(stop, self._trained)))
                self._load_weights(weights[-1])
            if stop <= max(start, self._trained):
                continue
            buffers = max(start, self._trained), stop
            if leg is not None and leg.buffers == buffers:
                sent = None if segments is None else segments.sent
                self._tensors.add(model, sent, buffers=True, ranges=[buffers])
            else:
                self._tensors.replace(model, buffers=True, ranges=[buffers])
        if leg is not None and any(overlaps(*leg.weights, [part]) for part in weights):
            self._restore(leg.weights, kept)
        self.shares.wait_for_all()
        return weights

    def distance(self, part: Range) -> float:
        """Compute how far some weights are from the joint model."""
        pairs = self._outgoing(self._pieces(part), self._joint_from(part))
        return self.shares.norm(self._tensors.distance_of(pairs))

    def seem_finite(self, leg: Leg) -> bool:
        """Whether this process's share of a fragment has a finite norm."""
        tensors = [piece.values for piece in self._pieces(leg.weights)]
        if leg.buffers[0] < leg.buffers[1]:
            tensors += [buffer for buffer, _ in self._tensors.parts(None, True, [leg.buffers])]
        shards = [local_shard(tensor) for tensor in tensors if tensor.is_floating_point()]
        return math.isfinite(sum(norms(shards, 2)))

    def _pieces(self, part: Range) -> list[Piece]:
        return self.shares.pieces(self._tensors.current_parameters(), part)

    def _joint_from(self, part: Range) -> memoryview | None:
        return None if self.segments is None else self.segments.model[BYTES_PER_VALUE * part[0] :]

    def _outgoing(
        self, pieces: list[Piece], memory: memoryview | None
    ) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield this process's share of each piece, with its place in `memory`, which begins with
        the range."""
        import torch

        flat = None if memory is None else torch.frombuffer(memory, dtype=torch.float32)
        for piece in pieces:
            values = piece.read(self._ranks.whole(piece.tensor))
            if (pair := self.shares.outgoing(piece, values, flat)) is not None:
                yield pair

    def _write_values(self, pairs: Iterable[tuple[Tensor, Tensor]]) -> None:
        self.has_moved |= self._tensors.write_all(pairs, is_loaded=True)

    def _load_weights(self, part: Range) -> None:
        import torch

        incoming = self.shares.incoming(self._pieces(part), self._joint_from(part), torch.float32)
        shards = ((piece, local_shard(piece.values), values) for piece, values in incoming)
        self._tensors.load_shards(
            (local, piece.merged(local, values).float()) for piece, local, values in shards
        )

    def _kept_writes(self) -> list[_Written]:
        """Return the pieces that the script has written in flight. Waits for the device."""
        writes = self.writes.take()
        sizes = norms([change for _, change in writes], math.inf)
        return [
            _Written(piece, change, plain(local_shard(piece.values)).clone())
            for (piece, change), size in zip(writes, sizes, strict=True)
            if size != 0
        ]

    def _restore(self, part: Range, kept: Sequence[_Written]) -> None:
        """Put the writes back after a fragment's result."""
        trained = weights_in(self._optimizers.with_wrappers if self._optimizers else ())
        has_optimizer = not trained.isdisjoint(map(id, self._tensors.current_parameters()))
        has_whole_result = True
        for written in kept:
            piece = written.piece
            local = local_shard(piece.values)
            result = plain(local)
            if has_optimizer and id(piece.weight) not in trained:
                values = result + written.change
            else:
                values = written.values.where(written.change != 0, result)
                has_whole_result &= values.equal(result)
            assign(local, piece.merged(local, values))
        if self._ranks.all(has_whole_result):
            if self._behind is not None and overlaps(*self._behind, [part]):
                self._behind = None
            return
        if self._behind is not None and self.may_stream:
            self.may_stream = False
            say(NOT_STREAMED)
        self._behind = part
