"""What an owner approves and allows, between real sessions in memory."""

import dataclasses
from pathlib import Path

import trio

from gossipd.messages import NO_MESSAGE
from learner.job.settings import Model
from tests.daemon.test_session import gossip, linked, training

RING = "tests.own_code:ring"


async def waits_for(peer, run):
    await peer.until(lambda: peer.progress.run == run)
    await peer.until(lambda: peer.progress.state == "stopped")


async def test_later_versions_are_approved_as_long_as_model_data_and_privacy_stay(peers, small_job):
    async with peers() as start:
        founder = await start("founder")
        owner = await start("owner", learner={"approve": "always"})
        await linked(founder, owner)
        first = await founder.job.spreader.submit(training(small_job, rounds=10_000))
        await waits_for(owner, first.run)
        board = owner.job.board
        assert board.changes is None
        await owner.job.spreader.approve(board.posted, later=True)
        await owner.until_state("training")
        second = await founder.job.spreader.submit(training(small_job, rounds=9_999))
        await owner.until(lambda: board.posted.run == second.run)
        assert [*board.changes.values()] == ["training.rounds: 10000 → 9999"]
        await owner.until_state("training")
        other_model = dataclasses.replace(small_job, model=Model("mlp"))
        third = await founder.job.spreader.submit(training(other_model, rounds=9_999))
        await waits_for(owner, third.run)
        assert [*board.changes.values()] == [
            'model.name: "linear" → "mlp"', "training.rounds: 10000 → 9999",
        ]  # fmt: skip


async def test_allowed_code_is_used_at_once_and_after_a_restart(peers, small_job):
    job = gossip(training(small_job, rounds=9_999), topology=RING)
    async with peers() as start:
        founder, owner = await start("founder"), await start("owner")
        await linked(founder, owner)
        await founder.job.spreader.submit(job)
        await owner.until(lambda: f"gossipctl allow {RING}" in str(owner.progress.reason))
        allowed = await owner.job.spreader.permit([RING], allowed=True)
        assert allowed == [RING]
        await owner.until(lambda: "gossipctl allow" not in str(owner.progress.reason))
        owner.vanish()
        await founder.until(lambda: not founder.overlay.links)
        owner = await start("owner")
        await linked(founder, owner)
        assert owner.job.board.posted.refused == NO_MESSAGE
        assert await owner.job.spreader.permit([RING], allowed=False) == []
        assert "gossipctl allow" in str(owner.job.board.posted.refused)


async def test_the_reason_of_a_failure_stays_while_it_is_tried_again(peers, small_job):
    """Also for the other members, who read it from the first failure on."""
    async with peers() as start:
        other = await start("other", job=training(small_job, rounds=10_000), work_s=9)
        peer = await start("peer", data={"source": "folder:/no/such/folder"})
        await linked(peer, other)
        await peer.job.spreader.approve(peer.job.board.posted)
        await peer.until_state("failed")
        for _ in range(30):
            await trio.sleep(0.5)
            assert peer.progress.state == "failed"
            assert str(Path("/no/such/folder")) in str(peer.progress.reason)
        assert other.job.left_out.members() == {peer.id: "its data cannot be read"}
