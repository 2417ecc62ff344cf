"""A study's totals between peers in memory, with crashes."""

from dataclasses import replace

import numpy as np
import pytest
import trio

from daemon.job.posting.board import JobBoard
from daemon.job.posting.consent import kind_of
from gossipd.messages import Message
from gossipd_study.answer.stored import PAGE_WORDING
from gossipd_study.extension import study_run
from gossipd_study.learner_commands import StudyCommands
from gossipd_study.page.steps.answer import beside_answer
from gossipd_study.totals.exchange import Totals
from gossipd_study.totals.study_run import StudyRun
from learner.job.settings import Gossip, Partition, Study
from overlay.identity.ids import id_of_key

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

SITES = ("North", "South", "Lake")


@pytest.fixture
def terms(monkeypatch):
    """Each site's first terms, in a computation of two totals."""
    terms = {site: [10**n, -n] for n, site in enumerate((*SITES, "East", "West"))}

    def answer(self, group):
        first = yield np.array(terms[group.sites[group.own]])
        return {"records": int((yield first * (group.own + 1))[0])}

    monkeypatch.setattr(StudyCommands, "_answer", answer)
    return terms


@pytest.fixture
def job(small_job, terms):
    training = replace(small_job.training, rounds=1, local_steps=1, min_peers=2)
    study = Study(sites=SITES, evaluation="held-out")
    return replace(small_job, training=training, study=study, partition=Partition("iid", 8))


async def started(start, job):
    first, *others = job.study.sites
    return [await start(first, job=job), *[await start(site) for site in others]]


async def results(sites, state="done"):
    for site in sites:
        await site.until(
            lambda s=site: study_run(s.job) and study_run(s.job).stage().state == state
        )
    return [await site.call("job.results") for site in sites]


async def crashed(start, job, monkeypatch, step, owner=Totals, method="_swap"):
    """North and South, after Lake has died in its call number `step` of a method."""
    real, calls, is_stuck = getattr(owner, method), [], trio.Event()

    async def stuck(self, *arguments):
        if self._local.overlay.members.me.name == "Lake":
            calls.append(arguments)
            if len(calls) == step:
                if owner is Totals:
                    await real(self, *arguments)
                is_stuck.set()
                await trio.sleep_forever()
        return await real(self, *arguments)

    monkeypatch.setattr(owner, method, stuck)
    *others, lake = await started(start, job)
    await is_stuck.wait()
    await trio.sleep(1)
    lake.vanish()
    await trio.sleep(1)
    return others


@pytest.mark.parametrize(("count", "expected"), [(2, 33), (5, 166_665)])
async def test_all_sites_get_the_answer_whatever_the_topology(peers, job, terms, count, expected):
    job = replace(job, study=replace(job.study, sites=(*terms,)[:count]), gossip=Gossip("ring"))
    async with peers() as start:
        sites = await started(start, job)
        found = {(one["records"], one["masked"]) for one in await results(sites)}
        assert found == {(expected, count > 2)}
        north, run = sites[0], sites[0].job.run
        await north.until(lambda: not (north.config.data_dir / "totals" / run).exists())
        sent = {one["what"] for one in (await north.call("job.record"))["sent"]}
        assert {"terms", "total"} <= sent
        await results([await start("Guest")], "none")
        await north.call("job.repeat")
        assert (await north.call("job.results", run=run))["records"] == expected


@pytest.mark.parametrize(
    ("where", "all_restart"),
    [((1,), True), ((2,), False), ((4,), True), ((1, StudyRun, "end"), False)],
)
async def test_a_killed_site_returns_to_the_same_answer(
    peers, job, monkeypatch, where, all_restart
):
    async with peers() as start:
        north, south = await crashed(start, job, monkeypatch, *where)
        assert "Lake" in (await north.call("job.results"))["waits_for"]
        if all_restart:
            north.vanish()
            await trio.sleep(1)
            north = await start("North", by=south)
            await trio.sleep(5)
            south.vanish()
            await trio.sleep(1)
            south = await start("South", by=north)
        sites = [north, south, await start("Lake", by=north)]
        assert [one["records"] for one in await results(sites)] == [666] * 3


async def test_changed_terms_are_not_sent_and_all_sites_say_so(peers, job, monkeypatch, terms):
    async with peers() as start:
        north, south = await crashed(start, job, monkeypatch, 1)
        await results([north], "waiting")
        assert "Lake (away)" in (await north.call("node.status"))["headline"]["sentence"]
        terms["Lake"][0] += 1
        lake = await start("Lake")
        here, there = await results([lake, north], "failed")
        assert "restore its data" in here["reason"]
        assert "failed at Lake" in there["reason"]
        terms["Lake"][0] -= 1
        await lake.job.load_again()
        assert [one["records"] for one in await results([north, south, lake])] == [666] * 3


async def test_a_new_member_cannot_go_on_with_a_sites_totals(peers, job, monkeypatch, tmp_path):
    async with peers() as start:
        others = await crashed(start, job, monkeypatch, 3)
        await results(others, "waiting")
        new = await start("Lake", peer_id=id_of_key(b"new"), node={"data_dir": str(tmp_path / "n")})
        assert "was replaced" in (await results([*others, new], "failed"))[0]["reason"]
        assert study_run(new.job).totals.count == 0


async def test_the_page_and_the_results_each_get_their_wording(peers, job):
    async with peers() as start:
        north, *_ = await started(start, job)
        await results([north])
        study_run(north.job).answer |= {"notes": ["Type."], PAGE_WORDING: {"Type.": "Click."}}
        (result,) = await results([north])
        assert result["notes"] == result["in_short"]["sentences"] == ["Type."]
        assert PAGE_WORDING not in result
        on_page = beside_answer(north.job)
        assert on_page["warnings"] == on_page["sentences"] == ["Click."]


async def test_terms_of_another_length_fail(peers, job, terms):
    terms["Lake"].append(0)
    async with peers() as start:
        found = await results(await started(start, job), "failed")
        assert any("another shape" in one["reason"] for one in found)


@pytest.mark.parametrize(
    ("without", "last_group", "is_approved"),
    [
        (("East",), "", True),
        (("East", "Lake"), "", False),
        (("East",), "North,South,Lake,East", False),
    ],
)
def test_owners_are_asked_again_if_totals_reveal_more(job, without, last_group, is_approved):
    job = replace(job, study=replace(job.study, sites=(*SITES, "East")))
    board = JobBoard((), approve="always", last_group=lambda: last_group)
    board.approval = replace(board.approval, text=job.to_json(), kind=kind_of(job))
    fewer = replace(job, study=replace(job.study, without=without))
    assert board.is_approved(board.proposal(fewer)) == is_approved
    more = replace(job, study=replace(job.study, evaluation="cross-validation"))
    assert not board.is_approved(board.proposal(more))


async def test_a_good_answer_ends_the_advice_from_one_sites_records(peers, job):
    async with peers() as start:
        north, *_ = sites = await started(start, job)
        await results(sites)
        north.progress.health.own_shortfall = advice = Message("it is no better", "submit it again")
        north.progress.health.own_warnings = [advice, Message("another warning")]
        north.progress.health.is_harmed = True
        await study_run(north.job).end({"standing": "ahead"})
        assert advice in north.progress.warnings
        north.progress.health.is_harmed = False
        status = await north.call("train.status")
        assert status["warnings"] == ["another warning"]
        assert "gossipctl results" in status["shortfall"]
