"""A job that waits for people holds no turn."""

import dataclasses

import pytest
import trio

from daemon.advice.headline import headline
from daemon.catalogue import Terms
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.training.people import GRACE_S
from daemon.job.training.places import Places
from learner.job.sections.study import Study
from learner.protocol.messages import RunLocal
from tests.daemon.advice.test_failing_learner import Always
from tests.daemon.catalogue.test_catalogue import FIRST, SECOND, of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
NEEDS_TWO = dataclasses.replace(FIRST, training=dataclasses.replace(FIRST.training, min_peers=2))
STUDY = dataclasses.replace(FIRST, study=Study(sites=("a", "b")))


@pytest.fixture(autouse=True)
def turn_of_the_first_job(monkeypatch):
    monkeypatch.setattr(Places, "time_slice", 0)


@pytest.mark.parametrize(("job", "reason"), [(NEEDS_TWO, "at least 2"), (STUDY, "waits for b")])
async def test_a_job_gives_way_until_its_partner_comes(peers, job, reason):
    async with peers() as start:
        a = await start("a", job=job, work_s=5.0)
        await a.catalogue.add(SECOND, Terms())
        await a.until(lambda: of(a).local.progress.state == "training", 2 * GRACE_S)
        await a.until(lambda: a.progress.status.gives_way)
        assert reason in headline(a.node, a.job).sentence
        await start("b", work_s=5.0)
        await a.until(lambda: a.progress.state == "training")


async def test_a_paused_job_gives_way_until_it_is_resumed(peers):
    async with peers() as start:
        a = await start("a", job=FIRST, work_s=5.0)
        await a.catalogue.add(SECOND, Terms())
        await a.until(lambda: a.progress.state == "training")
        await a.call("train.pause")
        await a.until(lambda: of(a).local.progress.state == "training", 3 * GRACE_S)
        await a.call("train.resume")
        await a.until(lambda: a.progress.state == "training", 2 * GRACE_S)


async def test_a_job_whose_data_fail_gives_way_until_its_owner_acts(peers):
    async with peers() as start:
        a = await start("a", job=FIRST, work_s=5.0)
        await a.until(lambda: a.progress.state == "training")
        a.faults = Always(a, {RunLocal: LearnerFailed("data", "no such file")})
        await a.catalogue.add(SECOND, Terms())
        await a.until(lambda: a.progress.status.gives_way, 200)
        assert "no such file" in str(a.progress.reason)
        a.faults = {}
        await trio.sleep(GRACE_S)
        await a.call("train.start")
        await a.until(lambda: a.progress.state == "training", 2 * GRACE_S)
