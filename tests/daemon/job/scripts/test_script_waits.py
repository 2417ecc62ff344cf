"""A script that waits is told for whom, why, and what to type."""

import pytest

from daemon.job.state.topics import REASON
from learner.job import reasons
from learner.job.reading import job_from_table
from overlay.machine.versions import VersionConflict
from tests.daemon.test_scripts import linked, script_job, script_of

NO_LEARNER = {"learner": {"enabled": False}}


async def wait_at(peer):
    return (await peer.call("train.status"))["script_wait"]


async def test_a_founder_reads_who_is_missing_and_what_that_owner_types(peers, monkeypatch):
    async with peers(certified=True) as start:
        ann = await start("ann")
        script = script_of(ann, 0)
        await ann.job.submit(script_job(min_peers=2))
        await ann.until_state("waiting")
        assert "gossipctl invite" in await wait_at(ann)

        bob = await start("bob", **NO_LEARNER)  # so that the test can give its reasons
        await bob.until(lambda: bob.job.run == ann.job.run)
        for code, remedy in (
            (reasons.NO_SCRIPT, "script.log"),
            (reasons.FAILED, "gossipctl status"),
            (reasons.STOPPED, "gossipctl train start"),
            ("\x1b[2J", "gossipctl status"),
        ):
            bob.job.notices.publish(REASON, code, run=bob.job.run)
            await ann.until(
                lambda code=code: ann.job.notices.read(REASON, ann.job.run).get(bob.id) == code
            )
            await ann.until(lambda: bob.id in ann.local.members.left_out)
            wait = await wait_at(ann)
            assert wait.startswith("1 of at least 2 peers are here. bob does not train")
            assert remedy in wait
            assert "lower training.min_peers to 1" in wait
            assert wait.isprintable()
        bob.vanish()
        await ann.until(lambda: not ann.overlay.members.is_live(bob.id))
        assert "bob is offline; its owner starts it again" in await wait_at(ann)

        too_old = VersionConflict(bob.id, "bob", oldest=12, newest=24, at=0.0)
        monkeypatch.setattr(ann.overlay, "version_conflicts", lambda: (too_old,))
        wait = await wait_at(ann)
        assert "upgrade gossipd at bob to 0.9.0" in wait
        assert "offline" not in wait
        await ann.job.stop(True)
        script.ended()


@pytest.mark.parametrize(
    ("section", "needed", "scripts", "is_possible"),
    [
        ({"privacy": {"secure_aggregation": True}}, 3, 2, False),
        ({"privacy": {"secure_aggregation": True}}, 5, 2, False),
        ({"robust": {"rule": "median", "liars": 1}}, 4, 2, False),
        ({"robust": {"rule": "median", "liars": 1}}, 4, 3, True),
    ],
)
async def test_fewer_peers_are_suggested_only_if_the_job_can_go_on_with_them(
    peers, section, needed, scripts, is_possible
):
    table = {"model": {"name": "script"}, "training": {"min_peers": needed}} | section
    async with peers(certified=True) as start:
        owners = [await start(name) for name in "abc"[:scripts]]
        running = [script_of(owner, 0) for owner in owners]
        leader = owners[0]
        await leader.job.submit(job_from_table(table, source="test"))
        await leader.until(lambda: f"{scripts} of at least {needed}" in str(leader.progress.reason))
        wait = await wait_at(leader)
        assert "gossipctl invite" in wait
        assert (f"lower training.min_peers to {scripts}" in wait) == is_possible
        assert ("min_peers" in wait) == is_possible
        for owner in owners:
            await owner.job.stop(True)
        for script in running:
            script.ended()


@pytest.mark.parametrize(
    ("method", "remedy"),
    [
        ("train.stop", "train start"),
        ("train.pause", "train resume"),
        ("job.stop", "job resume"),
        ("job.pause", "job resume"),
    ],
)
async def test_a_stop_or_a_pause_comes_with_the_command_that_ends_it(peers, method, remedy):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        bob = await start("bob", learner={"approve": "always"})  # so that no learner starts
        await ann.job.submit(script_job())
        await bob.until(lambda: bob.job.run == ann.job.run)
        await (ann if method.startswith("job.") else bob).call(method)
        await bob.until(bob.job.script_waits.interruption)
        assert (await wait_at(bob)).endswith(f"gossipctl {remedy}")


async def test_a_partner_reads_what_has_become_of_the_founder(peers):
    async def reasons_at_bob():
        found = [await bob.call("script.config"), await bob.call("script.find_run", name="fold1")]
        return [answer["reason"] for answer in found]

    async with peers(certified=True) as start:
        ann, bob = await start("ann"), await start("bob", **NO_LEARNER)
        await linked(ann, bob)
        await ann.job.stop(True)
        await ann.job.submit(script_job())
        await bob.until(lambda: bob.job.notices.read(REASON, ann.job.run))
        for reason in await reasons_at_bob():
            assert reason.startswith("ann has not begun")
            assert "its owner has stopped training; to go on" in reason
        ann.vanish()
        await bob.until(lambda: not bob.overlay.members.is_live(ann.id))
        for reason in await reasons_at_bob():
            assert "ann is offline" in reason
            assert reason.endswith(
                "gossipctl job repeat (a deputy first types: gossipctl takeover)"
            )
