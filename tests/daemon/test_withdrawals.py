"""A site declines or withdraws; peers in memory."""

import errno
import sqlite3
from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest
import trio

from cli.control import runs as study
from daemon.advice.result_headlines import beyond_totals
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.job.posting import withdrawals
from daemon.migration import VERSION
from daemon.reader import open_reader
from gossipd_study.learner_commands import StudyCommands
from learner.job.settings import Partition, Privacy, Study
from overlay.transfer.data_link import FetchFailed

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

SITES = ("North", "South", "West")
METHODS = {"job.decline": "has declined", "job.withdraw": "has withdrawn"}


@pytest.fixture
def job(small_job):
    training = replace(small_job.training, rounds=3, local_steps=1, min_peers=2)
    return replace(
        small_job, training=training, study=Study(sites=SITES), partition=Partition("iid", 8)
    )


async def founded(start, job, *names, **options):
    sites = [await start("North", job=job, **options)]
    await sites[0].until(lambda: sites[0].credentials.site)
    for name in names:
        sites.append(await start(name, site=name, **options))
        await sites[-1].until(lambda: sites[-1].job.run)
    return sites


async def restarted(start, peer, **options):
    peer.vanish()
    await trio.sleep(1)
    return await start(peer.config.node.name, **options)


async def until_site(peer, name, state):
    def is_shown():
        start = peer.progress.start
        return (name, state) in [(site.name, site.state) for site in start.roster + start.others]

    await peer.until(is_shown)


async def headline(peer):
    return "{sentence} {advice}".format(**(await peer.call("node.status"))["headline"])


@pytest.mark.parametrize("method", METHODS)
async def test_only_an_express_approval_takes_a_site_back(peers, job, method):
    async with peers(certified=True) as start:
        north, south = await founded(start, job, "South")
        await south.call("job.approve", run=south.job.run, later=True)
        assert (await south.call(method))["is_sent"]
        south = await restarted(start, south, learner={"approve": "never"})
        await start("West", site="West")
        run = (await north.job.submit(job)).run
        await south.until(lambda: south.job.run == run)
        await south.call("train.start")
        await south.call("job.join", name=run)
        await until_site(north, "South", METHODS[method])
        await trio.sleep(30)
        assert not south.learners
        assert not south.job.board.approval.kind
        assert METHODS[method] in await headline(south)
        assert "gossipctl job begin --without South" in await headline(north)

        await south.call("job.approve", run=run)
        await south.until_state("finished")
        await until_site(north, "South", "ready")
        assert not (await restarted(start, south)).job.board.withdrawal


async def test_the_others_remember_it_offline_and_go_on_without_the_site(peers, job):
    async with peers(certified=True) as start:
        north, south = await founded(start, job, "South")
        await south.call("job.decline")
        await until_site(north, "South", "has declined")
        assert (await north.call("job.list"))["jobs"][0]["trainers"] == ["North"]
        south.vanish()
        north = await restarted(start, north)
        west = await start("West", site="West", by=north)
        await until_site(west, "South", "has declined")
        assert (await north.call("job.repeat"))["dropped"] == ["South"]
        await north.until_state("finished")
        assert "South" not in await headline(north)


@pytest.mark.parametrize("is_secure", [False, True])
async def test_no_weights_leave_after_a_withdrawal_in_training(peers, job, is_secure):
    training = replace(job.training, rounds=1000, min_peers=3)
    job = replace(job, training=training, privacy=Privacy(secure_aggregation=is_secure))
    async with peers(certified=True) as start:
        north, south, _ = await founded(start, job, "South", "West", work_s=10)
        await south.until(lambda: south.progress.position.round >= 2)
        await trio.sleep(3)
        sent_bytes = south.local.bytes_sent
        await south.call("job.withdraw")
        assert south.progress.learner_pid is None
        await trio.sleep(60)
        assert south.local.bytes_sent == sent_bytes > 0
        text = await headline(north)
        assert text.startswith("South has withdrawn. Training waits.")
        assert ("Too few sites" if is_secure else "repeat the study without South") in text


async def test_stored_totals_are_no_longer_served(peers, job, monkeypatch):
    sites = []

    def answer(self, group):
        yield np.array([1])
        if group.sites[group.own] == "South":
            sites[1].job.pause(True)
        yield np.array([2])

    monkeypatch.setattr(StudyCommands, "_answer", answer)
    job = replace(job, study=Study(sites=SITES, evaluation="held-out"))
    async with peers(certified=True) as start:
        sites += await founded(start, job, "South", "West")
        north, south, _ = sites
        await south.until(lambda: south.local.paused)
        await trio.sleep(1)
        request = (south.id, south.job.run, "total", 0)
        assert await north.overlay.fetch(*request, check=lambda offer: None)
        await south.call("job.withdraw")
        with pytest.raises(FetchFailed, match="does not take part"):
            await north.overlay.fetch(*request, check=lambda offer: None)
        await until_site(north, "South", "has withdrawn")
        assert "totals wait" in await headline(north)
        assert "South (has withdrawn)" in (await north.call("job.results"))["reason"]


