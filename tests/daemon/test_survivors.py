"""Seeded worlds of whole nodes: most members crash or are cut off for days while they train. The
survivors count exactly each other, and finish with one model."""

import random

import pytest
import trio

from learner.job.merging import EQUAL
from learner.job.reading import job_from_table
from tests.daemon.worlds import seeds, spread

ROUNDS, WORK_S = 60, 2.0


@pytest.fixture(autouse=True)
def _months_of_virtual_time(monkeypatch):
    monkeypatch.setattr("tests.daemon.conftest.VIRTUAL_LIMIT_S", 61 * 86400.0)


def job_for(count):
    training = {"rounds": ROUNDS, "local_steps": 2, "evaluate_every": 20, "merge": "end"}
    table = {"model": {"name": "linear"}, "partition": {"kind": "iid", "parts": count}}
    return job_from_table({**table, "training": training}, source="survivors")


async def until_they_count_each_other(peers):
    ids = {peer.id for peer in peers}
    await peers[0].until(lambda: all(set(p.overlay.table.live_ids()) == ids for p in peers), 120.0)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("failure", ["crash", "silence", "outage"])
async def test_the_survivors_finish_with_one_model(peers, clock, failure, seed):
    draw = random.Random(f"{failure} {seed}")
    names = [f"peer{number}" for number in range(draw.randint(9, 14))]
    async with peers() as start:
        nodes = {}
        for name in names:
            job = None if nodes else job_for(len(names))
            nodes[name] = await start(name, job=job, work_s=WORK_S)
        await until_they_count_each_other(list(nodes.values()))
        await trio.sleep(draw.uniform(3, 6) * WORK_S)
        kept = draw.sample(names, draw.randint(2, 4))
        lost = [name for name in names if name not in kept]
        if failure == "silence":
            start.cut_off(*lost)
        for name in lost:
            nodes.pop(name).vanish()
        survivors = list(nodes.values())
        if failure == "outage":
            await until_they_count_each_other(survivors)
            start.cut_off(kept[0])
            await until_they_count_each_other([nodes[kept[0]]])
            await until_they_count_each_other([nodes[name] for name in kept[1:]])
            clock.jump(draw.uniform(2, 60) * 86400)
            await trio.sleep(WORK_S)
            assert all(peer.overlay.table.former for peer in survivors)
            start.cut_off()
        await until_they_count_each_other(survivors)
        for peer in survivors:
            await peer.until(lambda peer=peer: peer.progress.state == "finished")
            assert peer.progress.results.metrics["accuracy_after"] > 0.8
        assert spread(survivors) < 3 * EQUAL["fp32"]
