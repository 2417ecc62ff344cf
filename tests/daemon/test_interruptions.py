"""Interruptions of training: temporary errors, pauses, stops, and commands during a round.
Peers in memory, virtual time."""

import pytest
import trio

from daemon.job.processes.learner_process import LearnerFailed
from learner.protocol.messages import (
    Configure,
    Evaluate,
    Evaluated,
    Mix,
    RunLocal,
    SaveCheckpoint,
    Snapshot,
    SnapshotTaken,
)
from tests.daemon.test_session import linked, training

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.fixture
def endless(small_job):
    """A job that is longer than a test, and is saved only when necessary."""
    never = {"checkpoint_every": 10**6, "evaluate_every": 10**6}
    return training(small_job, rounds=100_000, local_steps=1, **never)


# Errors.


@pytest.mark.parametrize(
    "error",
    [
        LearnerFailed("bug", "OSError: Stale file handle"),
        LearnerFailed("model", "the loss is not finite"),
        LearnerFailed("data", "an image cannot be read"),
    ],
)
async def test_a_temporary_error_does_not_stop_a_peer(peers, endless, error):
    async with peers() as start:
        one = await start("a", job=endless, work_s=1)
        await one.until(lambda: one.progress.position.round >= 3)
        one.faults[RunLocal] = error
        await one.until_state("failed")
        assert "it is tried again after 0.5 s" in str(one.progress.reason)
        at = one.progress.position.round
        await one.until(lambda: one.progress.position.round > at + 3, 60)
        (told,) = one.saw("train.retry")
        assert (told["kind"], told["reason"]) == (error.kind, str(error))
        assert not one.saw("train.failed")


async def test_an_error_of_one_peer_does_not_stop_the_others(peers, endless):
    async with peers() as start:
        two = [await start("a", job=training(endless, min_peers=2)), await start("b")]
        await two[1].until(lambda: two[1].progress.position.round >= 3)
        two[1].faults[Mix] = LearnerFailed("bug", "Mix: MemoryError")
        await two[1].until_state("failed")
        at = two[0].progress.position.round
        for peer in two:
            await peer.until(lambda peer=peer: peer.progress.position.round > at + 3, 60)


async def test_after_repeated_errors_the_delay_grows(peers, endless):
    async with peers() as start:
        one = await start("a")

        def spoil(learner):
            one.faults[RunLocal] = LearnerFailed("model", "the loss is not finite")

        one.on_configured = spoil
        await one.job.spreader.submit(endless)
        await one.until(lambda: len(one.saw("train.retry")) == 10, 600)
        waits = [told["restart_in_s"] for told in one.saw("train.retry")]
        assert waits == [0.5, 1, 2, 4, 8, 16, 32, 60, 60, 60]


@pytest.mark.parametrize("kind", ["job", "model", "layout", "checkpoint"])
async def test_a_job_that_cannot_start_here_waits_for_the_user(peers, endless, kind):
    async with peers() as start:
        one = await start("a")
        one.faults[Configure] = LearnerFailed(kind, "it is wrong")
        await one.job.spreader.submit(endless)
        await one.until_state("failed")
        await trio.sleep(1000)
        assert (one.progress.state, str(one.progress.reason)) == ("failed", "it is wrong")
        assert len(one.learners) == 1


async def test_missing_data_is_looked_for_again(peers, endless):
    async with peers() as start:
        one = await start("a")
        one.faults[Configure] = LearnerFailed("data", "there is no folder /data/scans")
        await one.job.spreader.submit(endless)
        await one.until(lambda: one.progress.position.round >= 1, 60)


# In the middle of a round.


async def test_stopping_in_a_long_round_saves_after_the_current_batch(peers, endless):
    async with peers() as start:
        one = await start("a", job=endless, work_s=1)
        await one.until(lambda: one.progress.position.round >= 3)
        one.work_s = 5000.0
        await one.until(
            lambda: one.progress.position.steps == 50 and one.progress.position.step == 10, 5000
        )
        began, at = trio.current_time(), one.progress.position.round
        await one.job.stop(True)
        assert trio.current_time() - began <= 100  # a fiftieth of the round
        assert (one.progress.checkpoint.round, one.saw("checkpoint.skipped")) == (at, [])
        await one.until_state("stopped")
        assert isinstance(one.learner.commands[-1], SaveCheckpoint)


