"""Models as files, between the real listener and the client of gossipctl."""

import contextlib
import functools
import itertools
import json
import os
import random
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cli.transfers import export_model, gather_models, import_model
from daemon.control import bodies, listener, transfers
from daemon.control.access import Tokens, access_over_tcp
from daemon.control.app import ControlApp
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Method
from daemon.events import EventLog
from gossipd.client import NOT_ALLOWED, REFUSED, UNREACHABLE, ControlError, Target, call, request
from gossipd.events import follow
from tests.daemon.control_server import READ_TOKEN, TOKEN

MODEL = random.Random(1).randbytes(3 * bodies.PIECE_BYTES + 5)
HEAD = f"Host: localhost\r\nAuthorization: Bearer {TOKEN}\r\n"


class Models:
    """The methods with a path, of the job `job`."""

    def __init__(self):
        self.asked, self.error, self.job, self.size = [], None, "", len(MODEL)

    async def methods(self, job):
        self.job = job
        named = {"model.export": self.export, "model.import": self.take, "model.gather": self.all}
        return {name: Method(name, "", handler, False) for name, handler in named.items()}

    async def export(self, path: str, best: bool = False, run: str = "") -> dict:
        self.asked.append((best, run))
        await trio.Path(path).write_bytes(MODEL)
        os.truncate(path, self.size)
        if self.error:
            raise self.error
        return {}

    async def take(self, path: str, name: str = "") -> dict:
        self.asked.append(await trio.Path(path).read_bytes())
        if self.error:
            raise self.error
        return {"path": name}

    async def all(self, folder: str, moments: int = 4) -> dict:
        await trio.Path(folder, "own.000").write_bytes(MODEL)
        about = {"reach": {"read": ["/data"], "write": [folder]}}
        await trio.Path(folder, "about.json").write_text(json.dumps(about))
        return {"own": [moments]}


@pytest.fixture
def served(tmp_path):
    """`async with served() as daemon:` with `target`, `models`, `mine` (a folder of the client)."""

    @contextlib.asynccontextmanager
    async def start(token=TOKEN, tls=None):
        data_dir, mine, models = tmp_path / "data", tmp_path / "mine", Models()
        data_dir.mkdir()
        mine.mkdir()
        (tmp_path / "token").write_text(token)
        access = access_over_tcp("127.0.0.1", names=(), tokens=Tokens(TOKEN, READ_TOKEN))
        moved = transfers.Transfers(data_dir)
        app = ControlApp(models, EventLog(), access=access, transfers=moved)
        async with trio.open_nursery() as nursery:
            url = await nursery.start(listener.serve, app, "127.0.0.1:0", tls)
            target = Target(Path(), url, tmp_path / "token", tls and tls.certificate)
            port = int(url.rpartition(":")[2])
            yield SimpleNamespace(
                target=target,
                models=models,
                mine=mine,
                connect=functools.partial(trio.open_tcp_stream, "127.0.0.1", port),
                temporary=lambda: list(data_dir.glob("transfers/*")),
            )
            await until(lambda: not list(data_dir.glob("transfers/*")))
            nursery.cancel_scope.cancel()

    return start


async def until(condition):
    while not condition():  # noqa: ASYNC110 (the test has a deadline)
        await trio.sleep(0.005)


async def client(function, *arguments, **named):
    return await trio.to_thread.run_sync(functools.partial(function, *arguments, **named))


async def error_of(function, *arguments):
    with pytest.raises(ControlError) as caught:
        await client(function, *arguments)
    return caught.value


@pytest.mark.parametrize("is_tls", [False, True])
async def test_a_model_goes_out_and_in(served, certificate, is_tls):
    async with served(tls=listener.Tls(*certificate) if is_tls else None) as daemon:
        file, target = daemon.mine / "é & ?.safetensors", daemon.target._replace(job="a job/2")
        result = await client(export_model, target, file, best=True, run="12")
        assert result == {"path": str(file), "size_bytes": len(MODEL)}
        assert (file.read_bytes(), list(daemon.mine.iterdir())) == (MODEL, [file])
        assert await client(import_model, target, file) == {"path": str(file)}
        assert (daemon.models.job, daemon.models.asked) == ("a job/2", [(True, "12"), MODEL])


@pytest.mark.posix("without a sandbox, the code is refused")
async def test_gathered_models_arrive_in_the_folder_that_confined_code_may_write(served):
    async with served() as daemon:
        assert await client(gather_models, daemon.target, daemon.mine, moments=2) == {"own": [2]}
        assert (daemon.mine / "own.000").read_bytes() == MODEL
        reach = json.loads((daemon.mine / "about.json").read_text())["reach"]
        assert reach == {"read": ["/data"], "write": [str(daemon.mine)]}


@pytest.mark.parametrize("move", [export_model, import_model, gather_models])
async def test_the_token_that_only_reads_moves_no_model(served, move):
    async with served(READ_TOKEN) as daemon:
        error = await error_of(move, daemon.target, daemon.mine / "m")
        assert (error.exit_code, "admin token" in str(error)) == (NOT_ALLOWED, True)
        async with await daemon.connect() as stream:  # also without asking first
            head = HEAD.replace(TOKEN, READ_TOKEN)
            await stream.send_all(f"GET /model HTTP/1.1\r\n{head}\r\n".encode())
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 403")
        assert daemon.models.asked == []


