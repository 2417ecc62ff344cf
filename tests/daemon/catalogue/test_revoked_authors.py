"""Added jobs outlive their author. These daemons have certificates, so they use real ports."""

import dataclasses
from contextlib import asynccontextmanager

import pytest
import trio

from cli.control.catalogue import jobs
from daemon.api.catalogue import named
from daemon.api.methods import MethodTable
from daemon.catalogue import Terms
from daemon.config.settings import Config, LearnerSettings, NodeSettings, OverlaySettings
from daemon.main import run_node
from daemon.previews import preview
from overlay.enrolment.messages import Denied


@asynccontextmanager
async def running(folder, *tickets):
    config = Config(
        node=NodeSettings(name=folder.name, data_dir=str(folder)),
        overlay=OverlaySettings(listen="127.0.0.1:0", join=tickets, map_port=False),
        learner=LearnerSettings(enabled=False),
    )

    async def run(task_status):
        await run_node(config, None, task_status.started, lambda: config)

    async with trio.open_nursery() as nursery:
        node = await nursery.start(run)
        yield node
        node.stop()


async def call(node, method, **parameters):
    return await MethodTable(node, node.catalogue.first)[method].handler(**parameters)


async def until(node, condition):
    while not condition():
        await node.catalogue.news()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # of Hypercorn
async def test_added_jobs_stay_when_their_author_is_revoked(tmp_path_factory, small_job):
    folder = tmp_path_factory.mktemp("r")
    kept, removed = (dataclasses.replace(small_job, name=name) for name in ("kept", "removed"))

    async def check(node):
        listed = await call(node, "job.list")
        assert [(job["name"], job["author_revoked"]) for job in listed["jobs"]] == [("kept", True)]
        assert "(revoked)" in jobs(listed)
        assert named(node, "kept").board.is_void
        with pytest.raises(Denied):  # a new member would not get it
            await preview(node.catalogue, "kept", "ticket")

    async with running(folder / "a") as a:
        ticket = (await call(a, "network.invite", role="issuer"))["ticket"]
        async with running(folder / "b", ticket) as b:
            await b.first_neighbour()
            for job in (kept, removed):
                await b.catalogue.add(job, Terms())
            await until(a, lambda: len(a.catalogue.shown()) == 2)
            await call(b, "job.remove", name="removed")
            while len(a.catalogue.shown()) > 1:  # noqa: ASYNC110
                await trio.sleep(0.02)
        answer = await call(a, "network.revoke", peer=b.overlay.my_id)
        assert answer["added_jobs"].startswith("this member added 'kept'. Members that have")
        await check(a)
    async with running(folder / "a") as a:
        await check(a)
        await call(a, "job.join", name="kept")
        await check(a)

        # A new job may take the name, which returns to the old one when that is removed.
        old, new = named(a, "kept"), await a.catalogue.add(kept, Terms())
        assert (named(a, "kept"), named(a, old.id)) == (new, old)
        await call(a, "job.remove", name="kept")
        assert named(a, "kept") is old

        await old.submit(kept)
        assert not (await call(a, "job.list"))["jobs"][0]["author_revoked"]
