"""The table of a script's runs: its rows, its figures, and what outlives the checkpoints."""

import dataclasses
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest
import torch

from cli import gossipctl
from daemon.control.errors import RpcError
from daemon.job.state.run_table import TABLE, revisions_key
from gossipd.script.runs.finding import Location, RunRequest
from gossipd.system.channels import wait_readable
from learner.job.algorithms import REVISIONS
from learner.job.reading import job_from_table
from learner.protocol.messages import TellScript
from tests.daemon.test_reader import ended, read  # noqa: F401 (a fixture)
from tests.gossipd.conftest import LIMIT_S, Script

JOBS = {}  # by the folder of their peer


@pytest.fixture(autouse=True)
def current_run(monkeypatch):
    """Peers in memory have no control socket, at which a script could ask for its run."""

    def locate(request, hello):
        job = JOBS.get(Path(request.socket).parent)
        return Location(run=job.run if job else "")

    monkeypatch.setattr(RunRequest, "locate", locate)
    yield
    JOBS.clear()


def script_job(number=0, run="", rounds=3, min_peers=1, start="continue", **config):
    table = {
        "algorithm": "dpsgd",
        "model": {"name": "script"},
        "training": {"rounds": rounds, "local_steps": 2, "min_peers": min_peers, "start": start},
        "experiment": {"number": number, "run": run, "config": config},
    }
    return job_from_table(table, source="test")


def script_of(peer, scale=1.0, **options):
    """Its weight falls from 100 by 1 in each step. `dice` is that weight, times `scale`."""
    model = {"w": torch.full((4,), 100.0)}
    JOBS[peer.config.data_dir] = peer.job
    return Script(
        peer.config.data_dir,
        model,
        **{
            "evaluate": lambda: {"dice": scale * float(model["w"][0])},
            "after": lambda peer, _: peer.report(speed=7.0),
            **options,
        },
    )


def accept_script(learner):
    """Wait for a script, as a learner's process does between two commands."""
    while not learner.answer(TellScript(""), bytearray())[0].is_attached:
        sources = learner.idle_sources
        for source in wait_readable(list(sources), LIMIT_S):
            sources[source]()


async def train(peer, job, **options):
    await peer.job.stop(True)  # so that the script meets no learner of the run before
    await peer.job.submit(job)
    script = script_of(peer, **options)
    await peer.job.stop(False)
    await peer.until_state("finished")
    assert script.ended().error is None


async def runs_of(peer):
    return (await peer.call("job.runs"))["runs"][::-1]


def columns(runs, *keys):
    return [tuple(run[key] for key in keys) for run in runs]


async def test_rows_are_consecutive_and_outlive_their_checkpoints(peers, read, monkeypatch):  # noqa: F811
    async with peers() as start:
        a = await start("a")
        await a.job.stop(True)
        await a.job.submit(script_job())  # it never trains
        await train(a, script_job(2, "fold0", lr=0.1))
        await train(a, script_job(3, "fold0", lr=0.1))
        await train(a, script_job(4, "fold0", rounds=4, lr=0.3))
        await train(a, script_job(4, "fold1", rounds=4, lr=0.3))
        monkeypatch.setitem(
            sys.modules, "gossipd_study.described_runs", None
        )  # it cannot be imported
        runs = await runs_of(a)
        assert columns(runs, "row", "number", "experiment", "name", "repeat", "config") == [
            (1, 1, 1, "fold0", 1, {"lr": 0.1}),
            (2, 2, 2, "fold0", 2, {"lr": 0.1}),
            (3, 3, 3, "fold0", 1, {"lr": 0.3}),
            (4, 4, 3, "fold1", 1, {"lr": 0.3}),
        ]
        assert runs[0]["metrics"] == {"dice": 94.0, "speed": 7.0, "train_loss": 5.5}
        assert runs[3]["metrics"] == {"dice": 92.0, "speed": 7.0, "train_loss": 7.5}
        assert [run["settings"] for run in runs[1:3]] == [{"training.rounds": n} for n in (3, 4)]
        for word, run in (("1", runs[0]), ("fold1", runs[3])):
            assert (await a.call("job.show", run=word))["run"] == run["run"]
        for word, problem in (("fold0", "fits 3 runs"), ("5", "no run '5'")):
            with pytest.raises(RpcError, match=problem):
                await a.call("metrics.get", run=word)
        listed = (await a.call("model.list"))["runs"]
        assert sorted(columns(listed, "row", "run_name")) == columns(runs, "row", "name")

        deleted = await a.call("model.delete", runs=[], old=True)
        assert deleted["rows"] == {run["run"]: run["row"] for run in runs[:2]}
        assert deleted["size_bytes"] == sum(run["size_bytes"] for run in listed if run["row"] < 3)
        assert (await a.call("model.delete", runs=[], old=True))["deleted"] == []
        folder = ended(a)
    async with read(folder) as call:
        kept = [run | {"has_model": run["row"] > 2} for run in runs]
        assert (await call("job.runs"))["runs"][::-1] == kept
        first = runs[0]["run"]
        assert len((await call("metrics.get", run="1"))["history"]) == 3
        assert (await call("job.show", run=first))["job"]["experiment"]["config"] == {"lr": 0.1}