@pytest.mark.parametrize("move", [export_model, import_model])
async def test_a_methods_error_arrives_and_the_file_stays(served, move):
    async with served() as daemon:
        file = daemon.mine / "m"
        file.write_text("earlier")
        daemon.models.error = RpcError(Code.LEARNER_FAILED, "not now", cause="layout")
        error = await error_of(move, daemon.target, file)
        assert (error.exit_code, str(error), error.data["cause"]) == (REFUSED, "not now", "layout")
        assert (file.read_text(), list(daemon.mine.iterdir())) == ("earlier", [file])


@pytest.mark.posix("symbolic links and modes")
async def test_an_export_follows_a_link_and_keeps_permissions(served):
    async with served() as daemon:
        file, link = daemon.mine / "m", daemon.mine / "latest"
        file.touch(0o600)
        link.symlink_to(file)
        await client(export_model, daemon.target, link)
        assert (file.read_bytes(), file.stat().st_mode & 0o777) == (MODEL, 0o600)
        assert link.is_symlink()


@pytest.mark.parametrize(
    ("move", "name", "said"),
    [
        (export_model, "none/m", "cannot write"),
        (export_model, ".", "Is a directory" if os.name == "posix" else "cannot write"),
        (import_model, "none", "there is no such file"),
        (import_model, ".", "is a folder or a device"),
    ],
)
async def test_a_wrong_path_is_refused_before_the_daemon_works(served, move, name, said):
    async with served() as daemon:
        assert said in str(await error_of(move, daemon.target, daemon.mine / name))
        assert daemon.models.asked == []


@pytest.mark.parametrize("is_tls", [False, True])
async def test_a_client_stops_sending_and_shows_the_refusal(served, certificate, is_tls):
    def put_without_end(target):
        headers = {"Content-Length": str(1 << 60)}
        with request(target, "PUT", "/model", itertools.repeat(MODEL), headers) as response:
            return response.status, response.getheader("content-type"), json.load(response)

    async with served(tls=listener.Tls(*certificate) if is_tls else None) as daemon:
        status, content_type, answer = await client(put_without_end, daemon.target)
    assert (status, content_type) == (422, "application/json")
    assert answer["error"]["data"]["kind"] == "disk_full"


async def test_an_upload_does_not_fill_the_disk(served, monkeypatch):
    room = SimpleNamespace(free=transfers.RESERVE_BYTES + 1000)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: room)
    async with served() as daemon:
        (daemon.mine / "m").write_bytes(MODEL * 8)
        error = await error_of(import_model, daemon.target, daemon.mine / "m")
        assert (error.data["kind"], daemon.models.asked) == ("disk_full", [])


@pytest.mark.parametrize("pauses", [False, True])
async def test_half_an_upload_is_not_imported(served, monkeypatch, pauses):
    monkeypatch.setattr(bodies, "PAUSE_LIMIT_S", 0.05 if pauses else 30)
    async with served() as daemon:
        async with await daemon.connect() as stream:
            head = f"PUT /model HTTP/1.1\r\n{HEAD}Content-Length: 2000\r\n\r\n"
            await stream.send_all(head.encode() + MODEL[:1000])
            if pauses:
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 408")
            else:
                await until(daemon.temporary)
        await until(lambda: not daemon.temporary())
        assert daemon.models.asked == []


@pytest.mark.posix("Windows would fill a sparse file of a terabyte with zeros")
async def test_a_download_ends_when_its_client_has_gone(served):
    async with served() as daemon:
        daemon.models.size = 1 << 40  # sparse; sending it all would outlast the test
        async with await daemon.connect() as stream:
            await stream.send_all(f"GET /model HTTP/1.1\r\n{HEAD}\r\n".encode())
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        await until(lambda: not daemon.temporary())


async def test_half_a_download_does_not_replace_the_file(served, monkeypatch):
    monkeypatch.setattr(bodies, "_size", lambda part: len(MODEL) + 1)
    async with served() as daemon:
        file = daemon.mine / "m"
        file.write_text("earlier")
        error = await error_of(export_model, daemon.target, file)
        assert (error.exit_code, "1 bytes of the model are missing" in str(error)) == (3, True)
        assert (file.read_text(), list(daemon.mine.iterdir())) == ("earlier", [file])


def test_a_start_deletes_what_a_killed_daemon_has_left(tmp_path):
    name = transfers.NAME.format("ab")
    kept = ["checkpoints/1-a/best.safetensors", "jobs/j/checkpoints/1-a/checkpoint-1.safetensors"]
    left = [
        f"transfers/{name}/{name}",
        f"checkpoints/1-a/from-{name}",
        f"jobs/j/checkpoints/1-a/.for-{name}.7.tmp",
    ]
    for path in kept + left:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).touch()
    transfers.Transfers(tmp_path).delete_leftovers()
    assert [path for path in kept + left if (tmp_path / path).exists()] == kept


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("told", [0, 16])
async def test_every_client_says_that_the_daemon_has_too_many_connections(
    served, certificate, monkeypatch, is_tls, told
):
    monkeypatch.setattr(listener, "MAX_CONNECTIONS", 0)
    monkeypatch.setattr(listener, "MAX_REFUSED", told)
    async with served(tls=listener.Tls(*certificate) if is_tls else None) as daemon:
        for ask in (
            lambda: call(daemon.target, "job.submit", {"toml": "#" * 500_000}),
            lambda: next(follow(daemon.target, prefix="", since=None)),
            lambda: export_model(daemon.target, daemon.mine / "m"),
        ):
            error = await error_of(ask)
            assert error.exit_code == UNREACHABLE
            assert ("has too many connections" if told else "too many connections") in str(error)
