"""The stored notices of a certified peer with two jobs.

Arguments: a folder, and the commit of a release. That release writes the data directory there. Then
the program opens a copy of it.
"""

import inspect
import shutil
import sys
from pathlib import Path

import trio
import trio.testing

from daemon.catalogue import Terms
from daemon.migration import open_store
from learner.job.settings import Job
from tests.daemon.conftest import peers, run_inline

COMMIT, FOLDER, RELEASE = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
TOPICS = ("results", "end")
trio.to_thread.run_sync = run_inline


def network_in(folder):
    (folder / "a").mkdir(mode=0o700, exist_ok=True)
    open_store(folder / "a").close()  # converts the directory, as a daemon's start does
    return inspect.unwrap(peers)(None, folder)(certified=True)


async def write():
    async with network_in(FOLDER) as start:
        founder, member = [await start(name, learner={"enabled": False}) for name in "ba"]
        await founder.job.submit(Job())
        await founder.catalogue.add(Job(name="added"), Terms())
        await trio.sleep(5)
        for job in [*founder.catalogue.jobs(), *member.catalogue.jobs()]:
            for topic in TOPICS:
                job.notices.post(topic, f"{topic} of {job.name}", run=job.run)
        await trio.sleep(5)


async def read():
    async with network_in(shutil.copytree(FOLDER, Path.cwd() / "copy")) as start:
        peer = await start("a", learner={"enabled": False})
        notices = [
            sorted(
                repr((notice.peer, notice.topic, notice.run, notice.text, notice.proof))
                for topic in TOPICS
                for notice in job.notices.newest(topic)
            )
            for job in peer.catalogue.jobs()
        ]
        return {"notices": notices, "approved": peer.store.get("job_approved")}


if COMMIT == RELEASE:
    trio.run(write, clock=trio.testing.MockClock(autojump_threshold=0))
OBSERVED = trio.run(read, clock=trio.testing.MockClock(autojump_threshold=0))
