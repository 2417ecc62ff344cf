"""Results come from the data directory while no daemon runs."""

import dataclasses
import json
import shutil
import socket
import sqlite3
import tempfile
import time
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import safetensors.torch
import torch
import trio

from cli import gossipctl, without_daemon
from daemon.catalogue import Terms
from daemon.config.settings import Config, NodeSettings
from daemon.control.errors import RpcError
from daemon.migration import VERSION
from daemon.reader import open_reader
from daemon.results import stored_runs
from daemon.storage import lock
from daemon.storage.lock import AlreadyRunning, locked, reading
from gossipd.system.private import make_private
from learner import saved_model
from learner.job.settings import Data

HERE = Path(__file__).parent


def files_of(folder):
    """The content of all files but the lock and the audit log."""
    found = (
        path for path in folder.rglob("*") if path.is_file() and path.stem not in ("lock", "audit")
    )
    return {path: path.read_bytes() for path in found}


def written_by(commit, folder):
    """The data directory of an earlier release (see test_migration)."""
    shutil.copytree(HERE / f"written_by_{commit}", folder)
    for key in (*folder.glob("*.key"), *folder.glob("*.pem")):
        make_private(key)
    with closing(sqlite3.connect(folder / "state.db")) as db:
        db.executescript((folder / "state.sql").read_text())
    return folder


@pytest.fixture
def read(monkeypatch):
    """`async with read(folder) as call`. No socket can be opened, and no process is started."""

    async def ask(question, **_):
        return saved_model.answer(question)

    @asynccontextmanager
    async def opened(folder):
        before = files_of(folder)
        config = Config(node=NodeSettings(data_dir=str(folder)))
        with tempfile.TemporaryDirectory() as name, monkeypatch.context() as patch:
            patch.setattr(stored_runs, "ask", ask)
            patch.setattr(socket.socket, "__init__", lambda *_: pytest.fail("a socket"))
            async with open_reader(config, Path(name)) as reader:

                async def call(method, job="", **parameters):
                    return await (await reader.methods(job))[method].handler(**parameters)

                call.node = reader.node
                yield call
        assert files_of(folder) == before

    return opened


def ended(peer):
    """End a peer in memory, with what a real daemon has in its store besides."""
    peer.store.set_version(VERSION)
    peer.store.put({"name": peer.config.node.name, "peer": peer.id, "network": "n" * 52})
    peer.vanish()
    return peer.config.data_dir


async def test_current_earlier_and_added_runs_are_read(peers, small_job, read, tmp_path):
    async def finished(job):
        await a.until(lambda: job.local.progress.state.is_finished)
        await a.call("model.export", job, path=str(tmp_path / job.run))
        return job.run

    async with peers() as start:
        a = await start("a", job=small_job)
        b = await start("b")
        runs = [("", await finished(a.job))]
        await a.job.submit(dataclasses.replace(small_job, seed=1))
        runs.append(("", await finished(a.job)))
        added = await a.catalogue.add(dataclasses.replace(small_job, name="second"), Terms())
        runs.append(("second", await finished(added)))
        b.vanish()
        await trio.sleep(60)  # until nothing more is sent or recorded
        await a.node.keeper.save(a.overlay.table, a.overlay.network_id)
        sent = await a.call("privacy.sent")
        records = [
            await a.call("job.record", added if job else a.job, run=run) for job, run in runs
        ]
        folder = ended(a)
    async with read(folder) as call:
        await trio.sleep(600)  # no timer of the overlay or a job may run
        assert await call("privacy.sent") == sent
        assert {row["name"] for row in sent["sent"]} == {"b"}
        for (job, run), record in zip(runs, records, strict=True):
            record["contributions"]["own"]["has_same_data"] = None  # an evaluation tells that
            assert await call("job.record", job, run=run) == record
            assert run in [one["run"] for one in (await call("model.list", job))["runs"]]
            await call("model.export", job, run=run, path=str(tmp_path / "now"))
            then, now = (safetensors.torch.load_file(tmp_path / name) for name in (run, "now"))
            torch.testing.assert_close(now, then, rtol=0, atol=0)
            status = await call("train.status", job)
            assert (status["state"].split()[0], status["round"]) == ("finished", 6)
        with pytest.raises(RpcError, match=r"the jobs here: .*, second \("):
            await call("model.list", "third")
        with pytest.raises(RpcError, match="no daemon runs"):
            await call("train.start")


async def test_an_expired_site_of_an_earlier_release_is_read(read, tmp_path, monkeypatch):
    folder, later = written_by("10f101a", tmp_path / "a"), time.time() + 20 * 365 * 86400
    monkeypatch.setattr(time, "time", lambda: later)
    async with read(folder) as call:
        signer = call.node.catalogue.first.local.overlay.signer
        assert signer.certified.expires_at < later
        assert signer.word("purpose", ())[1]
        assert [row["name"] for row in (await call("privacy.sent", days=1e5))["sent"]] == ["bob"]
        status = (await call("node.status"))["train"]
        assert (status["state"], status["round"]) == ("stopped", 6)
        assert (await call("model.export", path=str(tmp_path / "model")))["size_bytes"]


