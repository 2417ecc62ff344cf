"""The control API's methods for blocked peers, models and topologies."""

import dataclasses
import os
from types import SimpleNamespace

import pytest

from daemon.advice.graph_report import describe
from daemon.api.job.posting import post
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import NotTraining
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.state.progress import Progress
from learner.job.settings import Gossip, Job, Partition, Robust, Training
from tests.daemon.method_table import method_table

MODEL_FILE = os.path.abspath("/tmp/m.safetensors")


def test_blocking_is_not_read_only():
    table = method_table()
    assert not table["train.block"].read_only
    assert not table["train.unblock"].read_only


# The model.


@pytest.mark.parametrize("path", ["m.safetensors", "", "~/m", "/tmp/a\0b", "/tmp/\ud800", "./m"])
@pytest.mark.parametrize("method", ["model.export", "model.import"])
async def test_an_invalid_model_path_is_refused(path, method):
    table = method_table()
    assert not table[method].read_only
    with pytest.raises(RpcError) as caught:
        await table[method].handler(path)
    assert (caught.value.code, caught.value.data["kind"]) == (Code.BAD_PATH, "bad_path")


@pytest.mark.parametrize(
    ("error", "code", "data"),
    [
        (NotTraining("off: no learner"), Code.NOT_TRAINING, {}),
        (LearnerFailed("layout", "another model"), Code.LEARNER_FAILED, {"cause": "layout"}),
        (LearnerDied("killed by SIGKILL"), Code.LEARNER_FAILED, {"cause": "died"}),
    ],
)
async def test_a_failed_import_returns_the_reason(error, code, data):
    async def fail(path, name):
        raise error

    run, local = SimpleNamespace(import_model=fail), SimpleNamespace(progress=Progress())
    table = method_table(job=SimpleNamespace(running=lambda: run, local=local, posted=None))
    with pytest.raises(RpcError, match=str(error)) as caught:
        await table["model.import"].handler(MODEL_FILE)
    assert caught.value.code == code
    assert caught.value.data.items() >= data.items()


# The mixing graph.


@pytest.mark.parametrize(
    ("count", "robust", "shown"),
    [
        (5, Robust(liars=1), {"rule": "nna", "liars": 1, "tolerated": 1, "advice": ""}),
        (5, Robust(liars=2, rule="median"), {"rule": "median", "liars": 2, "tolerated": 1}),
        (3, Robust(liars=1), {"rule": "nna", "liars": 1, "tolerated": 0}),
        (5, Robust(), {"rule": "mean", "liars": 0, "tolerated": 0, "advice": ""}),
        (5, Robust(liars=1, rule="mean"), {"rule": "mean", "liars": 0, "tolerated": 0}),
    ],
)
async def test_topology_returns_the_tolerated_number_of_byzantine_neighbours(
    peers, monkeypatch, count, robust, shown
):
    async def at_once(*arguments):
        return describe(*arguments)

    # A process takes real time.
    monkeypatch.setattr("daemon.api.overlay.run_graph_report", at_once)
    job = Job(
        robust=robust,
        gossip=Gossip(topology="complete"),
        partition=Partition("iid", count),
        training=Training(min_peers=100),
    )
    async with peers() as start:
        all_of_them = [await start(name) for name in "abcde"[:count]]
        first = all_of_them[0]
        await first.until(lambda: len(first.overlay.links) == count - 1)
        await first.job.spreader.submit(job)
        await first.until(lambda: first.overlay.graph.choice.name == "complete")
        answer = (await first.call("overlay.topology"))["robust"]
        assert answer | shown == answer
        assert bool(answer["advice"]) is (answer["liars"] > answer["tolerated"])


async def test_topology_without_a_job_has_no_robust_rule(peers, monkeypatch):
    async def at_once(*arguments):
        return describe(*arguments)

    # A process takes real time.
    monkeypatch.setattr("daemon.api.overlay.run_graph_report", at_once)
    async with peers() as start:
        one = await start("a")
        assert (await one.call("overlay.topology"))["robust"] is None


async def test_a_submitted_job_says_how_messages_will_be_sent_and_why(peers, small_job):
    job = dataclasses.replace(small_job, gossip=Gossip(wire="auto"))
    async with peers() as start:
        one = await start("a")
        answer = await post(one.job, job)
        assert answer["wire"].startswith("int8: it costs no accuracy, and the speed of the lines")
        assert one.job.board.posted.job.gossip.wire == "int8"
        assert "wire" not in await post(one.job, small_job)