async def test_a_founder_who_has_withdrawn_can_let_the_others_go_on(peers, job):
    async with peers(certified=True) as start:
        north, south = await founded(start, job, "South")
        await north.call("job.withdraw")
        learners = len(north.learners)
        await start("West", site="West")
        answer = await north.call("job.begin", without=["North"])
        assert "still takes no part" in study.begun(answer)
        await south.until_state("finished")
        assert len(north.learners) == learners


async def test_it_works_without_a_daemon(peers, job, tmp_path_factory):
    async with peers(certified=True) as start:
        north, south = await founded(start, job, "South")
        await south.call("job.approve", run=south.job.run)
        south.vanish()
        await trio.sleep(1)
        with closing(sqlite3.connect(south.config.data_dir / "state.db")) as database:
            database.execute(f"PRAGMA user_version = {VERSION}")  # as a real daemon's
        async with open_reader(south.config, tmp_path_factory.mktemp("reader")) as reader:
            answer = await (await reader.methods(""))["job.withdraw"].handler()
        assert not answer["is_sent"]
        south = await start("South")
        await until_site(north, "South", "has withdrawn")
        assert not south.learners
        assert not south.job.board.approval.run


async def test_a_full_disk_stops_the_job_and_is_reported(peers, job, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(withdrawals, "write_secret", fail)
    async with peers() as start:
        north = await start("North", job=job)
        await north.until_state("waiting")
        with pytest.raises(RpcError, match="holds only until gossipd stops"):
            await north.call("job.withdraw")
        await north.until_state("stopped")


async def test_copies_are_deleted_only_when_asked_and_no_job_uses_them(peers, job, tmp_path):
    own = tmp_path / "elsewhere" / "uploads" / ("1" * 32) / "own.csv"
    upload = tmp_path / "North" / "uploads" / ("0" * 32) / "ward.csv"
    features = tmp_path / "North" / "features" / ("0" * 64) / "vectors"
    radiomics = tmp_path / "North" / "features" / "radiomics" / "a.csv"
    for file in (own, upload, features, radiomics):
        file.parent.mkdir(parents=True)
        file.write_text("a,b\n1,2\n")
    async with peers() as start:
        north = await start("North", job=job, data={"source": f"csv:{upload}"})
        second = await north.catalogue.add(replace(job, name="second"), Terms())
        third = await north.catalogue.add(replace(job, name="third"), Terms(data=f"csv:{own}"))
        answer = await north.call("job.withdraw", delete=True)
        assert answer["stays"][-1] == "For second: the copy of ward.csv."
        assert not features.exists()
        assert not second.board.withdrawal

        assert (await north.call("job.withdraw", second))["copies"] == ["the copy of ward.csv"]
        assert upload.exists()
        await north.call("job.withdraw", third, delete=True)
        assert not upload.exists()
        assert own.exists()
        assert radiomics.exists()
        assert (await north.catalogue.join(second, Terms(joined=True))).board.withdrawal


async def test_a_deletion_names_a_damaged_database_that_stays(peers, job):
    async with peers() as start:
        north = await start("North", job=job)
        damaged = north.config.data_dir / "state.db.damaged-20260101-120000"
        damaged.write_bytes(b"digests")
        answer = await north.call("job.withdraw", delete=True)
        assert answer["stays"][-1].endswith(f"Delete it yourself: {damaged}")
        assert damaged.exists()


async def test_a_deletion_names_the_personal_tensors_that_stay(peers, job):
    async with peers() as start:
        north = await start("North", job=job)
        assert "personal" not in str((await north.call("job.copies"))["stays"])
        checkpoints = north.config.data_dir / "checkpoints"
        head = checkpoints / "1-0123456789abcdef" / "personal" / "last.safetensors"
        head.parent.mkdir(parents=True)
        head.touch()
        answer = await north.call("job.withdraw", delete=True)
        assert answer["stays"][-1].endswith(f"yourself: {checkpoints / '*' / 'personal'}")
        assert head.exists()


async def test_the_status_lists_a_member_outside_the_roster(peers, job):
    async with peers(certified=True) as start:
        (north,) = await founded(start, job)
        await start("Company")
        await until_site(north, "Company", "ready")
        roster = (await north.call("train.status"))["roster"]
        assert ("not on the roster", "Company: trains too") in study.roster(roster)
        for name in SITES[1:]:
            await start(name, site=name)
        await north.until_state("finished")
        assert str(beyond_totals(north.job)) == (
            "4 sites have trained the model; the figures leave out Company."
        )
        assert (await north.call("job.repeat", add=["East"]))["sites"] == [*SITES, "East"]
