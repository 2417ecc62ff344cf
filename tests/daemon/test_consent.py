"""No more than the approved ε is spent, and no group of repeating updates changes, unasked."""

import dataclasses

import pytest
import trio

from cli.control import approval
from cli.printable import printable_answer
from daemon.storage.stale_state import EPSILON_UNKNOWN
from gossipd_study.commands import verify
from learner.job.settings import Partition, Privacy
from learner.privacy import budget
from tests.daemon.test_private_runs import as_steps, own_data, private_job  # noqa: F401
from tests.daemon.test_rosters import ASKS, approve, changed, finished, headline

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.fixture
def private(private_job):  # noqa: F811
    return changed(private_job, rounds=2, start="fresh", evaluate_every=100)


async def arrived(peer, posted):
    await peer.until(lambda: peer.job.run == posted.run)
    return peer.job.board.unapproved


async def test_the_same_private_job_again_needs_another_approval(peers, private):
    async with peers() as start:
        a, b = await start("a", job=private), await start("b", **ASKS)
        await approve(b)
        await finished([a, b])
        assert "spend another ε = 2" in await arrived(b, await a.job.submit(private))
        for peer in (a, b):
            assert "adds to that of 1 earlier run" in (await peer.call("job.show"))["budget"]
        assert "total is then at most ε = 4," in str((await b.call("steps.approval"))["summary"])
    async with peers() as start:  # a restart is no approval
        b = await start("b", **ASKS)
        assert b.job.board.unapproved
        assert budget.epsilon(as_steps(b), 1e-5) <= 2


@pytest.mark.parametrize("is_restored", [False, True])
async def test_an_untouched_budget_holds_for_the_same_job_once(peers, private, is_restored):
    private = changed(private, min_peers=3)
    async with peers() as start:
        a, b = await start("a", job=private), await start("b", **ASKS)
        await approve(b)
        b.store.put({EPSILON_UNKNOWN: "yes" * is_restored})  # a backup does not know what was spent
        posted = await a.job.submit(private)
        assert bool(await arrived(b, posted)) == is_restored
        if not is_restored:
            await finished([a, b, await start("c")], posted.run)
            assert await arrived(b, await a.job.submit(private))


@pytest.mark.parametrize("limit", [0.0, 8.0])
async def test_a_standing_approval_stays_and_warns_without_a_limit(peers, private, own_data, limit):  # noqa: F811
    async with peers() as start:
        a = await start("a", job=private)
        b = await start("b", data={"source": own_data}, privacy={"epsilon": limit})
        await b.until(lambda: b.job.run)
        answer = await b.call("job.approve", run=b.job.run, later=True)
        assert ("set no limit" in answer.get("warning", "")) == (not limit)
        await finished([a, b])
        assert not await arrived(b, await a.job.submit(private))
        findings = (await b.call("node.doctor"))["findings"]
        assert any("without a question" in one["found"] for one in findings) == (not limit)


async def test_the_record_has_the_epsilon_of_a_model_with_its_ancestors(peers, private, tmp_path):
    async with peers(certified=True) as start:
        a, b = await start("a", job=private), await start("b")
        await finished([a, b])
        for continues, epsilon in ((True, 4), (True, 6), (False, 2)):
            await finished([a, b], (await a.call("job.repeat", continues=continues))["run"])
            record = await b.call("job.record")
            assert len(record["taken_before"]) == epsilon // 2 - 1
            await b.call("model.export", path=str(tmp_path / "model"))
            found = verify.checked(tmp_path / "model")
            assert epsilon - 0.1 < found["epsilon"] <= epsilon
            assert f"ε ≤ {found['epsilon']:g} at δ = 1e-05" in verify.shown(found)


async def test_a_site_at_its_limit_and_the_author_are_told_that_it_took_no_step(peers, private):
    async with peers() as start:
        a, b = await start("a", job=private), await start("b", privacy={"epsilon": 2.0})
        await finished([a, b])
        await b.call("privacy.confirm", epsilon=1.0)  # so that no rest is left
        await finished([a, b], (await a.call("job.repeat", continues=True))["run"])
        budget = (await b.call("job.show"))["budget"]
        assert "your limit for all jobs with these sites is ε = 2" in budget
        assert "or deleted, are not counted" in budget
        assert "this site took no step in this run" in await headline(b)
        assert "b took no step in this run" in await headline(a)


