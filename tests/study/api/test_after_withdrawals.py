"""What a site reads after the founder has said no, and what has changed before it approves."""

import pytest
import trio

from daemon.advice.withdrawals import withdrawn_sites
from daemon.control.errors import RpcError
from gossipd_study.unapproved_versions import MAX_VERSIONS
from tests.study.api.page_sites import SETTLE_S, open_study_fixture  # noqa: F401


async def changes(site):
    return " ".join((await site.call("steps.approval"))["changes"])


@pytest.mark.parametrize("has_approved", [False, True])
@pytest.mark.parametrize("others", [(), ("West",)])
async def test_a_study_without_its_founder_asks_for_nothing(open_study, has_approved, others):
    async with open_study() as study:
        north = await study.found("North", "South", "Lake", *others)
        south = await study.join("South")
        if has_approved:
            await south.approve()
        await north.call("job.withdraw")
        await trio.sleep(SETTLE_S)
        await north.crash()
        await south.crash()
        await south.start()
        await trio.sleep(SETTLE_S)
        status = await south.status()
        assert (status["step"], status["tone"]) == ("wait", "attention")
        assert status["sentence"] == "North, the founder, has withdrawn."
        assert "Ask North whether it has ended the study" in status["advice"]
        terms = await south.call("steps.approval", again=True)
        assert terms["warnings"][0].startswith(status["sentence"])
        with pytest.raises(RpcError, match="the founder, has withdrawn"):
            await south.call(
                "job.approve", run=(await south.call("job.show"))["run"], shown="0" * 16
            )


@pytest.mark.parametrize("way", ["returns", "begins without its data"])
async def test_a_site_is_asked_again_if_the_founder_goes_on(open_study, way):
    async with open_study() as study:
        north = await study.found("North", "South", "Lake")
        south = await study.join("South")
        await north.call("job.withdraw")
        await trio.sleep(SETTLE_S)
        assert (await south.status())["step"] == "wait"
        if way == "returns":
            await north.approve()
        else:
            await north.call("steps.begin", without=["North"])
        await trio.sleep(SETTLE_S)
        assert (await south.status())["step"] == "approve"


async def test_a_site_reads_what_differs_from_each_version_that_it_may_have_read(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        south = await study.join("South")
        assert not await changes(south)
        await north.amend(epsilon=1)
        await north.amend(epsilon=0)
        await north.amend(purpose="Sell it")
        await south.crash()
        await south.start()
        assert "privacy is turned off" in await changes(south)
        assert "Sell it" in await changes(south)


async def test_the_first_version_is_compared_also_after_many(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", epsilon=1)
        south = await study.join("South")
        for number in range(MAX_VERSIONS + 1):
            await north.amend(epsilon=0, purpose=f"Purpose {number}")
        assert "privacy is turned off" in await changes(south)


async def test_a_site_that_returns_reads_only_what_has_changed_since_its_approval(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "Lake", epsilon=1)
        south = await study.join("South")
        await north.amend(epsilon=0)
        await south.approve()
        await south.call("job.withdraw")
        assert not await changes(south)
        await north.amend(purpose="Sell it")
        assert "Sell it" in await changes(south)
        assert "privacy" not in await changes(south)


async def test_a_finished_study_keeps_its_answer_without_the_founder(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        south = await study.join("South")
        await study.finish()
        await north.call("job.withdraw")
        await trio.sleep(SETTLE_S)
        await north.crash()
        await south.crash()
        await south.start()
        assert not (await south.status())["is_abandoned"]
        await trio.sleep(SETTLE_S)
        assert (await south.status())["step"] == "answer"


async def test_a_study_that_has_begun_promises_no_repeat_by_a_founder_that_is_gone(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "Lake")
        south = await study.join("South")
        await study.join("Lake")
        await study.finish()
        await north.call("job.withdraw")
        await trio.sleep(SETTLE_S)
        message = withdrawn_sites(south.peer.job)
        assert message.advice == "Ask North, the founder, whether it has ended the study."
