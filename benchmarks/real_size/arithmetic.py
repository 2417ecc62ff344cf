"""Times the learner's part of an exchange, and the codecs, in this process."""

from __future__ import annotations

import math
import time
import timeit
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import msgspec
import numpy
import torch
from torch import Tensor

from learner.exchange.level_code import LevelCode
from learner.exchange.peer import GossipExchange
from learner.exchange.planned_messages import by_block
from learner.job.forms import ChangesOfJoint, MixingRow
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from learner.kernels.blocks import Blocks
from learner.lab import build
from learner.lab.exchanges import RealExchanges
from learner.lab.run import torch_threads
from learner.protocol.rounds import Encode, Mix, RunLocal
from learner.session.local_model import take_steps

OWNERS = "abcd"
BITS = 3.0
LAYERS = 4
Codec = Callable[[Tensor], tuple[Tensor, int]]  # returns what arrives, and its bytes


def copy_s(weights: int) -> float:
    """Return the least CPU time of one copy of so many float32 values."""
    source, target = numpy.ones((2, weights), numpy.float32)
    timer = timeit.Timer(lambda: numpy.copyto(target, source), timer=time.process_time)
    return min(timer.repeat(9, 1))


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


def time_learners(weights: int, exchanges: int) -> dict[int, list[Times]]:
    """Train a perceptron on the digits at four owners. Return the times to encode, mix and hash,
    for one and for two threads."""
    hidden = [math.isqrt(weights // LAYERS)] * (LAYERS + 1)
    table = {
        "model": {"name": "mlp", "options": {"hidden": hidden}},
        "data": {"source": "digits"},
        "algorithm": "scaffold",
        "partition": {"parts": len(OWNERS)},
        "training": {"local_steps": 1},
        "plan": {"bits": BITS},
    }
    simulation = build(job_from_table(table, source="the benchmark"))
    assert isinstance(simulation, RealExchanges)
    algorithms = simulation.peer_batches
    peers = {name: GossipExchange(algorithms[part], part=part) for part, name in enumerate(OWNERS)}
    results: dict[int, list[Times]] = {1: [], 2: []}
    for round in range(1, exchanges + 2):
        threads = {name: 1 + (round + part) % 2 for part, name in enumerate(OWNERS)}
        times = {name: Times() for name in OWNERS}
        messages = {}
        for algorithm, (name, peer) in zip(algorithms, peers.items(), strict=True):
            command = RunLocal(round, turn=Turn())
            peer.hand_over(take_steps(command, algorithm, peer), command, 1)
            form = ChangesOfJoint(peer.joint.digest)
            with times[name].running(threads[name]):
                _, messages[name] = peer.encode(Encode(round, form, BITS, sender=name))
        digests = set()
        for name, peer in peers.items():
            others = {other: messages[other] for other in OWNERS if other != name}
            row = MixingRow(1, dict.fromkeys(others, 1), form, dict.fromkeys(others, form))
            mix, payload = Mix.of_row(round, row, others, me=name)
            with times[name].running(threads[name]):
                peer.apply(mix, tuple(map(memoryview, payload)))
                digests.add(peer.joint.digest)
            if round > 1:  # the first one touches new memory
                results[threads[name]].append(times[name])
        assert len(digests) == 1
    return results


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
