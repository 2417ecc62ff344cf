"""What is on record of a run when it has ended, and after a restart."""

import dataclasses

import pytest
import trio

from daemon.control.errors import Code, RpcError
from daemon.results import run_history
from daemon.results.run_history import stored_history
from learner.job.settings import Model, Training


async def test_a_record_has_who_took_part_and_what_was_sent(peers, small_job):

    job = dataclasses.replace(small_job, training=Training(rounds=60, local_steps=1, min_peers=2))
    async with peers() as start:
        a = await start("a", job=job)
        b = await start("b")
        await a.until_state("finished")
        found = await a.call("job.record")
        assert found["members"][b.id] == {"name": "b", "records": 512, "left_out": ""}
        assert (found["peer"], found["name"], found["records"]) == (
            a.id,
            "a",
            a.progress.data.samples,
        )
        assert found["best"] == a.progress.results.best
        assert {"gossipd", "protocol", "torch", "python", "system"} <= found["versions"][0].keys()
        assert {entry["what"] for entry in found["sent"]} >= {"round"}
        assert all((e["peer"], e["name"]) == (b.id, "b") for e in found["sent"])
        assert sum(e["bytes"] for e in found["sent"] if e["what"] == "round") == 60 * 650 * 4
        b.vanish()
        await a.until(lambda: a.saw("member.dead"))
        run = found["run"]
        mean = {"mean": 0.8, "error": 0.1}
        result = {"figure": "accuracy", "records": 40, "round": 60, "alone": mean}
        await a.call("model.compared", result=result)
        await trio.testing.wait_all_tasks_blocked()
        await a.job.submit(dataclasses.replace(small_job, model=Model("mlp")))
        await a.until_state("finished")
        earlier = await a.call("job.record", run=run)
        kinds = [event["kind"] for event in earlier["events"]]
        assert "member.dead" in kinds
        assert earlier["members"] == found["members"]
        assert [(site["name"], site["alone"]) for site in earlier["sites"]] == [("a", mean)]
        assert (await a.call("job.record"))["members"] == {}


async def test_equal_events_are_counted_and_the_oldest_forgotten(peers, small_job, monkeypatch):

    monkeypatch.setattr(run_history, "KEPT", 3)
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        await trio.testing.wait_all_tasks_blocked()
        for number in range(5):
            a.local.report("train.warning", {"kind": "slow", "round": number, "reason": "is slow"})
        await trio.testing.wait_all_tasks_blocked()
        event = stored_history(a.store, a.progress.run)["events"][-1]
        assert (event["count"], event["data"]["round"]) == (5, 4)
        for name in "bcd":
            a.local.report("member.left", {"peer": name * 52, "name": name})
        await trio.testing.wait_all_tasks_blocked()
        events = stored_history(a.store, a.progress.run)["events"]
        assert [event["data"]["name"] for event in events] == ["b", "c", "d"]


@pytest.mark.study
async def test_a_run_without_a_record_has_its_metrics_alone(peers, small_job):
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        a.store.put({f"record {a.progress.run}": "{}"})  # as an earlier release left it
        found = await a.call("job.record")
        assert (found["versions"], found["members"], found["events"]) == ([], {}, [])
        with pytest.raises(RpcError, match="gossipctl model list") as caught:
            await a.call("job.record", run="3-0123456789abcdef")
        assert caught.value.code == Code.UNKNOWN_RUN


@pytest.mark.study
async def test_there_is_nothing_to_report_without_a_job(peers):
    async with peers() as start:
        with pytest.raises(RpcError, match="there is no job yet"):
            await (await start("a")).call("job.record")
