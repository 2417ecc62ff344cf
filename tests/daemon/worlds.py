"""The driver of the seeded worlds: peers in memory, and the events that happen to them.

Each kind of world draws its own job and events from its seed, and checks its own invariants. A
failed test prints what has happened.

WORLD_SEEDS=100 python -m pytest tests/daemon/test_worlds.py    # tries more seeds
"""

import math
import os
import random

import torch
import trio


def seeds(count, *, first=0):
    """Return the seeds of a test: `count` of them, unless WORLD_SEEDS asks for another number."""
    return range(first, first + int(os.environ.get("WORLD_SEEDS", count)))


def spread(peers):
    """Return the largest distance of a model from the mean of all, relative to that mean."""
    models = torch.stack([peer.model() for peer in peers])
    mean = models.mean(0)
    return float((models - mean).norm(dim=1).max() / mean.norm())


def have_one_model(peers):
    """Whether all peers have the same weights, bit for bit."""
    first, *others = [peer.model() for peer in peers]
    return all(torch.equal(first, other) for other in others)


class World:
    """The running peers, by name. The first one must not crash: the others join through it."""

    def __init__(self, start, seed):
        """`start` is what the fixture `peers` opens."""
        self.start = start
        self.draw = random.Random(seed)
        self.peers = {}
        self._crashed_at = {}

    async def start_peer(self, name, job):
        """Start a daemon in the way of this kind of world, and return its peer."""
        return await self.start(name, job=job)

    async def join(self, name, job=None):
        self.peers[name] = await self.start_peer(name, job)

    def crash(self, name):
        self._crashed_at[name] = trio.current_time()
        self.peers.pop(name).vanish()

    def since_crash_s(self, name):
        return trio.current_time() - self._crashed_at.get(name, -math.inf)

    def log(self, text):
        print(f"{trio.current_time():.2f} s: {text}")

    async def befall(self, name, event, lasts_s):
        """Let an event happen to a peer, and return when it is over."""
        self.log(f"{event}, {name}, {lasts_s} s")
        match event:
            case "join":
                await self.join(name)
            case "crash":
                self.crash(name)
            case "restart":
                self.crash(name)
                await trio.sleep(lasts_s)
                await self.join(name)
            case "learner dies":
                self.peers[name].learner.die()
            case "cut":  # alone, or together with another peer
                self.start.cut_off(name, self.draw.choice(sorted(self.peers)))
                await trio.sleep(lasts_s)
                self.start.cut_off()
            case "pause":
                self.peers[name].job.pause(True)
                await trio.sleep(lasts_s)
                self.peers[name].job.pause(False)
            case _:
                raise ValueError(f"there is no event {event!r}")

    async def approve_members(self):
        """In a secure job, a member that joins later counts only after another approval."""
        for peer in list(self.peers.values()):
            members = [record.peer_id for record in peer.overlay.members.live()]
            await peer.call("job.approve", run=peer.job.run, members=members)
