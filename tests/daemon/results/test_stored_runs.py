"""What an owner can ask of earlier runs, while another job trains and while training is stopped."""

import contextlib
import dataclasses
import subprocess

import pytest
import safetensors.torch
import torch
import trio

from daemon.control.errors import Code, RpcError
from learner.job.reading import job_from_table
from learner.job.settings import Model, Training
from learner.programs import reply
from learner.questions import SavedModel
from learner.saved_model import answer
from tests.daemon.method_table import method_table
from tests.gossipd.conftest import Script


@pytest.fixture(autouse=True)
def inline(monkeypatch):
    """The program that reads checkpoints, without a process."""

    async def run(command, *, stdin, **_):
        assert SavedModel.answered_by in command
        await trio.lowlevel.checkpoint()
        return subprocess.CompletedProcess(command, 0, reply(answer, stdin), b"")

    monkeypatch.setattr(trio, "run_process", run)


@pytest.fixture
def two_jobs(peers, small_job):
    """A peer that has finished a job and trains another one: (peer, call(method, **parameters),
    the first job's run, its model)."""

    @contextlib.asynccontextmanager
    async def start():
        async with peers() as begin:
            a = await begin("a", job=small_job)
            await a.until_state("finished")
            run, model = a.progress.run, a.model()
            long = Training(rounds=100_000, local_steps=1)
            await a.job.submit(
                dataclasses.replace(small_job, name="later", model=Model("mlp"), training=long)
            )
            await a.until(lambda: a.progress.position.round > 3)
            table = method_table(a.node, a.job)

            async def call(method, **parameters):
                return await table[method].handler(**parameters)

            yield a, call, run, model

    return start


async def test_an_earlier_runs_model_and_metrics_are_there_while_another_job_trains(
    two_jobs, tmp_path
):
    async with two_jobs() as (_, call, run, model):
        path = tmp_path / "earlier.safetensors"
        assert (await call("model.export", path=str(path), run=run))["path"] == str(path)
        tensors = safetensors.torch.load_file(path)
        assert torch.equal(torch.cat([tensors[n].flatten() for n in ("1.weight", "1.bias")]), model)
        rows = (await call("metrics.get", run=run))["history"]
        assert [row["round"] for row in rows if row.get("merged") is None] == [1, 2, 3, 4, 5, 6]
        assert (await call("metrics.get", run=run, points=2))["history"][-1]["round"] == 6
        found = await call("model.evaluate", run=run)
        assert found["round"] == 6
        assert found["accuracy"] == rows[-1]["accuracy_after"]
        best = tmp_path / "best.safetensors"
        await call("model.export", path=str(best), run=run, best=True)
        assert safetensors.torch.load_file(best).keys() == tensors.keys()


async def test_an_earlier_runs_job_is_shown(two_jobs, small_job):
    async with two_jobs() as (_, call, run, _model):
        shown = await call("job.show", run=run)
        assert (shown["run"], shown["name"], shown["version"]) == (run, "digits", 1)
        assert shown["job"]["training"]["rounds"] == small_job.training.rounds
        current = await call("job.show")
        assert current["name"] == "later"
        assert await call("job.show", run=current["run"]) == current


async def test_the_current_model_is_there_while_training_is_stopped(two_jobs, tmp_path):
    async with two_jobs() as (a, call, _, _model):
        await a.job.stop(True)
        await a.until(lambda: a.progress.state == "stopped")
        path = tmp_path / "m.safetensors"
        await call("model.export", path=str(path))
        assert safetensors.torch.load_file(path)
        assert (await call("model.evaluate"))["round"] == a.progress.checkpoint.round


@pytest.mark.parametrize(
    "method", ["metrics.get", "job.show", "model.evaluate", "model.export", "model.export best"]
)
async def test_an_unknown_run_is_refused_with_the_command_that_lists_them(
    two_jobs, tmp_path, method
):
    method, _, best = method.partition(" ")
    given = {"path": str(tmp_path / "m"), "best": bool(best)} if "export" in method else {}
    async with two_jobs() as (_, call, _run, _model):
        for wrong in ("3-0123456789abcdef", "../../x", "é" * 1000):
            with pytest.raises(RpcError, match="gossipctl model list") as caught:
                await call(method, run=wrong, **given)
            assert caught.value.code == Code.UNKNOWN_RUN


async def test_code_that_the_owner_has_taken_back_does_not_run_for_an_evaluation(peers, small_job):
    own = "learner.model.networks:linear"
    async with peers() as begin:
        a = await begin("a", job=dataclasses.replace(small_job, model=Model(own)))
        await a.until_state("finished")
        run = a.progress.run
        table = method_table(a.node, a.job)
        assert (await table["model.evaluate"].handler(run=run))["round"] == 6
        await a.job.submit(small_job)
        await a.until_state("finished")
        with pytest.raises(RpcError, match=f"gossipctl allow {own}"):
            await table["model.evaluate"].handler(run=run)
        await a.job.spreader.permit([own], allowed=True)
        assert (await table["model.evaluate"].handler(run=run))["round"] == 6


async def test_code_of_an_earlier_run_is_not_evaluated_once_the_owner_refuses_code(
    two_jobs, small_job, monkeypatch
):
    brought = dataclasses.replace(small_job, model=Model("net.py:build", code="build = None"))
    monkeypatch.setattr("daemon.results.stored_runs.StoredRuns._job_of", lambda *_: brought)
    async with two_jobs() as (peer, call, run, _):
        peer.job.board.limits.code = "refuse"
        with pytest.raises(RpcError, match="brings code, and this peer's owner refuses"):
            await call("model.evaluate", run=run)


async def test_an_export_hides_a_key_that_an_earlier_release_has_left_in_the_checkpoint(
    peers, small_job, monkeypatch, tmp_path
):
    key = "p4Hx9Tn2Vc7Ld1Qs8Wz5"  # made up
    table = {"model": {"name": "script"}, "training": {"rounds": 2, "min_peers": 1}}
    script_job = job_from_table(table, source="test")
    stored = {"job": {"experiment": {"config": {"deepl_key": key, "lr": 0.1}}}}
    async with peers() as start:
        one = await start("a")
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("learner.session.files.origin", lambda *_, **__: stored)
            script = Script(one.config.data_dir, {"w": torch.zeros(2)})
            run = (await one.job.submit(script_job)).run
            await one.until_state("finished")
            script.ended()
            await one.job.submit(small_job)
            await one.until(lambda: one.progress.run != run and one.progress.position.round > 0)
        checkpoints = one.config.data_dir / "checkpoints" / run
        assert any(key.encode() in file.read_bytes() for file in checkpoints.glob("*.safetensors"))
        await one.call("model.export", path=str(tmp_path / "model"), run=run)
    exported = (tmp_path / "model").read_bytes()
    assert b"deepl_key" in exported
    assert key.encode() not in exported
