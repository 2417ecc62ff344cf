"""Times the learner's part of an exchange, and the codecs, in this process."""

from __future__ import annotations

import math
import time
import timeit
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import msgspec
import numpy
import torch
from torch import Tensor

from learner.exchange.level_code import LevelCode
from learner.exchange.planned_messages import by_block
from learner.exchange.rounds.peer import GossipExchange
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from learner.kernels.blocks import Blocks
from learner.lab import build
from learner.lab.exchanges import RealExchanges
from learner.lab.run import torch_threads
from learner.protocol.channel import Buffer
from learner.protocol.rounds import Contribution, Mix, RunLocal
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    ReduceSlice,
    SliceReduced,
    SlicesEncoded,
)
from learner.session.local_model import take_steps
from learner.slices.commands import encoded_event
from learner.slices.history import count_parts

BITS = 3.0
LAYERS = 4
Codec = Callable[[Tensor], tuple[Tensor, int]]  # returns what arrives, and its bytes


def draw_s(weights: int) -> float:
    """Return the least CPU time in which NumPy draws so many Gaussian values.

    The time of a copy would be no steady unit: it follows the memory's bandwidth, which differs
    twofold between virtual machines of one type."""
    values, generator = numpy.ones(weights, numpy.float32), numpy.random.default_rng(0)
    timer = timeit.Timer(
        lambda: generator.standard_normal(out=values, dtype=numpy.float32), timer=time.process_time
    )
    return min(timer.repeat(3, 1))


@dataclass(slots=True)
class Times:
    """Adds up the time of several blocks of code."""

    cpu_s: float = 0.0
    wall_s: float = 0.0

    @contextmanager
    def running(self, threads: int) -> Iterator[None]:
        """Run a block with so many threads."""
        with torch_threads(threads):
            self.cpu_s -= time.process_time()
            self.wall_s -= time.perf_counter()
            yield
            self.cpu_s += time.process_time()
            self.wall_s += time.perf_counter()


class Learners:
    """Two learners that train a perceptron on the digits, and stand in for any number of owners.

    The first one is timed. It does all the work of one owner: it reduces its slice from one change
    for each owner, which are copies of the two real ones. The second one reduces all other slices.
    """

    def __init__(self, weights: int) -> None:
        hidden = [math.isqrt(weights // LAYERS)] * (LAYERS + 1)
        table = {
            "model": {"name": "mlp", "options": {"hidden": hidden}},
            "data": {"source": "digits"},
            "algorithm": "scaffold",
            "partition": {"parts": 2},
            "training": {"local_steps": 1},
            "plan": {"bits": BITS},
        }
        simulation = build(job_from_table(table, source="the benchmark"))
        assert isinstance(simulation, RealExchanges)
        self._algorithms = simulation.peer_batches
        self._peers = [GossipExchange(self._algorithms[part], part=part) for part in range(2)]
        self._round = 0

    def time(self, *, owners: int, exchanges: int, threads: int = 1) -> list[Times]:
        """Return one owner's time to encode, reduce, apply and hash in each of some exchanges."""
        part_count = count_parts(self._peers[0].joint.view.weight_count)
        parts = tuple(part % owners for part in range(part_count))
        self._exchange(parts, owners, threads)  # the first one touches new memory
        return [self._exchange(parts, owners, threads) for _ in range(exchanges)]

    def _exchange(self, parts: tuple[int, ...], owners: int, threads: int) -> Times:
        self._round += 1
        timed, other = self._peers
        for algorithm, peer in zip(self._algorithms, self._peers, strict=True):
            turn = RunLocal(self._round, turn=Turn())
            peer.hand_over(take_steps(turn, algorithm, peer), turn, 1)

        times = Times()
        with times.running(threads):
            own_changes = _encode(timed, parts)
        own_slice, *other_slices = zip(own_changes, _encode(other, parts), strict=True)
        changes = [bytearray(own_slice[owner % 2]) for owner in range(owners)]
        with times.running(threads):
            results = [_reduce(timed, parts, 0, changes)]
        for number, pair in enumerate(other_slices, 1):
            results.append(_reduce(other, parts, number, pair))
        with times.running(threads):
            digest = _apply(timed, parts, results, round=self._round)
        assert _apply(other, parts, results, round=self._round) == digest
        return times


def _encode(peer: GossipExchange, parts: tuple[int, ...]) -> tuple[Buffer, ...]:
    reply, payload = peer.sliced.answer(EncodeSlices(parts, BITS, is_last=False), ())
    assert isinstance(reply, SlicesEncoded)
    return encoded_event(reply, payload).payloads


def _reduce(
    peer: GossipExchange, parts: tuple[int, ...], number: int, changes: Sequence[Buffer]
) -> Buffer:
    command = ReduceSlice(parts, number, BITS, tuple(map(len, changes)), (1,) * len(changes))
    reply, result = peer.sliced.answer(command, tuple(map(memoryview, changes)))
    assert isinstance(reply, SliceReduced)
    assert not reply.rejected
    return result


def _apply(
    peer: GossipExchange, parts: tuple[int, ...], results: Sequence[Buffer], *, round: int
) -> str:
    """Return the digest of the next joint state."""
    slices = tuple(range(len(results)))
    reducers = tuple(
        Contribution(str(number), 0.0, size_bytes=len(results[number])) for number in slices
    )
    layout = EntryLayout(parts, slices, counted=slices)
    command = Mix(round, Contribution("me", 0.0), reducers, entry=layout)
    assert not peer.apply(command, tuple(map(memoryview, results))).rejected
    return peer.joint.digest


def our_codec(values: Tensor, bits: float) -> tuple[Tensor, int]:
    """Encode and decode one tensor."""
    blocks = Blocks([len(values)])
    code = LevelCode(blocks)
    coded, _ = code.encode(by_block(values), bits)
    decoded = code.decode(coded)
    arrived = numpy.empty(len(values), numpy.float32)
    blocks.map(lambda block: numpy.copyto(arrived[block.part], decoded.values(block)))
    return torch.from_numpy(arrived), len(msgspec.msgpack.encode(coded))


def hiveminds_codec(values: Tensor) -> tuple[Tensor, int]:
    """The same with hivemind's `Uniform8BitQuantization`."""
    from hivemind.compression import CompressionInfo, Uniform8BitQuantization

    codec = Uniform8BitQuantization()
    message = codec.compress(values, CompressionInfo.from_tensor(values))
    return codec.extract(message), len(message.buffer)


def time_codec(codec: Codec, weights: int) -> tuple[float, float, float]:
    """Return the CPU seconds, the bits a value and the relative error for Gaussian values."""
    values = torch.randn(weights, generator=torch.Generator().manual_seed(0))
    runs = [Times() for _ in range(3)]
    for times in runs:
        with times.running(threads=1):
            arrived, size_bytes = codec(values)
    error = float((arrived - values).norm() / values.norm())
    return min(times.cpu_s for times in runs), 8 * size_bytes / weights, error
