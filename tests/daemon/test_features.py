"""A peer that computes features for hours: what its owner sees, and what the others do."""

import os
import time

import pytest
import trio

from daemon.job.processes.reach import features_folder, reach_of
from daemon.job.training import features
from gossipd.bases import libraries, storage
from learner.job.bases import feature_folders
from learner.protocol.messages import Configure, Working
from tests import tiny_bases
from tests.counted_bases import counted, job_on, save_pictures
from tests.daemon.conftest import InlineLearner

STEPS, STEP_S = 20, 10.0
TRAINING = {"rounds": 3, "local_steps": 2}


@pytest.fixture
def base(tmp_path, monkeypatch, seldom_heartbeats):
    """A peer whose name begins with "slow" reports STEPS steps before it loads its data."""
    call = InlineLearner.call

    async def slowly(self, command, answer, payload=(), between=None):
        if isinstance(command, Configure) and self._peer.config.node.name.startswith("slow"):
            for done in range(STEPS + 1):
                await between(Working(0, done, STEPS, left_s=(STEPS - done) * STEP_S))
                await trio.sleep(STEP_S)
        return await call(self, command, answer, payload, between)

    monkeypatch.setattr(InlineLearner, "call", slowly)
    monkeypatch.setattr(libraries, "is_installed", lambda library: True)
    monkeypatch.setenv(storage.FOLDERS_VARIABLE, str(tmp_path / "base"))
    with counted():
        yield tiny_bases.files_only(tmp_path / "base")


async def started(start, names, job, tmp_path):
    found = []
    for place, name in enumerate(names):
        source = save_pictures(tmp_path / f"{name}-data", range(10 * place, 10 * place + 10))
        found.append(await start(name, data={"source": source}, learner={"approve": "never"}))
    await found[0].until(lambda: all(len(one.overlay.links) == len(names) - 1 for one in found))
    for peer in found:
        peer.configure_s = 2.0
    await found[0].job.spreader.submit(job)
    await found[-1].until(lambda: found[-1].progress.start.features is not None)
    return found


async def test_the_others_wait_and_all_owners_see_why(peers, base, tmp_path):
    async with peers() as start:
        job = job_on(base, training=TRAINING | {"min_peers": 2})
        a, b, slow = await started(start, ["a", "b", "slow"], job, tmp_path)
        await trio.sleep(5.5 * STEP_S)
        status = await slow.call("node.status")
        assert status["train"]["features"] == {"done": 5, "total": 20, "left_s": 150.0}
        assert "5 of 20, about 2 min left" in status["headline"]["sentence"]
        assert "records of slow" in (await a.call("node.status"))["headline"]["sentence"]
        assert (a.progress.state, b.progress.position.round) == ("waiting", 0)
        for peer in (a, b, slow):
            await peer.until_state("finished")
            assert [one["mixed"] for one in peer.saw("train.round")] == [2, 2, 2]
        assert slow.progress.start.features is None


async def test_pause_and_stop_work_meanwhile_and_let_the_others_begin(peers, base, tmp_path):
    async with peers() as start:
        job = job_on(base, training=TRAINING)
        a, slow = await started(start, ["a", "slow"], job, tmp_path)
        await slow.call("train.pause")
        await a.until_state("finished")
        assert a.local.members.left_out == {slow.id}
        await trio.sleep(3 * STEP_S)
        assert (slow.progress.state, slow.progress.start.features.done) == ("paused", 1)
        await slow.call("train.resume")
        await slow.until(lambda: slow.progress.start.features.done == 2)
        await slow.call("train.stop")
        await trio.sleep(0.1)
        assert slow.progress.state == "stopped"
        assert (slow.progress.start.features, slow.progress.learner_pid) == (None, None)


async def test_a_member_that_may_lie_does_not_hold_up_a_robust_job(
    peers, base, tmp_path, monkeypatch
):
    monkeypatch.setattr(features, "STRAGGLER_S", 4 * STEP_S)
    async with peers() as start:
        job = job_on(base, training=TRAINING, robust={"rule": "median", "liars": 1})
        a, _, _, slow = await started(start, ["a", "b", "c", "slow"], job, tmp_path)
        await a.until(lambda: a.progress.position.round > 0)
        assert 4 <= slow.progress.start.features.done < 8


async def test_features_stay_while_their_job_is_there(peers, base, tmp_path, monkeypatch):
    monkeypatch.setattr(features, "TIDY_S", 5.0)
    async with peers() as start:
        job, source = job_on(base, training=TRAINING), save_pictures(tmp_path / "own", range(10))
        a = await start("a", job=job, data={"source": source})
        await a.until_state("finished")
        used, long_ago = features_folder(a.config, job), time.time() - feature_folders.UNUSED_S
        (unused := used.with_name(64 * "0")).mkdir()  # of another base
        for folder, at in ((used, long_ago + 60), (unused, long_ago - 60)):
            os.utime(folder, (at, at))
        await trio.sleep(11)
        assert [*used.parent.iterdir()] == [used]
        assert used.stat().st_mtime > time.time() - 60

        # Code that a job brings reaches only features of its own.
        codes = [job_on(base, {"name": "net.py:build", "code": f"build = {n}"}) for n in (1, 2)]
        writes = [reach_of(a.config, one, tmp_path / "models").write[1] for one in codes]
        assert len({*writes, str(used)}) == 3
