"""Hashes of what each way to exchange computes. Argument: "laboratory" or "nodes".

In the laboratory, the models and the checkpoints' tensors are hashed after every round, also with
faults. At whole nodes in memory, it is the final models, and all that their learners give to send.
"""

import dataclasses
import hashlib
import sys
from pathlib import Path

import torch
import trio
import trio.testing

from daemon.config.settings import Config
from learner.algorithms.scaffold import Scaffold
from learner.job.algorithms import TRAITS
from learner.job.reading import job_from_table
from learner.job.settings import Training
from learner.lab import Conditions, build
from learner.learner import Learner
from overlay.identity.ids import id_of_key
from tests.daemon.conftest import MemoryNetwork, Peer, run_inline

ROUNDS = 14
PEERS = 4
JOB = {
    "model": {"name": f"{__name__}:with_batch_norm"},
    "algorithm": {"name": "scaffold"},
    "partition": {"kind": "dirichlet", "alpha": 0.3, "parts": PEERS},
    "optimizer": {"lr": 0.5},  # so high that `scaffold` damps the changes
    "training": {"rounds": ROUNDS, "local_steps": 3, "batch_size": 16, "min_peers": PEERS},
    "gossip": {"topology": "ring"},
}
if hasattr(Training, "fixed_from"):  # as a run of the last release goes on
    JOB["training"]["batch_norm"] = "local"
DPSGD = {"algorithm": {"name": "dpsgd"}}
SLICED = {"gossip": {"topology": "complete"}, "plan": {"bits": 3.0}}
WAYS = {
    "sliced": SLICED,
    "sliced, dpsgd": SLICED | DPSGD,
    "top-k": DPSGD | {"gossip": {"wire": "topk", "fraction": 0.1}},
    "sparse": DPSGD | {"gossip": {"wire": "sparse", "fraction": 0.1}},
    "ring": {"plan": {"bits": 3.0}},
    "ring, dpsgd in stripes": DPSGD | {"plan": {"bits": 0.6}},
    "whole": {},
}
ONLY_SIMULATED = {
    "whole, with a delay": {"training": {"delay": 1}},
    "derived class": {
        "algorithm": {
            "name": f"{__name__}:Averaged",
            "traits": dataclasses.asdict(TRAITS["scaffold"]),
        }
    },
}
FAULTS = Conditions(loss=0.1, cuts=((4, 7, 0, 1),), leaves=((9, 3),), joins=((12, 3),))
SENDING = ("RunLocal", "Encode", "EncodeSlices", "ReduceSlice")


def with_batch_norm(input_shape, classes):
    layers = torch.nn.Linear(64, 24), torch.nn.BatchNorm1d(24), torch.nn.Linear(24, classes)
    return torch.nn.Sequential(torch.nn.Flatten(), *layers)


class Averaged(Scaffold):
    """Keeps an entry of its own in the memory, and changes one of its base class."""

    def mix(self, mixed):
        super().mix(mixed)
        average = (self.memory.get("average", self.x) + self.x) / 2
        self.memory = self.memory | {"average": average, "momentum": self.memory["momentum"] / 2}


def job_of(changes):
    table = {name: JOB.get(name, {}) | changes.get(name, {}) for name in JOB | changes}
    return job_from_table(table, source="probe")


def hash_of(*parts):
    return hashlib.sha256(b"".join(parts)).hexdigest()[:16]


def bytes_of(tensor):
    return tensor.detach().contiguous().flatten().view(torch.uint8).numpy().tobytes()


def simulate(job, conditions):
    peers = build(job, conditions=conditions)
    stored = []
    for _ in range(ROUNDS):
        peers.step()
        for batch in peers.peer_batches:
            for name, tensor in sorted(batch.state().items()):
                stored += [f"{name} {tensor.dtype} {tensor.shape}".encode(), bytes_of(tensor)]
    return {"models": hash_of(bytes_of(peers.x)), "checkpoints": hash_of(*stored)}


async def train(job, folder):
    network = MemoryNetwork()
    peers = []
    sent.clear()
    async with trio.open_nursery() as nursery:
        for name in "abcd":
            config = Config()
            node = dataclasses.replace(config.node, name=name, data_dir=str(folder / name))
            allowed = dataclasses.replace(config.learner, allow=(job.model.name,))
            config = dataclasses.replace(config, node=node, learner=allowed)
            peers.append(Peer(config, network.line(name), name * 52))
            join = "" if name == "a" else peers[0].overlay.address
            await nursery.start(peers[-1].live, "" if join else id_of_key(b"network"), join)
        for peer in peers:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == PEERS - 1)
        await peers[0].job.spreader.submit(job)
        for peer in peers:
            await peer.until_state("finished")
        models = [bytes_of(peer.model()) for peer in peers]
        nursery.cancel_scope.cancel()
    assert len(sent) >= PEERS * ROUNDS
    return {"models": hash_of(*models), "sent": hash_of(*sorted(sent))}


def recording_answer(learner, command, *arguments, answer=Learner.answer):
    reply, payload = answer(learner, command, *arguments)
    if type(command).__name__ in SENDING and len(payload):
        sent.append(bytes(payload))
    return reply, payload


sent = []
OBSERVED = {}
if sys.argv[2] == "laboratory":
    for way, changes in (WAYS | ONLY_SIMULATED).items():
        OBSERVED[way] = simulate(job_of(changes), Conditions())
        OBSERVED[f"{way}, with faults"] = simulate(job_of(changes), FAULTS)
else:
    trio.to_thread.run_sync = run_inline
    Learner.answer = recording_answer
    for way, changes in WAYS.items():
        clock = trio.testing.MockClock(autojump_threshold=0)
        OBSERVED[way] = trio.run(train, job_of(changes), Path.cwd() / way, clock=clock)