async def test_a_learner_that_dies_in_a_long_round_loses_at_most_a_minute(peers, endless):
    async with peers() as start:
        one = await start("a", job=endless, work_s=1000)
        await one.until(lambda: one.progress.position.step == 30, 1000)
        assert sum(isinstance(c, SaveCheckpoint) for c in one.learner.commands) in range(7, 11)


async def test_a_client_that_disconnects_does_not_interrupt_a_stop(peers, endless):
    async with peers() as start:
        one = await start("a", job=endless, work_s=100)
        await one.until(lambda: one.progress.position.step >= 3)
        with trio.move_on_after(0.01):
            await one.job.stop(True)
        await one.until_state("stopped")


async def test_a_pause_interrupts_a_long_round_between_two_batches(peers, endless):
    async with peers() as start:
        one = await start("a", job=endless, work_s=1000)
        await one.until(lambda: one.progress.position.step == 10)
        one.job.pause(True)
        await one.until_state("paused", 25)
        await trio.sleep(2000)
        assert (one.progress.position.round, one.progress.position.step) == (0, 11)
        reply, _ = await one.job.running().ask(Snapshot(), SnapshotTaken)
        assert reply.round == 0
        one.job.pause(False)
        await one.until(lambda: one.progress.position.round == 1, 1000)
        assert sum(isinstance(c, RunLocal) for c in one.learner.commands) >= 1


async def test_commands_and_joining_peers_do_not_wait_for_the_end_of_a_long_round(peers, endless):
    async with peers() as start:
        old = [await start("a", job=training(endless, min_peers=1)), await start("b")]
        await linked(*old)
        await old[1].until(lambda: old[1].progress.position.round >= 2)
        for peer in old:
            peer.work_s = 600.0
        await trio.sleep(300)
        began = trio.current_time()
        reply, _ = await old[0].job.running().ask(Evaluate(), Evaluated)
        assert reply.samples == 360
        new = await start("c")
        await new.until(lambda: new.saw("train.bootstrapped"), 120)
        assert trio.current_time() - began < 60
        assert len(new.saw("train.bootstrapped")[0]["neighbours"]) == 2


async def test_neighbours_wait_for_a_slower_peer_in_a_long_round(peers, endless):
    """Its work takes longer than SILENT_S, but it reports that it is working."""
    async with peers() as start:
        two = [await start(name) for name in "ab"]
        await linked(*two)
        two[1].work_s = 400.0
        await two[0].job.spreader.submit(training(endless, rounds=6, min_peers=2))
        for peer in two:
            await peer.until_state("finished", 3400)
            assert all(row["mixed"] == 1 for row in rows_of(peer))
        (told,) = two[1].saw("train.warning")
        assert told["kind"] == "slow work"
        assert "local work takes" in two[1].progress.to_json()["warnings"][0]


def rows_of(peer):
    return peer.store.rounds(peer.job.board.posted.run, since=0, limit=99)


async def test_neighbours_do_not_wait_for_ever_for_a_learner_that_hangs(peers, endless):
    async with peers() as start:
        two = [await start(name) for name in "ab"]
        await linked(*two)
        await two[0].job.spreader.submit(endless)
        await two[1].until(lambda: len(two[1].saw("train.round")) >= 3)
        async with two[1].learner._lock:  # as a batch that never ends
            await two[0].until(lambda: two[0].progress.health.alone_rounds > 5, 70)


# Alone.


async def test_the_job_of_a_single_peer_ends_as_finished(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until(lambda: one.progress.state == "finished")
        assert (str(one.progress.reason), one.progress.to_json()["warnings"]) == ("", [])
        one.learner.die()  # stored rounds give no warning either
        await one.until(lambda: len(one.saw("train.finished")) == 2)
        assert one.progress.to_json()["warnings"] == []
        assert not one.saw("train.finished_alone")


async def test_a_job_ends_as_finished_alone_if_no_other_peer_was_mixed(peers, small_job):
    async with peers() as start:
        one, other = await start("a"), await start("b")
        await linked(one, other)
        other.vanish()
        await one.job.spreader.submit(small_job)
        await one.until(lambda: one.progress.state == "finished alone")
        assert "ALONE: the last 6 rounds mixed with no other peer" in str(one.progress.reason)
        assert one.progress.to_json()["warnings"] == [str(one.progress.reason)]
        (told,) = one.saw("train.finished_alone")
        assert (told["round"], told["rounds_alone"]) == (6, 6)
        assert not one.saw("train.finished")
        one.learner.die()  # and it is not forgotten by a restart
        await one.until(lambda: len(one.saw("train.finished_alone")) == 2)
        assert one.progress.to_json()["warnings"]
