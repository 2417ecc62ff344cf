"""The others learn how far the script is that is attached, whatever other scripts do."""

import trio

from daemon.job.scripts.finding import RunFinder
from daemon.job.state.topics import SCRIPT, STARTING
from tests.daemon.job.posting.test_approval_keeper import members, submitted


async def test_a_script_that_comes_and_goes_leaves_the_notice_of_the_attached_one(
    peers, monkeypatch
):
    is_attached = True

    async def is_occupied(self):
        await trio.lowlevel.checkpoint()
        return is_attached

    monkeypatch.setattr(RunFinder, "is_occupied", is_occupied)
    async with peers() as start:
        a, b = await members(start, "ab")
        run = await submitted(a, {"model": {"name": "script"}}, b)
        own = a.job.expected_script
        seen = b.job.expected_script
        with own.running():
            await b.until(lambda: b.job.notices.read(SCRIPT).get(a.id) == STARTING)
            own.on_sent_to(run)
            await b.until(seen.have_attached)
            with own.running():
                await trio.sleep(30)
                assert seen.have_attached() == {a.id}
            await trio.sleep(30)
            assert seen.have_attached() == {a.id}
            is_attached = False
        await b.until(lambda: not seen.have_attached())
