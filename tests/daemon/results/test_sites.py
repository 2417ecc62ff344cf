"""Owners show each other what joining has brought."""

import dataclasses

import pytest

from daemon.control.errors import RpcError
from daemon.job.posting.notices import RESULTS
from learner.job.settings import Privacy

RESULT = {
    "figure": "accuracy", "records": 40, "round": 6, "alone": {"mean": 0.8, "error": 0.1},
    "together": {"mean": 0.9, "error": 0.1}, "at_home": None,
}  # fmt: skip


def told(peer):
    return "".join(n.text for n in peer.job.notices.about(RESULTS, peer.progress.run))


async def names(peer):
    return [site["name"] for site in (await peer.call("model.sites"))["sites"]]


@pytest.mark.long
async def test_others_see_figures_from_when_they_are_shown_until_they_are_taken_back(
    peers, small_job
):
    async with peers() as start:
        a, bob = await start("a", job=small_job), await start("bob")
        await bob.until_state("finished")
        with pytest.raises(RpcError, match="gossipctl compare"):
            await bob.call("model.show")
        await bob.call("model.compared", result=RESULT)
        assert (await names(bob), await names(a)) == (["bob"], [])
        await bob.call("model.show")
        await a.until(lambda: told(a))
        (site,) = (await a.call("model.sites"))["sites"]
        expected = {"peer": bob.id, "name": "bob", "self": False, "shown": True, **RESULT}
        assert site == expected
        await bob.call(
            "model.compared", result=RESULT | {"round": 7}
        )  # the next comparison replaces it
        await a.until(lambda: '"round":7' in told(a))
        await bob.call("model.show", shown=False)
        await a.until(lambda: not told(a))
        assert await names(a) == []


@pytest.mark.long
async def test_made_up_figures_are_refused_here_and_ignored_from_others(peers, small_job):
    async with peers() as start:
        a, bob = await start("a", job=small_job), await start("bob")
        await bob.until_state("finished")
        for wrong in ({"records": -1}, {"alone": {"mean": "x"}}, {"figure": "<b>"}):
            with pytest.raises(RpcError, match="no figures of a comparison"):
                await bob.call("model.compared", result=RESULT | wrong)
        bob.job.notices.post(RESULTS, '{"figure": 7}', run=bob.progress.run)
        await a.until(lambda: told(a))
        assert await names(a) == []


async def test_figures_of_a_private_job_stay_at_home(peers, small_job):
    job = dataclasses.replace(small_job, privacy=Privacy(mechanism="records"))
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        await a.call("model.compared", result=RESULT)
        a.job.board.posted = dataclasses.replace(a.job.board.posted, job=job)
        with pytest.raises(RpcError, match="stay"):
            await a.call("model.show")
