"""Seeded worlds: peers in memory train while some join, crash, return, pause and are cut off. The
same invariants hold after each event, whatever the job."""

from functools import partial

import pytest
import trio

from learner.job.merging import EQUAL, merging_job
from learner.job.reading import job_from_table
from tests.daemon.worlds import World, have_one_model, seeds, spread

JOBS = {
    "sync": {},
    "async": {"training": {"mode": "async"}},
    "async int8": {"training": {"mode": "async"}, "gossip": {"wire": "int8"}},
    "topk": {"gossip": {"wire": "topk", "fraction": 0.25}},
    "sparse": {"gossip": {"wire": "sparse"}},
    "fragments": {"algorithm": "dpsgd", "gossip": {"fragments": 2}},
    "trackers": {"algorithm": "gt-atc", "optimizer": {"lr": 0.5}},
    "ring": {"gossip": {"topology": "ring"}},
    "changing partners": {  # as drafted for large models
        "algorithm": {"weighting": "samples"},
        "gossip": {"topology": "base-k", "degree": 1, "wire": "int8"},
    },
    "push-sum": {"algorithm": "sgp"},
    "delay": {"training": {"delay": 1, "merge": "end"}},
    "plan": {"algorithm": "scaffold", "plan": {"bits": 4.0}},
    "by the clock": {"training": {"round_s": 0.5, "merge": "end"}},
}
SECURE = {"privacy": {"secure_aggregation": True}, "training": {"min_peers": 3, "rounds": 30}}
NAMES, ROUNDS, WORK_S = "abcde", 60, 0.5
STEPS = {"a": 4, "b": 1, "c": 3, "d": 2, "e": 6}  # that each manages in a round by the clock
HEALED_S = 8.0
LOST_ACCURACY = 0.15  # a peer that begins anew loses 0.7


def job_of(kind):
    table = {"model": {"name": "linear"}, "partition": {"kind": "iid", "parts": 5}}
    table |= SECURE if kind == "secure" else JOBS[kind]
    training = {"rounds": ROUNDS, "local_steps": 2, "evaluate_every": 4, "checkpoint_every": 4}
    training |= table.get("training", {"merge": "end"})
    gossip = {"topology": "complete", **table.get("gossip", {})}
    return job_from_table({**table, "training": training, "gossip": gossip}, source=kind)


def set_speed(learner, steps):
    """Real time would not repeat a run."""
    algorithm = learner._session._algorithm
    if algorithm.clock is not None:
        step_s = algorithm.settings.training.round_s / steps
        algorithm.clock._worked_s = lambda: algorithm.trainer.steps_done * step_s


class HealingWorld(World):
    """One event after the other, and training has to heal after each."""

    def __init__(self, start, seed):
        super().__init__(start, seed)
        self._accuracy = 0.0

    async def start_peer(self, name, job):
        sets_speed = partial(set_speed, steps=STEPS[name])
        return await self.start(
            name,
            job=job,
            work_s=WORK_S * self.draw.uniform(0.8, 1.2),
            prepare=lambda peer: setattr(peer, "on_configured", sets_speed),
        )

    async def happen(self):
        """One event, at any moment of a round."""
        draw = self.draw
        await trio.sleep(draw.uniform(0, WORK_S))
        names = sorted(self.peers)
        absent = sorted({*NAMES} - {*names})
        events = ["restart", "learner dies", "cut", "pause"]
        if absent:
            events.append("join")
        if len(names) > 3:
            events.append("crash")
        event = draw.choice(events)
        name = draw.choice(names[1:])
        lasts_s = draw.choice([0.05, 1.0, 5.0])
        await self.befall(absent[0] if event == "join" else name, event, lasts_s)

    async def check(self):
        """Each peer mixes with all its partners again, blames none, and no training is lost."""
        peers = list(self.peers.values())
        before = {peer.id: len(peer.saw("train.round")) for peer in peers}

        def mixes_with_all(peer):
            rows = peer.saw("train.round")[before[peer.id] :]
            graph = peer.overlay.graph.topology
            wanted = {other for n in range(graph.period) for other in graph.row(peer.id, n)}
            is_known = {record.peer_id for record in peer.overlay.members.live()} >= before.keys()
            mixed = {other for row in rows for other in row["weights"]}
            return is_known and mixed >= wanted & before.keys()

        for peer in peers:
            await peer.until(lambda peer=peer: mixes_with_all(peer), HEALED_S)
            assert not peer.saw("train.failed")
            assert not peer.saw("peer.refused")
        self.check_accuracy()

    def check_accuracy(self):
        accuracy = self.peers["a"].progress.results.metrics.get("accuracy_after") or 0.0
        assert accuracy > self._accuracy - LOST_ACCURACY
        self._accuracy = max(accuracy, self._accuracy)


async def live_through(peers, kind, seed):
    job = job_of(kind)
    async with peers() as start:
        world = HealingWorld(start, f"{kind} {seed}")
        for name in NAMES[:3]:
            await world.join(name, job if name == "a" else None)
        await world.check()
        while (
            max(peer.progress.position.round for peer in world.peers.values())
            < job.training.rounds / 2
        ):
            await world.happen()
            await world.check()
            if job.privacy.secure_aggregation:
                await world.approve_members()
        for peer in world.peers.values():
            await peer.until(lambda peer=peer: peer.progress.state == "finished")
            assert peer.progress.results.metrics["accuracy_after"] > 0.8
        world.check_accuracy()
        if job.training.round_s:
            last = [peer.saw("train.round")[-1] for peer in world.peers.values()]
            assert len({row["effective_steps"] for row in last}) == 1
        if job.privacy.secure_aggregation:
            assert have_one_model(world.peers.values())
        max_spread = 3 * EQUAL[merging_job(job).gossip.wire] if job.merges else 0.2
        assert spread(world.peers.values()) < max_spread


@pytest.mark.parametrize("seed", seeds(1, first=1))
@pytest.mark.parametrize("kind", JOBS)
async def test_every_kind_of_job_heals_after_each_event(peers, kind, seed):
    await live_through(peers, kind, seed)


@pytest.mark.parametrize("seed", seeds(1, first=1))
async def test_a_secure_job_heals_after_each_event_and_ends_with_the_same_bits(peers, seed):
    await live_through(peers, "secure", seed)