async def test_a_run_that_goes_on_as_a_later_version_is_one_row(peers):
    job = script_job(1, "fold0", rounds=6, lr=0.1)
    async with peers() as start:
        a = await start("a")
        a.work_s = 1.0
        script = script_of(a)
        await a.job.submit(job)
        await a.until(lambda: a.progress.position.round == 3)
        await train(a, script_job(2, "other"))
        script.ended()
        assert columns(await runs_of(a), "state", "round", "metrics")[0] == ("replaced", 3, {})
        await train(a, job)
        other, resumed = await runs_of(a)
        assert columns([resumed, other], "row", "number", "round") == [(1, 1, 6), (2, 2, 3)]
        assert (len(resumed["versions"]), resumed["metrics"]["dice"]) == (2, 88.0)
        history = (await a.call("metrics.get"))["history"]
        assert [row["round"] for row in history] == [1, 2, 3, 4, 5, 6]
        assert (await a.call("metrics.get", limit=4))["history"] == history[2:]

        await train(a, dataclasses.replace(job, training=script_job(start="fresh").training))
        assert (await runs_of(a))[1] == resumed | {
            "is_current": False,
            "settings": {"training.rounds": 6},
        }


async def test_runs_of_different_revisions_of_an_algorithm_are_no_repeats(peers, monkeypatch):
    monkeypatch.setitem(REVISIONS, "dpsgd", 1)
    async with peers() as start:
        a = await start("a")
        await train(a, script_job(1, "fold0"))
        a.job.local.run_table.put({revisions_key(a.job.run): ""})  # as an earlier release left it
        await train(a, script_job(2, "fold0"))
        keys = ("algorithm_revision", "settings", "repeat")
        assert columns(await runs_of(a), *keys) == [("1", {}, 1), ("1", {}, 2)]

        monkeypatch.setitem(REVISIONS, "dpsgd", 2)
        await train(a, script_job(3, "fold0"))
        runs = await runs_of(a)
        assert columns(runs, *keys) == [
            (revision, {"algorithm.revision": revision}, 1) for revision in ("unknown", "1", "2")
        ]
        assert runs[2]["changes"] == ['algorithm.revision: "2", and before "1".']


async def test_a_run_that_goes_on_with_another_revision_says_so(peers, monkeypatch):
    job = script_job(1, "fold0", rounds=6)
    monkeypatch.setitem(REVISIONS, "dpsgd", 7)
    async with peers() as start:
        a = await start("a")
        a.work_s = 1.0
        script = script_of(a)
        await a.job.submit(job)
        await a.until(lambda: a.progress.position.round == 3)
        await train(a, script_job(2, "other"))
        script.ended()
        monkeypatch.setitem(REVISIONS, "dpsgd", 8)
        await train(a, job)
        resumed, other = sorted(await runs_of(a), key=lambda run: run["row"])
        assert (other["algorithm_revision"], other["warnings"]) == ("7", [])
        assert resumed["warnings"] == [
            "This run went on with another revision of its algorithm: 7, then 8."
        ]