async def test_the_first_release_is_read_without_converting_it(read, tmp_path):
    async with read(written_by("0410fba", tmp_path / "a")) as call:
        assert [run["in_force"] for run in (await call("model.list"))["runs"]] == [True]
        assert (await call("model.export", path=str(tmp_path / "model")))["size_bytes"]
        assert len((await call("metrics.get"))["history"]) == 3


async def test_no_data_set_is_downloaded(peers, small_job, read, monkeypatch):
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        folder = ended(a)
    job = dataclasses.replace(small_job, data=Data("mnist", download=True))
    monkeypatch.setattr(stored_runs.SavedRun, "job", job)
    async with read(folder) as call:
        with pytest.raises(RpcError, match="lacks MNIST"):
            await call("model.evaluate")


# The lock.


def test_a_daemon_waits_for_readers(tmp_path, monkeypatch):
    first, second = reading(tmp_path), reading(tmp_path)
    readers = [first, second]
    for reader in readers:
        reader.__enter__()
    monkeypatch.setattr(time, "sleep", lambda _: readers.pop().__exit__(None, None, None))
    with locked(tmp_path):
        assert not readers
        with pytest.raises(AlreadyRunning, match="in use by gossipd"), reading(tmp_path):
            pass


def test_a_daemon_does_not_wait_for_ever(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "READERS_S", 0)
    with reading(tmp_path), pytest.raises(AlreadyRunning, match="still reads"), locked(tmp_path):
        pass


# The commands.


@pytest.fixture
def ctl(tmp_path_factory, monkeypatch, capsys):
    """ctl(*words) runs gossipctl on a data directory `ctl.folder` without a daemon."""
    monkeypatch.chdir(tmp_path_factory.mktemp("c"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(Path.cwd()))
    monkeypatch.setattr("signal.signal", lambda *_: None)

    def run(*words):
        return gossipctl.main(["--data-dir", "a", *words]), *capsys.readouterr()

    run.folder = written_by("10f101a", Path("a").absolute())
    return run


def test_the_commands_say_that_they_read_the_directory(ctl, monkeypatch):
    before, said = files_of(ctl.folder), f"gossipctl: no daemon runs; reading {ctl.folder}\n"
    answers = iter([True])  # a daemon that ends during the first command
    monkeypatch.setattr(without_daemon, "_answers", lambda _: next(answers, False))
    code, out, err = ctl("--json", "privacy", "sent", "--days", "9999")
    assert (code, json.loads(out)["sent"][0]["name"], err) == (0, "bob", said)
    code, out, err = ctl("report", "--markdown", "--output", "-")
    assert (code, err) == (0, said)
    assert "bob" in out
    code, out, err = ctl("model", "export", "model.safetensors")
    assert (code, safetensors.torch.load_file("model.safetensors") != {}) == (0, True)
    assert err.startswith(f"{said}gossipctl: training is not finished (round 6 of")
    assert files_of(ctl.folder) == before


def test_a_directory_of_a_later_version_is_refused(ctl):
    with closing(sqlite3.connect(ctl.folder / "state.db")) as db:
        db.execute(f"PRAGMA user_version = {VERSION + 1}")
    code, _, err = ctl("model", "list")
    assert code == 1
    assert f"cannot read {ctl.folder}: a later version of gossipd wrote it" in err


@pytest.mark.parametrize(
    "line",
    [
        "metrics --watch",
        "status",
        "privacy",
        "job list",
        "model evaluate",
        "model export --alone file",
    ],
)
@pytest.mark.study
def test_other_commands_need_a_daemon(ctl, line):
    code, _, err = ctl(*line.split())
    assert (code, "reading" in err) == (3, False)


def test_the_default_directory_is_no_substitute_for_another_daemon(ctl, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(Path.cwd()))
    ctl.folder.rename("gossipd")
    assert gossipctl.main(["--socket", "other.sock", "model", "list"]) == 3


def test_a_directory_whose_daemon_does_not_answer_is_not_read(ctl, monkeypatch):
    monkeypatch.setattr(without_daemon, "HOLDER_S", 0)
    with locked(ctl.folder):
        code, _, err = ctl("model", "list")
    assert code == 3
    assert "if it starts or stops, try again" in err


def test_a_daemon_that_starts_is_awaited_and_asked(ctl, monkeypatch):
    answers, asked = iter([False, False, True]), []
    monkeypatch.setattr(without_daemon, "_answers", lambda _: next(answers))
    monkeypatch.setattr(without_daemon, "POLL_S", 0)
    monkeypatch.setattr("cli.control.privacy.call", lambda at, *_: asked.append(at) or {"sent": []})
    with locked(ctl.folder):
        code, out, err = ctl("privacy", "sent")
    assert (code, err) == (0, "")
    assert out.startswith("nothing was sent in the last 30 days")
    assert [target.socket_path for target in asked] == [Path("a/control.sock").absolute()]
