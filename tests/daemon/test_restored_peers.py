"""Peers in memory that lose their disk, and return from a backup."""

import shutil

import pytest
import trio

from daemon.advice.job_checks import training
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.storage.backup import back_up, restore
from gossipd_study.extension import study_run
from gossipd_study.totals.study_run import OUTSIDE
from overlay.enrolment.messages import Denied
from tests.study.totals.test_approved_records import (
    answered,
    first_run,
    question,
    study_job,
    write_ward,
)

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

NEVER = {"approve": "never"}


def save(peer):
    back_up(peer.config.data_dir, peer.config.data_dir.with_suffix(".tar"))


async def restored(start, peer, **arguments):
    """Replace a peer's data directory by its backup, and start it again."""
    folder = peer.config.data_dir
    peer.vanish()
    await trio.sleep(1)
    shutil.rmtree(folder)
    restore(folder.with_suffix(".tar"), folder)
    return await start(peer.config.node.name, **arguments)


async def test_a_job_that_waits_is_not_said_to_be_covered(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        data = write_ward(tmp_path / "north.csv", 90)
        await north.call("job.repeat")
        await answered(north, south)
        assert "has covered this" in str((await north.call("node.status"))["headline"])
        save(north)
        north = await restored(start, north, by=south, data=data)
        await trio.sleep(5)
        headline = str((await north.call("node.status"))["headline"])
        assert "needs your approval" in headline
        assert "has covered this" not in headline
        with pytest.raises(RpcError, match="first look at it"):
            await north.call("job.repeat")


async def test_a_founder_admits_only_with_new_tickets(peers):
    async with peers(certified=True) as start:
        founder = await start("North")
        ticket = (await founder.call("network.invite", site="South"))["ticket"]
        save(founder)
        south = await start("South", ticket=ticket)
        founder = await restored(start, founder, by=south)
        assert await founder.call("network.tickets") == []
        with pytest.raises(Denied, match="cancelled: ask for a new one"):
            await start("thief", ticket=ticket, by=founder)
        await start("West", site="West", by=founder)
        await founder.until(lambda: len(founder.overlay.members.live()) == 3)


async def test_no_setting_lets_a_job_run_before_its_new_approval(peers, small_job):
    async with peers() as start:
        a = await start("a")
        b = await start("b", learner=NEVER)
        save(b)  # before it has a job
        await a.job.submit(small_job)
        b = await restored(start, b, by=a, learner=NEVER)
        await trio.sleep(60)
        assert (await b.call("job.show"))["restored"]
        assert "restored from a backup" in training(b.job).found
        assert not b.learners
        await b.call("job.approve", run=b.job.run)
        await b.until(lambda: b.learners)
        b.vanish()
        await trio.sleep(1)
        assert not (await start("b", by=a, learner=NEVER)).job.board.unapproved


@pytest.mark.parametrize("is_in_backup", [True, False])
async def test_withdrawals_come_back_from_the_neighbours(peers, small_job, is_in_backup):
    async with peers() as start:
        a = await start("a", job=small_job)
        b = await start("b")
        if not is_in_backup:
            save(b)
        added = await a.catalogue.add(study_job(name="second", closed=False), Terms())
        await b.until(lambda: len(b.catalogue.shown()) == 2)
        await b.catalogue.join(b.catalogue.shown()[1], Terms(joined=True))
        if is_in_backup:
            save(b)
        for job in b.catalogue.shown():
            await b.call("job.withdraw", about=job)
        await trio.sleep(10)
        b = await restored(start, b)
        await trio.sleep(60)
        assert [job.board.withdrawal for job in b.catalogue.shown()] == ["withdrawn"] * 2
        assert b.id in a.progress.withdrawals
        assert b.id in added.local.progress.withdrawals
        await b.call("job.approve", run=b.job.run)
        await trio.sleep(60)
        assert not b.job.board.unapproved
        assert not a.progress.withdrawals


async def test_totals_after_the_backup_are_not_forgotten(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=False), later=True)
        save(south)
        write_ward(tmp_path / "south.csv", 100)
        await north.call("job.repeat")
        await answered(north, south)
        data = write_ward(tmp_path / "south.csv", 101)  # 41 more than the backup knows of
        south = await restored(start, south, data=data, learner=NEVER)
        await north.call("job.repeat")
        change = await question(south)
        assert "cannot tell which totals it has sent" in change["text"]
        assert change["needs_owner"]
        await south.call("job.approve", run=south.job.run, data_digest="")
        assert await question(south) == change, "approving the job has not approved the totals"
        await south.call("job.approve", run=south.job.run, data_digest=change["digest"])
        assert (await answered(north, south))["records"] == 161
        write_ward(tmp_path / "south.csv", 140)
        await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 200, "the owner is asked only once"


async def test_a_restored_founders_repeat_is_no_approval_of_its_totals(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        save(north)
        north = await restored(start, north, by=south, data=write_ward(tmp_path / "north.csv", 90))
        await trio.sleep(20)
        with pytest.raises(RpcError, match="restored from a backup"):
            await north.call("job.repeat")
        await north.call("job.approve", run=north.job.run)
        assert "cannot tell which totals" in (await north.call("job.repeat"))["approval"]
        await north.call("job.approve", run=north.job.run)
        assert (await answered(north, south))["records"] == 150
        write_ward(tmp_path / "north.csv", 120)
        assert "approval" not in await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 180


async def test_a_site_reads_that_its_backup_lacks_the_last_answer(peers, tmp_path):
    async with peers() as start:
        north = await start("North", job=study_job(), data=write_ward(tmp_path / "north.csv", 60))
        data = write_ward(tmp_path / "south.csv", 60)
        south = await start("South", data=data)
        await south.until(lambda: south.job.run)
        save(south)
        await south.call("job.approve", run=south.job.run)
        await answered(north, south)
        south = await restored(start, south, data=data)
        await question(south)
        await south.call("job.approve", run=south.job.run)
        await trio.sleep(20)
        headline = (await south.call("node.status"))["headline"]
        assert "backup lacks their answer" in headline["sentence"]
        assert "job repeat" in headline["advice"]


async def test_an_earlier_restore_is_not_blamed_for_another_members_answer(peers, tmp_path):
    async with peers(certified=True) as start:
        north = await start("North", job=study_job(), data=write_ward(tmp_path / "north.csv", 60))
        data = write_ward(tmp_path / "south.csv", 60)
        south = await start("South", site="South", data=data)
        await south.until(lambda: south.job.run)
        await south.call("job.approve", run=south.job.run)
        await answered(north, south)
        south.vanish()
        await north.call("network.revoke", peer=south.id)
        successor = await start("successor", site="South", by=north, data=data)
        save(successor)
        successor = await restored(start, successor, by=north, data=data)
        await trio.sleep(20)
        study = study_run(successor.job)
        assert study.group.own == "South"
        assert study.stage().reason == OUTSIDE


async def test_a_scripts_totals_wait_too(peers):
    statistics = {"only": True, "script": True}
    job = study_job(
        closed=False, model={"name": "script"}, data={"source": "none"}, statistics=statistics
    )
    async with peers() as start:
        north = await start("North", job=job)
        south = await start("South")
        await south.until(lambda: south.job.run)
        save(south)
        south = await restored(start, south)
        assert "cannot tell which totals" in (await question(south))["text"]
        await south.call("job.approve", run=south.job.run)
        async with trio.open_nursery() as nursery:
            for peer in (north, south):
                nursery.start_soon(study_run(peer.job).total_for_script, 0, bytes(8), "")
        await north.job.submit(job)
        await trio.sleep(5)
        assert not south.job.obstacle
