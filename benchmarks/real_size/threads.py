"""Measures how much of a script's round the learner computes outside its worker threads.

A real learner runs in this thread, and a script in another process. The partners' messages are
copies of the learner's own. CPU times need no free cores, so a small machine shows the share too.
"""

from __future__ import annotations

import multiprocessing
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import torch
from torch import nn

import gossipd
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from learner.job.streaming import WHOLE, Fragment, Stream
from learner.lab.run import torch_threads
from learner.learner import Learner
from learner.protocol.channel import Buffer, Received
from learner.protocol.messages import Configure, Failed, Message
from learner.protocol.rounds import Contribution, Mix, RunLocal
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    FoundHistory,
    ReduceSlice,
    SlicesEncoded,
)
from learner.slices.commands import encoded_event
from learner.slices.history import count_parts

BITS = 3.0
LAYERS = 40
FRAGMENTS = 8
DAMPING = 0.5  # what the partners announce, so that each turn is shortened
WARM_UP_ROUNDS = 3  # they touch new memory, and lack a correction or the damping
ENDLESS = 1000  # rounds
# What a script imports. That takes several seconds, so all scripts are copies of one process that
# has done it. An optimizer imports PyTorch's compiler.
PRELOADED = [__name__, "gossipd.attaching", "torch._dynamo"]


@dataclass(frozen=True, slots=True)
class Way:
    """A way to exchange."""

    algorithm: str = "scaffold"
    is_compressed: bool = True
    fragments: int = 1
    owners: int = 2


WAYS = {
    "streamed": Way(fragments=FRAGMENTS),
    "streamed, 32 owners": Way(fragments=FRAGMENTS, owners=32),
    "compressed": Way(),
    "uncompressed": Way(is_compressed=False),
    "uncompressed, dpsgd": Way("dpsgd", is_compressed=False),
}


@dataclass(slots=True)
class CpuTimes:
    """The learner's CPU time."""

    all_s: float = 0.0
    main_thread_s: float = 0.0


def measure(way: Way, weights: int, *, rounds: int, threads: int = 2) -> CpuTimes:
    """Return the mean of some rounds."""
    with torch_threads(threads), _open_owner(way, weights) as owner:
        for round in range(1, WARM_UP_ROUNDS + 1):
            owner.run_round(round)
        times = owner.times = CpuTimes()
        for round in range(WARM_UP_ROUNDS + 1, WARM_UP_ROUNDS + rounds + 1):
            owner.run_round(round)
    return CpuTimes(times.all_s / rounds, times.main_thread_s / rounds)


def _train(weights: int, folder: str) -> None:
    """Be a script whose steps change every weight."""
    torch.set_num_threads(1)
    torch.manual_seed(0)
    model = nn.ParameterList(torch.randn(weights // LAYERS) for _ in range(LAYERS))
    gradients = [torch.randn_like(parameter) for parameter in model]
    optimizer = torch.optim.SGD(model.parameters(), lr=1e-3)
    while not (Path(folder) / "control.script").exists():
        time.sleep(0.05)
    peer = gossipd.attach(model, optimizer, data_dir=folder)
    while not peer.finished:
        for parameter, gradient in zip(model, gradients, strict=True):
            parameter.grad = gradient
        optimizer.step()


def _start_script(weights: int, folder: str) -> BaseProcess:
    if sys.platform == "win32":  # it cannot copy a process
        context = multiprocessing.get_context("spawn")
    else:
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(PRELOADED)
    script = context.Process(target=_train, args=(weights, folder))
    script.start()
    return script


@contextmanager
def _open_owner(way: Way, weights: int) -> Iterator[_Owner]:
    table: dict[str, Any] = {
        "model": {"name": "script"},
        "algorithm": way.algorithm,
        "training": {"local_steps": way.fragments, "rounds": ENDLESS, "min_peers": 1},
        "plan": {"auto": False},
    }
    if way.is_compressed:
        table["plan"] = {"bits": BITS, "fragments": way.fragments}
    with tempfile.TemporaryDirectory() as folder:
        script = _start_script(weights, folder)
        owner = _Owner(way, weights)
        try:
            owner.ask(
                Configure(
                    job=job_from_table(table, source="the benchmark").to_json(),
                    source="",
                    data_dir="",
                    part=0,
                    checkpoint_dir=f"{folder}/checkpoints",
                    resume=False,
                    threads=0,
                    script_socket=f"{folder}/control.script",
                )
            )
            yield owner
        finally:
            script.kill()
            script.join()
            owner.learner.close()


class _Owner:
    """Gives a learner the commands that its daemon would."""

    def __init__(self, way: Way, weights: int) -> None:
        self.learner = Learner()
        self.times = CpuTimes()
        self._way = way
        self._parts = tuple(part % way.owners for part in range(count_parts(weights)))
        self._last_message: bytearray | None = None

    def ask(
        self, command: Message, payload: Received = (), *, is_timed: bool = True
    ) -> tuple[Message, Buffer]:
        """Return the learner's reply and its payload."""
        all_s = time.process_time()
        main_thread_s = time.thread_time()
        reply, data = self.learner.answer(command, payload)
        if is_timed:
            self.times.all_s += time.process_time() - all_s
            self.times.main_thread_s += time.thread_time() - main_thread_s
        assert not isinstance(reply, Failed), reply
        return reply, data

    def run_round(self, round: int) -> None:
        """Let the script take a turn, and exchange all weights once."""
        count = self._way.fragments
        if not self._way.is_compressed:
            self._mix_whole(round)
        elif round == 1 or count == 1:
            self.ask(RunLocal(round, turn=Turn()))
            if round == 1:
                self.ask(FoundHistory())
            self._exchange(round, WHOLE if count == 1 else Fragment(count - 1, count))
        else:
            position: Stream | None = Stream(count, count, drains=False)
            while position is not None:
                leg = position.leg(turn_steps=count, later_steps=ENDLESS)
                self.ask(RunLocal(round, turn=Turn(), leg=leg))
                position = position.following()
                self._exchange(round if position is None else round - 1, leg.fragment)

    def _mix_whole(self, round: int) -> None:
        """The partner's message is the learner's last one. An equal one would not count."""
        _, sent = self.ask(RunLocal(round))
        message = bytearray(sent)
        partner = Contribution("partner", 0.5)
        command = Mix(round, Contribution("me", 0.5), (partner,), damping=DAMPING)
        self.ask(command, (memoryview(self._last_message or message),))
        self._last_message = message

    def _exchange(self, round: int, fragment: Fragment) -> None:
        parts = self._parts
        reply, payload = self.ask(EncodeSlices(parts, BITS, is_last=False, fragment=fragment))
        assert isinstance(reply, SlicesEncoded)
        results = []
        for number, change in enumerate(encoded_event(reply, payload).payloads):
            is_own = number == 0  # the other slices are the partners' work
            senders = self._way.owners if is_own else 2
            sizes = (len(change),) * senders
            command = ReduceSlice(parts, number, BITS, sizes, (1,) * senders, fragment=fragment)
            _, result = self.ask(command, (memoryview(change),) * senders, is_timed=is_own)
            results.append(memoryview(result))
        slices = tuple(range(len(results)))
        reducers = tuple(
            Contribution(str(number), 0.0, size_bytes=len(results[number])) for number in slices
        )
        layout = EntryLayout(parts, slices, counted=slices, fragment=fragment)
        entry = Mix(round, Contribution("me", 0.0), reducers, entry=layout, damping=DAMPING)
        self.ask(entry, tuple(results))
