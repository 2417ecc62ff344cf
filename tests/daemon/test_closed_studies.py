"""Only the sites of a closed study train and get anything; peers in memory."""

from dataclasses import replace

import pytest
import trio

from daemon.catalogue import Terms
from daemon.job.exchange.inbox import NEWEST
from daemon.job.state.messages import NOTES
from daemon.job.state.topics import RECORDS
from learner.job.settings import Partition, Study
from overlay.transfer.data_link import FetchFailed
from tests.daemon.test_rosters import (
    ASKS,
    approve,
    changed,
    finished,
    founded,
    headline,
    refusal,
    states,
    until_roster,
)

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.fixture
def job(small_job):
    study = Study(sites=("North", "South"), closed=True)
    small_job = changed(small_job, rounds=2, local_steps=1, evaluate_every=2)
    return replace(small_job, study=study, partition=Partition("iid", 8))


def heard_about_run(job):
    topics = {notice.topic for notice in job.notices.table if notice.run}
    return topics - {"merge", "order"}


async def test_another_member_gets_nothing_even_if_it_asks(peers, job):
    async with peers(certified=True) as start:
        [north] = await founded(start, job)
        other = await start("South", **ASKS)  # a name is no certificate
        south = await start("pc 2", site="South")
        await finished([north, south])
        shown = await other.call("job.show")
        assert (shown["outside"], shown["unapproved"]) == (True, "")
        await approve(other)
        await trio.sleep(10)
        assert not other.learners
        assert not heard_about_run(other.job)
        assert "The study is closed" in await headline(other)
        assert states(other) == {"North": "not shown", "South": "not shown"}
        for stream in ("model", "round", "tensors", "total"):
            with pytest.raises(FetchFailed, match="the study is closed"):
                await other.overlay.fetch(south.id, south.job.run, stream, NEWEST, check=print)
        claim = other.job.notices.signed(RECORDS.name, "999999", run=north.job.run)
        other.overlay.send_note(north.id, NOTES.encode(claim))
        await trio.sleep(2)
        assert other.id not in {
            n.peer for n in north.job.notices.about(RECORDS.name, north.job.run)
        }


async def test_a_further_site_needs_a_version_that_all_approve(peers, job):
    async with peers(certified=True) as start:
        north, south, west = await founded(start, job, "South", "West", **ASKS)
        await south.until(lambda: south.job.run)
        await south.call("job.approve", run=south.job.run, later=True)
        await finished([north, south])
        assert not west.learners
        assert "West gets its model" in await refusal(north, "job.repeat", continues=True)
        repeat = await north.call("job.repeat")
        await approve(west, repeat["run"])
        await until_roster([north, west], South="has not approved", West="ready")
        assert "to West too" in south.job.board.unapproved
        await approve(south)
        await finished([north, south, west], repeat["run"])
        await north.call("job.repeat", without=["West"])
        assert not (await north.call("job.repeat"))["added"]
        assert (await north.call("job.repeat", add=["West"]))["added"] == ["West"]


async def test_opening_a_study_asks_the_owner_of_a_script(peers, job):
    job = replace(job, model=replace(job.model, name="script"), partition=Partition("none"))
    statistics = replace(job.statistics, only=True, script=True)
    job = replace(job, statistics=statistics, data=replace(job.data, source="none"))
    async with peers(certified=True) as start:
        north, south = await founded(start, job, "South")
        await until_roster([north], South="ready")
        await north.job.submit(replace(job, study=replace(job.study, closed=False)))
        await south.until(lambda: "any member" in south.job.board.unapproved)


async def test_a_notice_that_overtakes_its_job_is_not_passed_on(peers):
    async with peers() as start:
        a, b, c = [await start(name) for name in "abc"]
        await b.until(lambda: len(b.overlay.links) == 2)
        early = a.job.notices.signed(RECORDS.name, "80", run="1-0123456789abcdef")
        a.overlay.send_note(b.id, NOTES.encode(early))
        await trio.sleep(5)
        assert heard_about_run(b.job) == {RECORDS.name}
        assert not heard_about_run(c.job)


async def test_a_closed_study_beside_an_open_job(peers, job):
    async with peers() as start:
        north = await start("North", job=replace(changed(job, min_peers=3), study=Study()))
        south = await start("South")
        other = await start("other")
        await finished([north, south, other])
        jobs = [await north.catalogue.add(replace(job, name="closed"), Terms())]
        for peer in (other, south):
            await peer.until(lambda peer=peer: len(peer.catalogue.shown()) == 2)
            jobs.append(await peer.catalogue.join(peer.catalogue.shown()[1], Terms(joined=True)))
        wanted = ["finished", "idle", "finished"]
        await north.until(lambda: [job.local.progress.state for job in jobs] == wanted)
        assert not heard_about_run(jobs[1])