@pytest.mark.parametrize("has_script", [False, True])
async def test_a_finished_runs_figures_never_change(peers, has_script):
    async def figures(peer):
        (run,) = await runs_of(peer)
        status = await peer.call("train.status")
        history = (await peer.call("metrics.get"))["history"]
        return run, status["last"], status["best"], history

    job = script_job(min_peers=2)
    job = dataclasses.replace(job, training=dataclasses.replace(job.training, best_by="dice"))
    async with peers() as start:
        pair = [await start("a"), await start("b")]
        scripts = [script_of(peer) for peer in pair]
        await pair[0].job.submit(job)
        for peer in pair:
            await peer.until_state("finished")
        assert [script.ended().error for script in scripts] == [None, None]
        before = [await figures(peer) for peer in pair]
        assert before[0][0]["metrics"]["dice"] == before[0][1]["figures"]["dice"] == 94.0
        for peer in pair:
            await peer.job.stop(True)
        scripts = [script_of(peer, scale=2.0) for peer in pair if has_script]
        for peer in pair:
            peer.on_configured = accept_script if has_script else None
            await peer.job.stop(False)
        for peer in pair:
            await peer.until_state("finished")
        assert all(script.ended().error is None for script in scripts)
        assert [await figures(peer) for peer in pair] == before


async def test_figures_of_another_model_than_the_final_one_are_marked(peers, tmp_path):
    async with peers() as start:
        a = await start("a")
        await train(a, script_job(1, "short", rounds=1))
        await train(a, script_job(1, "long"))
        short, long = await runs_of(a)
        assert not long["warnings"]
        await a.call("model.import", path=short["run"])
        await a.job.stop(True)
        await a.job.stop(False)
        await a.until_state("finished")
        _, marked = await runs_of(a)
        assert marked["warnings"]
        assert marked["metrics"] == long["metrics"]


async def test_the_model_that_the_current_run_will_continue_is_not_old(peers):
    async with peers() as start:
        a = await start("a")
        await train(a, script_job())
        await a.job.stop(True)
        await a.job.submit(script_job(rounds=9))
        assert (await a.call("model.delete", runs=[], old=True))["deleted"] == []
        assert columns(await runs_of(a), "row", "is_current") == [(1, False), (None, True)]


async def test_the_runs_of_a_release_without_a_table_get_rows(peers, read):  # noqa: F811
    async with peers() as start:
        a = await start("a")
        await train(a, script_job())
        await train(a, script_job(rounds=2, start="fresh"))
        runs = await runs_of(a)
        folder = ended(a)
    with closing(sqlite3.connect(folder / "state.db")) as db, db:
        query = "DELETE FROM meta WHERE key = ? OR key GLOB 'record outcome *' OR key GLOB ?"
        db.execute(query, (TABLE, "record job *"))
    keys = ("row", "run", "state", "round", "settings", "metrics")
    async with read(folder) as call:
        assert columns((await call("job.runs"))["runs"][::-1], *keys) == columns(runs, *keys)
        with pytest.raises(RpcError, match="Start the daemon once"):
            await call("model.delete", runs=[], old=True)
    async with peers() as start:
        a = await start("a", peer_id=a.id)
        await a.until(lambda: a.store.get(TABLE))
        assert (await a.call("model.delete", runs=[], old=True))["rows"] == {runs[0]["run"]: 1}
        assert columns(await runs_of(a), *keys) == columns(runs, *keys)


@pytest.mark.study
async def test_an_earlier_run_of_a_built_in_model_stays_in_the_list(peers, small_job):
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        (built_in,) = await runs_of(a)
        await train(a, script_job())
        first, second = await runs_of(a)
        assert first == built_in | {"is_current": False}
        assert ("row" in first, second["row"]) == (False, 1)


async def test_the_commands_take_numbers_and_names_without_a_daemon(
    peers, tmp_path, monkeypatch, capsys
):
    def ctl(*words):
        assert gossipctl.main(["--data-dir", str(folder), *words]) == 0
        return capsys.readouterr()

    async with peers() as start:
        a = await start("a")
        await train(a, script_job(1, "first", lr=0.1))
        await train(a, script_job(2, "second", rounds=2, lr=0.3))
        folder = ended(a)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("signal.signal", lambda *_: None)

    advice = ctl("model", "export", "final.pt", "first").err
    model = torch.nn.ParameterDict({"w": torch.zeros(4)})
    exec(next(line for line in advice.splitlines() if "import" in line).strip(), {"model": model})
    assert model["w"].tolist() == [94.0] * 4

    assert ctl("model", "delete", "1").out.startswith("deleted the checkpoints of run 1: ")
    assert len(list(folder.glob("checkpoints/*"))) == 1
    lines = ctl("metrics", "1", "second", "--csv").out.splitlines()
    assert [line.split(",")[0] for line in lines] == ["run", "1", "1", "1", "2", "2"]