@pytest.fixture
def repeating(small_job):
    """A round draws more records than a site has."""
    job = changed(small_job, rounds=1000, min_peers=3, local_steps=1, batch_size=500)
    return dataclasses.replace(
        job, privacy=Privacy(secure_aggregation=True), partition=Partition("iid", 8)
    )


async def four_that_sum(start, job):
    everybody = [await start(name, work_s=1.0, **ASKS) for name in "abcd"]
    await everybody[0].until(lambda: len(everybody[0].overlay.links) == 3)
    await everybody[0].job.submit(job)
    for peer in everybody[1:]:
        await peer.until(lambda peer=peer: peer.job.run and len(peer.overlay.links) == 3)
        shown = printable_answer(await peer.call("job.show"))
        asked = " ".join(approval.consent(shown, {"neighbours": []}).split())
        assert "If you have at most 625 training records" in asked
        assert "one absent member halts the job" in asked
        await approve(peer)
    await everybody[0].until(lambda: everybody[0].progress.position.round >= 2)
    return everybody


@pytest.mark.parametrize("how", ["leaves", "is revoked"])
async def test_the_others_go_on_without_a_member_only_if_each_consents(peers, repeating, how):
    async with peers(certified=True) as start:
        a, b, c, d = await four_that_sum(start, repeating)
        if how == "leaves":
            assert "reveal your update" in (await d.call("job.leave", name=d.job.run))["warning"]
        else:
            await a.call("network.revoke", peer=d.id)
        for peer in (a, b, c):
            await trio.sleep(20)
            assert {len(one.progress.sums.group) for one in (a, b, c)} == {4}
            assert "sums without d can reveal an update" in await headline(peer)
            assert "reveal the update of d" in (await peer.call("job.show"))["sums"]["question"]
            await approve(peer)
        await a.until(lambda: len(a.progress.sums.group) == 3)


@pytest.mark.parametrize("continues", [False, True])
async def test_a_new_version_leaves_a_member_out_unasked_only_from_fresh_weights(
    peers, repeating, continues
):
    async with peers(certified=True) as start:
        a, b, c, d = await four_that_sum(start, repeating)
        for peer in (b, c):
            await peer.call("job.approve", run=peer.job.run, later=True)
        await d.call("job.leave", name=d.job.run)
        await trio.sleep(5)
        run = (await a.call("job.repeat", continues=continues))["run"]
        await trio.sleep(15)
        assert (b.job.run, b.job.board.unapproved) == (run, "")
        assert (b.progress.position.round > 0) == (not continues)
        for peer in (a, b):  # a submission is no consent
            question = (await peer.call("job.show"))["sums"]["question"]
            assert ("reveal the update of d" in question) == continues


async def test_the_question_names_an_absent_member_that_a_continued_model_drops(peers, repeating):
    async with peers(certified=True) as start:
        a, b, _, d = await four_that_sum(start, repeating)
        d.vanish()
        await trio.sleep(60)
        await arrived(b, await a.job.submit(changed(repeating, rounds=2000)))
        await trio.sleep(1)
        for peer in (a, b):
            assert "reveal the update of d" in (await peer.call("job.show"))["sums"]["question"]


async def test_a_member_that_returns_can_be_approved_again(peers, repeating):
    async with peers(certified=True) as start:
        *others, d = await four_that_sum(start, repeating)
        for method, size in (("job.leave", 3), ("job.join", 4)):
            await d.call(method, name=d.job.run)
            await trio.sleep(10)
            for peer in others:
                assert (await peer.call("job.show"))["sums"]["question"]
                await approve(peer)
            await others[0].until(lambda size=size: len(others[0].progress.sums.group) == size)


async def test_no_approval_is_advised_if_too_few_members_are_left(peers, repeating):
    async with peers(certified=True) as start:
        a, *_, d = await four_that_sum(start, changed(repeating, min_peers=4))
        await d.call("job.leave", name=d.job.run)
        await trio.sleep(10)
        assert (await headline(a)).endswith("gossipctl job repeat.")


async def test_an_approval_does_not_move_once_the_owner_has_declared_spent_steps(peers, private):
    private = changed(private, min_peers=3)
    async with peers() as start:
        a, b = await start("a", job=private), await start("b", **ASKS)
        await approve(b)
        b.store.put({EPSILON_UNKNOWN: "yes"})
        await arrived(b, await a.job.submit(private))
        await b.call("privacy.confirm", epsilon=2.0)
        assert await arrived(b, await a.job.submit(private))
