"""The page confirms only what it has shown, whatever another window or site does in between."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio

from daemon.control.errors import RpcError
from gossipd.client import ControlError, Target
from gossipd_study.home import deletion
from tests.study.api.page_sites import SETTLE_S, open_study_fixture, ward  # noqa: F401


async def fingerprint(site, method):
    return (await site.call(method))["fingerprint"]


async def assert_refused(site, method, words="changed", **params):
    run = site.peer.job.run
    with pytest.raises(RpcError, match=words):
        await site.call(method, **params)
    assert site.peer.job.run == run


@pytest.mark.parametrize("change", ["privacy", "sites", "file"])
async def test_a_founder_submits_only_the_study_that_was_reviewed(open_study, change):
    async with open_study() as study:
        north = await study.found("North", "South", epsilon=3)
        await north.call("steps.amend")
        shown = await fingerprint(north, "steps.review")
        if change == "privacy":
            await north.call("steps.save", form={"epsilon": 0})
        elif change == "sites":
            await north.call("steps.save", form={"sites": ["North", "South", "West"]})
        else:
            await north.choose()
        await assert_refused(north, "steps.submit", shown=shown)
        await north.call("steps.submit", shown=await fingerprint(north, "steps.review"))
        assert north.peer.job.posted.version == 2


async def test_a_site_uses_only_the_matching_that_was_shown(open_study):
    async with open_study() as study:
        await study.found("North", "South")
        south = await study.join("South")
        shown = await fingerprint(south, "steps.rematch")
        state = await south.call("steps.match", columns={"weight": {"factor": 0.9}})
        await assert_refused(south, "steps.use", shown=shown)
        assert (await south.call("steps.use", shown=state["fingerprint"]))["match"] is None


async def test_a_site_approves_only_the_version_that_was_shown(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", epsilon=3)
        south = await study.join("South")
        terms = await south.call("steps.approval")
        await north.amend(epsilon=0)
        with pytest.raises(
            RpcError, match="not the network's job any more, so nothing was approved"
        ):
            await south.call("job.approve", **terms["params"])
        assert south.peer.job.board.unapproved


@pytest.mark.parametrize("change", ["file", "matching", "declined", "founder"])
async def test_a_site_approves_only_the_data_and_terms_that_were_shown(open_study, change):
    async with open_study() as study:
        north = await study.found("North", "South")
        south = await study.join("South")
        terms = await south.call("steps.approval")
        if change == "file":  # it has the same name
            await south.choose(ward("other"))
            await south.call("steps.use")
        elif change == "matching":
            await south.call("steps.rematch")
            await south.call("steps.match", columns={"weight": {"factor": 0.9}})
            await south.call("steps.use")
        else:
            await (south if change == "declined" else north).call("job.withdraw")
        await trio.sleep(SETTLE_S)
        words = "the founder, has withdrawn" if change == "founder" else "changed"
        await assert_refused(south, "job.approve", words, **terms["params"])
        assert south.peer.job.board.unapproved
        await south.approve()
        assert not south.peer.job.board.unapproved


async def test_an_approval_outlasts_what_changes_by_itself(open_study):
    async with open_study() as study:
        await study.found("North", "South", "West", secure_aggregation=True)
        south = await study.join("South")
        terms = await south.call("steps.approval")
        await (await study.join("West")).approve()
        await south.crash()
        await south.start()
        await trio.sleep(SETTLE_S)
        await south.call("job.approve", **terms["params"])
        assert not south.peer.job.board.unapproved


async def test_a_repeat_adds_no_site_that_was_not_shown(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        await study.join("South")
        await study.finish()
        shown = await fingerprint(north, "steps.status")
        await study.add("West", (await north.call("network.invite", site="West"))["ticket"])
        await trio.sleep(SETTLE_S)
        await assert_refused(north, "steps.repeat", shown=shown)
        await north.call("steps.repeat", shown=await fingerprint(north, "steps.status"))
        assert "West" in north.peer.job.posted.job.study.sites


async def test_only_the_version_that_was_shown_begins_without_a_site(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West")
        await study.join("South")
        shown = await fingerprint(north, "steps.status")
        await north.amend(outcome="smoker")
        await assert_refused(north, "steps.begin", without=["West"], shown=shown)
        shown = await fingerprint(north, "steps.status")
        await north.call("steps.begin", without=["West"], shown=shown)
        assert north.peer.job.posted.job.study.without == ("West",)


async def roster_fingerprint(site):
    return (await site.call("train.status"))["roster"]["fingerprint"]


async def test_a_program_repeats_only_with_the_sites_that_were_shown(open_study):
    async with open_study() as study:
        north = await study.found("North", "South")
        await study.join("South")
        await study.finish()
        shown = await roster_fingerprint(north)
        await study.add("West", (await north.call("network.invite", site="West"))["ticket"])
        await trio.sleep(SETTLE_S)
        await assert_refused(north, "job.repeat", shown=shown)
        repeat = await north.call("job.repeat", shown=await roster_fingerprint(north))
        assert repeat["added"] == ["West"]


async def test_a_study_does_not_begin_without_a_site_that_has_arrived_unseen(open_study):
    async with open_study() as study:
        north = await study.found("North", "South", "West")
        await study.join("South")
        await study.invitation("West")
        await trio.sleep(SETTLE_S)
        shown = await fingerprint(north, "steps.status")
        await study.join("West")
        for method in ("steps.begin", "job.begin"):
            await assert_refused(north, method, without=["West"], shown=shown)
        await north.call("job.begin", without=["West"], shown=await roster_fingerprint(north))


async def test_only_the_draft_that_was_shown_is_discarded(open_study, monkeypatch):
    async with open_study() as study:
        north = await study.found("North", "South")
        await study.join("South")
        job = await north.plan_further()
        shown = (await north.call("steps.studies"))["studies"][-1]["fingerprint"]
        await north.call("steps.save", job, form={"title": "Lungs"})
        studies = await north.call("steps.studies")

    calls = []
    monkeypatch.setattr(deletion, "call", lambda _, method, *__: calls.append(method) or studies)
    directory = SimpleNamespace(answering=nullcontext, is_running=lambda: True, target=Target(""))
    with pytest.raises(ControlError, match="the draft changed"):
        deletion.discard(directory, shown)
    assert calls == ["steps.studies"]
    deletion.discard(directory, studies["studies"][-1]["fingerprint"])
    assert "steps.cancel" in calls


async def test_what_a_running_study_derives_does_not_hold_up_a_deletion(open_study):
    async with open_study() as study:
        await study.found("North", "South", statistics=True)
        south = await study.join("South")
        shown = await south.call("job.copies")
        await study.finish()
        answer = await south.call("job.withdraw", delete=True, shown=shown["fingerprint"])
        assert set(answer["deleted"]) > set(shown["copies"])


@pytest.mark.parametrize("method", ["job.withdraw", "job.decline", "steps.decline"])
async def test_a_no_holds_but_deletes_only_the_copies_that_were_shown(open_study, method):
    async with open_study() as study:
        await study.found("North", "South")
        south = await study.join("South")
        shown = await fingerprint(south, "job.copies")
        await south.choose()
        await assert_refused(south, method, delete=True, shown=shown)
        withdrawal = (await south.status())["withdrawal"]
        assert len(withdrawal["copies"]) == 2
        await south.call(method, delete=True, shown=withdrawal["fingerprint"])
        assert (await south.call("job.copies"))["copies"] == []
