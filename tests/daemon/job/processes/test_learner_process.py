"""The real learner process: start, commands, kill, end."""

import os
import sys
from pathlib import Path

import pytest
import trio
import trio.testing

from daemon.job.processes import process_log
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed, open_learner
from daemon.job.processes.process_log import MAX_LOG_BYTES
from gossipd.system.processes import is_alive
from learner.protocol.messages import (
    Bootstrapped,
    Configure,
    Configured,
    LocalDone,
    RunLocal,
    Snapshot,
    SnapshotTaken,
)
from learner.protocol.shared_memory import Pool

pytestmark = pytest.mark.cold

KILLED = "exit code 1" if sys.platform == "win32" else "killed by SIGKILL"


@pytest.fixture
def configure(small_job, tmp_path):
    return Configure(
        job=small_job.to_json(), source="", data_dir=str(tmp_path), part=0,
        checkpoint_dir=str(tmp_path / "checkpoints"), resume=True, threads=1,
    )  # fmt: skip


@pytest.mark.posix("nice values and SIGKILL")
async def test_a_learner_process_works_and_reports_failures_and_its_death(
    configure, tmp_path, monkeypatch
):
    (tmp_path / "learner.py").write_text("raise RuntimeError('code of the folder that it is in')")
    monkeypatch.chdir(tmp_path)
    async with open_learner(tmp_path / "learner.log", Pool(), nice=3) as learner:
        with pytest.raises(LearnerFailed, match="before Configure") as refused:
            await learner.call(RunLocal(1, False), LocalDone)
        assert refused.value.kind == "job"
        ready, _ = await learner.call(configure, Configured)
        assert (ready.round, ready.dimension) == (0, 650)
        done, vectors = await learner.call(RunLocal(1, False), LocalDone)
        assert (done.round, len(vectors)) == (1, 4 * 650)
        least = os.getpriority(os.PRIO_PROCESS, 0)  # of the tests
        assert os.getpriority(os.PRIO_PROCESS, learner.pid) == max(3, least)
        learner._process.kill()
        with pytest.raises(LearnerDied, match=KILLED):
            await learner.call(RunLocal(2, False), LocalDone)
        assert (await learner.died()).was_killed
    assert not is_alive(learner.pid)


async def test_a_learner_killed_before_it_reads_its_command_has_died(configure, tmp_path):
    async with (
        open_learner(tmp_path / "learner.log", Pool(), nice=0) as learner,
        trio.open_nursery() as nursery,
    ):

        @nursery.start_soon
        async def ask():
            with pytest.raises(LearnerDied, match=KILLED):
                await learner.call(configure, Configured)

        await trio.testing.wait_all_tasks_blocked(0.05)
        learner._process.kill()


async def test_a_learner_with_a_wrong_reply_is_killed(tmp_path):
    async with open_learner(tmp_path / "learner.log", Pool(), nice=0) as learner:
        learner._exchange = lambda command, payload: _answer(SnapshotTaken(1))
        with pytest.raises(LearnerDied, match="answered Snapshot with SnapshotTaken"):
            await learner.call(Snapshot(), Bootstrapped)
        assert str(await learner.died()) == KILLED


async def _answer(reply):
    return reply, bytearray()


async def test_cancelling_a_command_kills_the_learner(configure, tmp_path):
    async with open_learner(tmp_path / "learner.log", Pool(), nice=0) as learner:
        with trio.move_on_after(0.05):
            await learner.call(configure, Configured)
        assert str(await learner.died()) == KILLED


async def test_leaving_the_block_ends_the_process(tmp_path):
    log = tmp_path / "learner.log"
    log.write_bytes(b"x" * (MAX_LOG_BYTES + 1))
    async with open_learner(log, Pool(), nice=0) as learner:
        assert is_alive(learner.pid)
    assert not is_alive(learner.pid)
    assert (tmp_path / "learner.log.1").stat().st_size == MAX_LOG_BYTES
    assert log.stat().st_size < MAX_LOG_BYTES


def flags_of(pid, descriptor):
    """The flags with which a process has a file open."""
    text = Path(f"/proc/{pid}/fdinfo/{descriptor}").read_text()
    return int(text.split("flags:")[1].split()[0], 8)


@pytest.mark.posix("needs /proc")
async def test_the_log_size_is_limited_while_several_processes_write(tmp_path, monkeypatch):
    monkeypatch.setattr(process_log, "MAX_LOG_BYTES", 1000)
    monkeypatch.setattr(process_log, "CHECK_S", 0.01)
    log, older = tmp_path / "learner.log", tmp_path / "learner.log.1"
    async with open_learner(log, Pool(), nice=0) as learner:
        assert flags_of(learner.pid, 2) & os.O_APPEND  # so that it goes on at the new end
        # What a C library that the learner loads does: it writes to the descriptor itself.
        descriptor = os.open(f"/proc/{learner.pid}/fd/2", os.O_WRONLY | os.O_APPEND)
        for letter in b"abc":
            os.write(descriptor, bytes([letter]) * 3000)
            while log.stat().st_size > 1000:  # noqa: ASYNC110  (a file has no event to wait for)
                await trio.sleep(0.01)
            assert older.read_bytes() == bytes([letter]) * 1000
        os.write(descriptor, b"the newest")
        os.close(descriptor)
        assert log.read_bytes() == b"the newest"


async def test_a_learner_that_cannot_be_started_raises_learner_died(tmp_path):
    log = tmp_path / "learner.log"
    log.mkdir()
    with pytest.raises(LearnerDied, match="cannot be started"):
        async with open_learner(log, Pool(), nice=0):
            pass
