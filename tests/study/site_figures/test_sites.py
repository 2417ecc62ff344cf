"""Owners show each other what joining has brought."""

import dataclasses
import json
from typing import Literal

import msgspec
import pytest
import trio.testing

from daemon.config.settings import ShareSettings
from daemon.control.errors import RpcError
from daemon.job.state.topics import RESULTS
from learner.job.settings import Partition, Privacy

RESULT = {
    "figure": "accuracy", "records": 40, "round": 6, "alone": {"mean": 0.8, "error": 0.1},
    "together": {"mean": 0.9, "error": 0.1}, "at_home": None,
}  # fmt: skip


def estimate(value, half=0.1):
    return {"value": value, "low": value - half, "high": value + half, "standard_error": half / 2}


def whole(classes=(20, 20), main="auroc", constant=0.5, **more):
    """An answer of gossipctl compare, with so many held-out groups of each class."""
    rows = [{"class": str(n), "records": count, "groups": count} for n, count in enumerate(classes)]
    counts = {"records": sum(classes), "groups": sum(classes), "events": None, "classes": rows}
    values = {"constant": constant, "alone": 0.7, "last": 0.8, "at home": 0.82, "best": 0.8765}
    models = {
        name: {
            "counts": counts,
            "figures": {main: estimate(value)},
            "over_alone": {main: estimate(value - 0.7, 0.12)},
        }
        for name, value in values.items()
    }
    return {"main": main, "models": models, "missing": {"age": [1, 0]}, **more}


async def finished(start, small_job):
    peer = await start("a", job=small_job)
    await peer.until_state("finished")
    return peer


def told(peer):
    return "".join(n.text for n in peer.job.notices.about(RESULTS.name, peer.progress.run))


async def names(peer):
    return [site["name"] for site in (await peer.call("model.sites"))["sites"]]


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
        assert site == expected | {"main": None, "too_good": True}
        await bob.call(
            "model.compared", result=RESULT | {"round": 7}
        )  # the next comparison replaces it
        await a.until(lambda: '"round":7' in told(a))
        await bob.call("model.show", shown=False)
        await a.until(lambda: not told(a))
        assert await names(a) == []


async def test_made_up_figures_are_refused_here_and_ignored_from_others(peers, small_job):
    async with peers() as start:
        a, bob = await start("a", job=small_job), await start("bob")
        await bob.until_state("finished")
        for wrong in ({"records": -1}, {"alone": {"mean": "x"}}, {"figure": "<b>"}):
            with pytest.raises(RpcError, match="no figures of a comparison"):
                await bob.call("model.compared", result=RESULT | wrong)
        bob.job.notices.post(RESULTS.name, '{"figure": 7}', run=bob.progress.run)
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


async def test_a_notice_has_little_of_the_result_and_earlier_releases_read_it(peers, small_job):
    class Figure(msgspec.Struct, forbid_unknown_fields=True):
        mean: float
        error: float | None = None

    class Released(msgspec.Struct):
        figure: Literal["accuracy", "loss"]
        records: int
        round: int
        alone: Figure
        together: Figure | None = None
        at_home: Figure | None = None

    async with peers() as start:
        a = await finished(start, small_job)
        await a.call("model.compared", result=RESULT, whole=whole())
        assert (await a.call("job.record"))["comparison"] == whole()
        await a.call("model.show")
        assert msgspec.to_builtins(msgspec.json.decode(told(a), type=Released)) == RESULT
        main = json.loads(told(a))["main"]
        assert (main["metric"], main["last"]["value"]) == ("auroc", 0.8)
        for private in ("0.8765", "classes", "missing", "fingerprint"):
            assert private not in told(a)


async def test_figures_of_too_few_records_stay_at_home(peers, small_job):
    cases = [
        (RESULT | {"records": 9}, None, "rests on 9 records or groups, and"),
        (RESULT | {"records": 0}, None, "the number of its records is not known"),
        (RESULT, whole((4, 4)), "rests on 8 records or groups, and"),
        (RESULT, whole((0, 40), "loss"), "rests on 0 records or groups of one class"),
        (RESULT, whole((31, 9)), "your AUROC is withheld.* 9 records or groups of one class"),
    ]
    async with peers() as start:
        a = await finished(start, small_job)
        for result, found, reason in cases:
            await a.call("model.compared", result=result, whole=found)
            with pytest.raises(RpcError, match=reason):
                await a.call("model.show")
            assert (told(a), await names(a)) == ("", ["a"])
        # The accuracy of the constant answer would tell that 3 records are of the other classes.
        await a.call("model.compared", result=RESULT, whole=whole((37, 2, 1), "accuracy", 37 / 40))
        await a.call("model.show")
        assert json.loads(told(a))["main"]["constant"] is None
        kept = await a.call("model.compared", result=RESULT, whole=whole((31, 9)))
        assert ("9 records" in kept["withheld"], told(a)) == (True, "")


async def test_a_higher_limit_takes_figures_back(peers, small_job):
    async with peers() as start:
        a = await finished(start, small_job)
        await a.call("model.compared", result=RESULT, whole=whole())
        await a.call("model.show")
        a.job.reconfigure(dataclasses.replace(a.job.config, share=ShareSettings(least_records=21)))
        await a.until(lambda: a.saw("share.withheld"))
        assert told(a) == ""
        assert "share.least_records is 21" in (await a.call("model.sites"))["withheld"]


async def test_changed_data_end_figures_and_allow_no_subtraction(peers, small_job):
    async with peers() as start:
        a = await finished(start, small_job)

        async def change(fingerprint):
            a.progress.data.fingerprint = fingerprint
            a.local.touch()
            await trio.testing.wait_all_tasks_blocked()

        await change("first")
        await a.call("model.compared", result=RESULT, whole=whole())
        await a.call("model.show")
        await change("second")
        answer = await a.call("model.sites")
        assert (told(a), answer["sites"]) == ("", [])
        assert "your data have changed" in answer["withheld"]
        assert (await a.call("job.record"))["comparison"] is None
        await a.call("model.compared", result=RESULT, whole=whole((21, 22)))
        with pytest.raises(RpcError, match=r"figures of 40 held-out .* these are of 43"):
            await a.call("model.show")
        await change("third")
        await a.call("model.compared", result=RESULT, whole=whole((25, 25)))
        assert (await a.call("model.show"))["shown"]


async def test_the_total_is_of_shown_figures_that_no_choice_has_biased(peers, small_job):
    async with peers() as start:
        a = await start("a", job=dataclasses.replace(small_job, partition=Partition("iid", 4)))
        others = [await start(name) for name in ("b", "older", "hurried")]
        hurried = whole(rounds={"alone": [3, 30]})
        for peer, found in zip([a, *others], [whole(), whole(), None, hurried], strict=True):
            await peer.until_state("finished")
            await peer.call("model.compared", result=RESULT, whole=found)
            await peer.call("model.show", shown=peer is not a)
        await a.until(lambda: told(a).count("figure") == 3)
        assert (await a.call("model.sites"))["total"] is None
        await a.call("model.show")
        answer = await a.call("model.sites")
        total = answer["total"]
        assert total["peers"] == sorted([a.id, others[0].id])
        # The sites split one data set, so two of them know no more than one.
        assert (total["records"], total["is_common"]) == (40, True)
        assert total["gain"] == pytest.approx({"value": 0.1, "low": -0.02, "high": 0.22})
        assert "covers 2 of 4 sites (not hurried, older)" in " ".join(answer["in_words"]["notes"])
