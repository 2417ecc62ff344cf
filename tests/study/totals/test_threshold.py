"""A study's lower threshold holds only where each owner expressly approves it; peers in memory."""

import pytest
import trio

from cli.control.approval import ask_about_threshold
from daemon.advice.consent import what_was_read
from daemon.control.errors import RpcError
from daemon.storage import audit
from gossipd_study.totals.integers import TotalFailed
from gossipd_study.totals.threshold import threshold_for_totals
from tests.study.totals.test_approved_records import (
    answered,
    question,
    study_job,
    write_ward,
)

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

JOB = study_job(statistics={"only": True, "regression": "logistic", "least_records": 1})


async def begin(start, folder, **settings):
    north = await start("North", job=JOB, data=write_ward(folder / "north.csv", 60))
    south = await start("South", data=write_ward(folder / "south.csv", 60), **settings)
    await south.until(lambda: south.job.run)
    return north, south


async def threshold(peer):
    return await threshold_for_totals(peer.job.local, JOB, peer.job.run)


async def test_an_express_approval_is_logged_and_holds_for_one_run(peers, tmp_path):
    async with peers() as start:
        north, south = await begin(start, tmp_path)
        shown = await south.call("job.show")
        assert "a single patient" in shown["lower_threshold"]["text"]
        assert ask_about_threshold(shown, lambda _: "") == {}
        consent = ask_about_threshold(shown, lambda _: "y")
        with pytest.raises(RpcError, match="does not ask for the threshold 5"):
            await south.call("job.approve", run=south.job.run, least_records=5)
        await south.call("job.approve", run=south.job.run, later=True, **consent)
        answer = await answered(north, south)
        assert answer["least_records"] == 1
        assert "The threshold 1 held" in answer["notes"][0]
        entries, _ = audit.read(south.job.config.peer_dir)
        assert "1, approved" in [entry["details"].get("lower_threshold") for entry in entries]

        await north.job.submit(JOB)
        assert await question(south) is None
        write_ward(tmp_path / "south.csv", 61)
        await south.call("job.approve", run=south.job.run, later=True, **consent)
        assert (await question(south))["needs_owner"], "one new record is still a small change"


async def test_an_ordinary_or_standing_approval_keeps_the_owners_threshold(peers, tmp_path):
    async with peers() as start:
        north, south = await begin(start, tmp_path)
        arguments = what_was_read(await south.call("job.show"))
        await south.call("job.approve", run=south.job.run, later=True, **arguments)
        assert "not every owner approved" in (await answered(north, south))["notes"][0]
        with pytest.raises(RpcError, match="have begun with your own threshold"):
            await south.call("job.approve", run=south.job.run, least_records=1)
        await north.call("job.repeat")
        assert (await answered(north, south))["least_records"] == 10
        board = south.job.board
        assert not board.approval_by_submission(board.proposal(JOB)).lowered_for


async def test_an_owner_who_is_never_asked_keeps_its_threshold(peers, tmp_path):
    async with peers() as start:
        north, south = await begin(start, tmp_path, learner={"approve": "never"})
        assert (await answered(north, south))["least_records"] == 10


async def test_the_threshold_outlives_a_restart_but_not_the_approval(peers, tmp_path):
    async with peers() as start:
        north, south = await begin(start, tmp_path)
        north.vanish()
        await south.call("job.approve", run=south.job.run, least_records=1)
        assert await threshold(south) == 1
        south.vanish()
        await trio.sleep(1)
        south = await start("South", data=write_ward(tmp_path / "south.csv", 60))
        assert await threshold(south) == 1
        await south.call("job.withdraw")
        await south.call("job.approve", run=south.job.run)
        with pytest.raises(TotalFailed, match="no longer approve"):
            await threshold(south)
