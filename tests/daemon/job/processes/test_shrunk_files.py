"""A learner that shrinks a file must not kill the daemon, which would die of SIGBUS."""

import gc
import os
import socket
import subprocess
import sys
import weakref
from types import SimpleNamespace

import pytest
import trio

from daemon.job.best.candidate_files import CandidateFiles
from daemon.job.processes.learner_process import LearnerProcess
from gossipd.system import scratch
from gossipd.system.scratch import Scratch
from learner.protocol.candidates import FOLDER
from learner.protocol.channel import Channel
from learner.protocol.loans import Loans
from learner.protocol.messages import Snapshot, SnapshotTaken
from learner.protocol.shared_memory import (
    SHARED_BYTES,
    Pool,
    allocate_to_give,
    close_all,
    segment_of,
)
from learner.sandbox.confinement import not_prevented

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)
MODEL = bytes(range(256)) * (SHARED_BYTES // 256)
# Prints which ways to empty the file of a descriptor work in the sandbox.
SHRINKS = """
import os, sys
from learner.sandbox.confinement import Reach, confine

descriptor = int(sys.argv[1])
path = f"/proc/self/fd/{descriptor}"
confine(Reach(read=(sys.argv[2],), write=(sys.argv[3],)))
for statement in (
    "os.ftruncate(descriptor, 0)",
    "os.truncate(path, 0)",
    "os.open(path, os.O_RDWR)",
    "os.open(path, os.O_RDONLY | os.O_TRUNC)",
    "os.link(path, sys.argv[3] + '/linked', src_dir_fd=descriptor, follow_symlinks=True)",
):
    try:
        exec(statement)
        print(statement)
    except OSError:
        pass
"""


@pytest.fixture(autouse=True)
def every_copy_is_a_file(monkeypatch):
    monkeypatch.setattr(scratch, "MIN_FILE_BYTES", 1)
    monkeypatch.setattr(scratch, "SPARE_BYTES", 0)


def model_in_file(folder):
    copy = allocate_to_give(len(MODEL), Scratch(folder))
    copy[:] = MODEL
    assert os.fstat(segment_of(copy).descriptor).st_dev == folder.stat().st_dev
    return copy


def test_a_sandboxed_learner_cannot_shrink_the_daemons_download(tmp_path):
    (run := tmp_path / "run").mkdir()
    download = model_in_file(tmp_path)
    notes, _, descriptors = Loans().send([download])
    command = [sys.executable, "-c", SHRINKS, *map(str, (*descriptors, tmp_path, run))]
    worked = subprocess.check_output(command, pass_fds=descriptors, text=True)
    assert worked == ""
    (received,) = Loans().receive(notes, memoryview(b""), descriptors)
    close_all(descriptors)
    assert received == MODEL
    received[0] = 7  # the learner may still work in place
    assert download == MODEL


async def test_a_reply_outlasts_the_learners_file(tmp_path):
    daemon_end, learner_end = socket.socketpair()
    with daemon_end, learner_end:
        daemon_end.setblocking(False)
        snapshot = model_in_file(tmp_path)
        Channel(learner_end).send(SnapshotTaken(3), snapshot)
        process = SimpleNamespace(pid=os.getpid())
        learner = LearnerProcess(daemon_end, process, Loans(), Scratch(tmp_path), Pool())
        reply, received = await learner.call(Snapshot(), SnapshotTaken)
        trio.lowlevel.notify_closing(daemon_end)
    snapshot[0] = 7
    assert received[0] == 0  # else the next lines would kill the tests
    os.ftruncate(segment_of(snapshot).descriptor, 0)
    assert (reply.round, received) == (3, MODEL)


async def test_a_candidate_that_is_being_sent_outlasts_its_file(tmp_path):
    path = tmp_path / "run" / FOLDER / "1f"
    path.parent.mkdir(parents=True)
    path.write_bytes(MODEL)
    files = CandidateFiles(None, tmp_path / "run", layout="", size_bytes=len(MODEL))
    blob = await files.provide("1f", round=1)
    path.write_bytes(b"x")
    assert blob.data[0] == 0  # else the next line would kill the tests
    assert blob.data == MODEL


def test_a_file_that_ends_early_is_an_error(tmp_path):
    (tmp_path / "short").write_bytes(MODEL)
    with (tmp_path / "short").open("rb") as file, pytest.raises(OSError, match="lacks 5 bytes"):
        Scratch(tmp_path).read(file, len(MODEL) + 5)


async def test_the_transfers_of_a_candidate_share_one_copy(tmp_path):
    path = tmp_path / "run" / FOLDER / "1f"
    path.parent.mkdir(parents=True)
    path.write_bytes(MODEL)
    files = CandidateFiles(None, tmp_path / "run", layout="", size_bytes=len(MODEL))
    rests = []

    async def send():
        rests.append((await files.provide("1f", round=1)).data[5:])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        nursery.start_soon(send)
    await send()
    assert len({id(rest.obj) for rest in rests}) == 1
    assert rests[0] == MODEL[5:]
    copy = weakref.ref(rests[0].obj)
    rests.clear()
    await trio.to_thread.run_sync(gc.collect)  # the idle thread has held its last result
    assert copy() is None
