"""The dashboard's server: who gets a token, and from where the websocket may be used."""

import contextlib
import json
import re
import sys

import pytest
import trio
import trio_websocket

from cli.control.run_table import main_metrics
from daemon.api.methods import declared
from daemon.control import transfers
from daemon.control.access import ONLY_READS, NotAdmitted, Right
from daemon.control.app import ControlApp
from daemon.control.auditing import Auditor
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Method, answer
from daemon.control.listener import serve
from daemon.control.refusals import Refusals
from daemon.control.transfers import Transfers
from daemon.events import EventLog
from gossipd.system import names as file_names
from gossipd.system.private import is_private
from gossipd.tasks.metrics import METRICS
from gossipd_study.page.app import FILES, DashboardApp, PageGate
from gossipd_study.page.downloads import Downloads, NotMade
from gossipd_study.page.methods import PageService
from gossipd_study.page.sessions import LINK_S, MAX_TOKENS, Sessions
from gossipd_study.page.steps.state import Steps
from gossipd_study.page.steps.uploads import Uploads
from gossipd_study.page.transfers import PageTransfers
from tests.daemon.control_server import RESULT, STATUS, Served, Server, read, status, stop

ALICE, BOB, ROOT = 1000, 1001, 0
STOP = {"jsonrpc": "2.0", "id": 1, "method": "stop"}


async def not_allowed():
    raise RpcError(Code.NOT_ALLOWED, "not for this page")


@pytest.fixture
def page(tmp_path):
    """`async with page() as (server, sessions):`, the daemon's page on a loopback port."""

    @contextlib.asynccontextmanager
    async def make(refusals=None):
        sessions, events = Sessions(), EventLog()
        methods = {
            "status": Method("status", "Fine.", status, True),
            "stop": Method("stop", "Changes something.", stop, False),
            "home": Method("home", "Reads what not every page may.", not_allowed, True),
        }
        gate = PageGate(sessions)
        control = ControlApp(Served(methods), events, access=gate, refusals=refusals)
        async with trio.open_nursery() as nursery:
            downloads = Downloads(tmp_path, tmp_path / "control.sock")
            transfers = PageTransfers(
                Transfers(tmp_path), Uploads(tmp_path), downloads, Auditor(tmp_path)
            )
            app = DashboardApp(control, sessions, transfers)
            where = await nursery.start(serve, app, "127.0.0.1:0")
            yield Server(events, ("127.0.0.1", int(where.rpartition(":")[2]))), sessions
            nursery.cancel_scope.cancel()

    return make


def headers_of(server, **changes):
    host = "{}:{}".format(*server.address)
    return {"Host": host, "Origin": f"http://{host}", **changes}


async def token_of(server, sessions, right=Right.ADMIN):
    code = sessions.invite(right, None)
    reply = await server.http("POST", "/session", code.encode(), **headers_of(server))
    assert reply.status == 200
    return reply.json["token"]


@contextlib.asynccontextmanager
async def websocket(server, token, **changes):
    headers = headers_of(server, **changes)
    async with await server.connect() as stream, trio.open_nursery() as nursery:
        yield await trio_websocket.wrap_client_stream(
            nursery,
            stream,
            headers.pop("Host"),
            "/rpc",
            subprotocols=["gossipd", f"token.{token}"],
            extra_headers=list(headers.items()),
        )
        nursery.cancel_scope.cancel()


def refusal(group):
    """The HTTP status in a nursery's exception."""
    while isinstance(group, BaseExceptionGroup):
        (group,) = group.exceptions
    return group.status_code


async def test_a_link_gives_a_token_for_the_websocket(page):
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        async with websocket(server, token) as client:
            assert client.subprotocol == "gossipd"
            await client.send_message(json.dumps(STATUS))
            assert await read(client) == RESULT


async def test_a_read_only_page_changes_nothing(page):
    async with page() as (server, sessions):
        token = await token_of(server, sessions, Right.READ_ONLY)
        async with websocket(server, token) as client:
            await client.send_message(json.dumps(STOP))
            assert (await read(client))["error"]["data"]["kind"] == "not_allowed"


@pytest.mark.parametrize("changes", [{"Origin": "http://evil.example"}, {"Origin": "null"}])
async def test_other_pages_are_refused(page, changes):
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        with pytest.raises(ExceptionGroup) as refused:
            async with websocket(server, token, **changes):
                pass
        assert refusal(refused.value) == 403
        code = sessions.invite(Right.ADMIN, None)
        headers = headers_of(server, **changes)
        assert (await server.http("POST", "/session", code.encode(), **headers)).status == 403
        assert sessions.begin(code, None)  # and it was not used up


async def test_a_wrong_token_is_refused(page):
    async with page() as (server, _):
        with pytest.raises(ExceptionGroup) as refused:
            async with websocket(server, "guessed"):
                pass
        assert refusal(refused.value) == 401


async def test_a_foreign_host_name_is_refused(page):
    async with page() as (server, _):
        host = f"evil.example:{server.address[1]}"  # DNS rebinding
        reply = await server.http("GET", "/", Host=host, Origin=f"http://{host}")
        assert reply.status == 403


@pytest.mark.parametrize(
    ("path", "kind"),
    [("/", "text/html"), ("/main.js", "text/javascript"), ("/bokeh.min.js", "text/javascript")],
)
async def test_the_page_may_load_its_own_files_only(page, path, kind):
    async with page() as (server, _):
        reply = await server.http("GET", path, Host=headers_of(server)["Host"])
        assert reply.status == 200
        assert reply.headers["content-type"].startswith(kind)
        assert "default-src 'none'" in reply.headers["content-security-policy"]
        assert b"https://" not in reply.body or "bokeh" in path


@pytest.mark.parametrize("path", ["/../app.py", "/app.py", "/files/main.js", "/%2e%2e/app.py"])
async def test_other_files_are_not_served(page, path):
    async with page() as (server, _):
        reply = await server.http("GET", path, Host=headers_of(server)["Host"])
        assert reply.status == 404


async def test_a_link_works_once(clock):
    sessions = Sessions()
    code = sessions.invite(Right.ADMIN, ALICE)
    assert sessions.begin(code, BOB) is None
    session = sessions.begin(code, ALICE)
    assert (session.right, sessions.caller(session.token).right) == (Right.ADMIN, Right.ADMIN)
    assert sessions.begin(code, ALICE) is None


@pytest.mark.parametrize("user", [ROOT, None])
async def test_root_and_unknown_users_may_open_a_link(clock, user):
    sessions = Sessions()
    assert sessions.begin(sessions.invite(Right.ADMIN, ALICE), user)


async def test_a_link_ends_after_two_minutes(clock):
    sessions = Sessions()
    code = sessions.invite(Right.ADMIN, None)
    await trio.sleep(LINK_S + 1)
    assert sessions.begin(code, None) is None


async def test_the_oldest_token_ends_when_there_are_too_many(clock):
    sessions = Sessions()
    tokens = [
        sessions.begin(sessions.invite(Right.ADMIN, None), None).token
        for _ in range(MAX_TOKENS + 1)
    ]
    assert sessions.caller(tokens[0]) is None
    assert sessions.caller(tokens[1]).right is Right.ADMIN


UPLOAD = "ab" * 16


async def request(server, token, method, path, **changes):
    headers = headers_of(server, Authorization=f"Bearer {token}", **changes)
    return await server.http(method, path, b"a,b" if method == "PUT" else b"", **headers)


def files_in(folder):
    return [path for path in folder.rglob("*") if path.is_file() and path.stem != "audit"]


async def test_an_uploaded_folder_is_kept_under_its_id_and_never_changed(page, tmp_path):
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        names = ["scans/gr%C3%BCn/1.png", "scans/2.png", "scans/2.png", "other.csv"]
        replies = [await request(server, token, "PUT", f"/uploads/{UPLOAD}/{n}") for n in names]
    assert [reply.status for reply in replies] == [204, 204, 422, 422]
    uploads = Uploads(tmp_path)
    assert (uploads.path(UPLOAD) / "grün/1.png").read_bytes() == b"a,b"
    assert is_private(uploads.folder)
    assert len(files_in(tmp_path)) == 2
    uploads.remove(UPLOAD)
    assert not files_in(tmp_path)


@pytest.mark.parametrize(
    "path", ["../a.csv", *(f"{UPLOAD}/{n}" for n in ("..%2Fa", "/a", "a%00", "", "a" * 300))]
)
async def test_an_upload_stays_in_its_folder(page, tmp_path, path):
    async with page() as (server, sessions):
        reply = await request(server, await token_of(server, sessions), "PUT", f"/uploads/{path}")
    assert reply.status == 422
    assert not files_in(tmp_path)


@pytest.mark.parametrize(("code", "in_use"), [(200, ""), (422, ""), (200, UPLOAD)])
async def test_records_for_predictions_are_deleted_unless_the_study_uses_them(
    page, tmp_path, monkeypatch, code, in_use
):
    async def make(self, kind, query, folder):
        if code != 200:
            raise NotAdmitted(code, "They do not fit.")
        (file := folder / "predictions.csv").write_text("yes")
        return file, ""

    monkeypatch.setattr(Downloads, "make", make)
    Steps(tmp_path).change(in_use=in_use)
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        assert (await request(server, token, "PUT", f"/uploads/{UPLOAD}/new.csv")).status == 204
        reply = await request(server, token, "GET", f"/downloads/predictions?upload={UPLOAD}")
    assert reply.status == code
    assert ("new.csv" in [file.name for file in files_in(tmp_path)]) == bool(in_use)


async def test_an_upload_leaves_room_on_the_disk(page, monkeypatch):
    monkeypatch.setattr(transfers, "RESERVE_BYTES", 1 << 62)
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        assert b"no room" in (await request(server, token, "PUT", f"/uploads/{UPLOAD}/a")).body


@pytest.mark.parametrize("asked", [("PUT", f"/uploads/{UPLOAD}/a"), ("GET", "/downloads/model")])
async def test_files_move_only_for_the_owners_own_page(page, tmp_path, asked):
    async with page() as (server, sessions):
        reader, owner = [
            await token_of(server, sessions, r) for r in (Right.READ_ONLY, Right.ADMIN)
        ]
        assert (await request(server, "guessed", *asked)).status == 401
        assert (await request(server, reader, *asked)).status == 403
        assert (await request(server, owner, *asked, Origin="http://other.test")).status == 403
    assert not files_in(tmp_path)


@pytest.mark.parametrize(
    ("on_page", "params", "works"),
    [
        (False, [], False),
        (True, ["a", "b"], True),
        (("name",), ["a"], True),
        (("name",), ["a", "b"], False),
    ],
)
async def test_the_page_calls_only_what_is_declared_for_it(on_page, params, works):
    async def join(name: str = "", script: str = ""):
        return name

    service = PageService(Served({"stop": Method("stop", "", join, False, on_page)}))
    said = await answer(json.dumps(STOP | {"params": params}), await service.methods(""))
    assert ('"result"' if works else "may not") in said


def test_no_method_of_the_page_takes_a_path_or_a_command():
    for one in declared().values():
        offered = one.parameters if one.read_only or one.on_page is True else one.on_page or ()
        assert not {"path", "folder", "file", "data", "source", "script"} & set(offered), one.name


async def test_the_manual_is_served_with_its_anchors_and_nothing_beside_it(page):
    async with page() as (server, _):
        paths = ["studies/studies.md", "", "images/peer.svg", "home"]
        paths += ["conf.py", "../README", "images/../conf.py"]
        replies = [await request(server, "", "GET", f"/manual/{path}") for path in paths]
    assert [reply.status for reply in replies] == [200, 200, 200, 200, 404, 404, 404]
    assert b'<h1 id="studies">' in replies[0].body
    assert b'href="/manual/studies/studies"' in replies[1].body
    assert b"url=/manual/studies/browser-page" in replies[3].body


async def test_without_its_library_the_manual_is_served_as_text(page, monkeypatch):
    monkeypatch.setitem(sys.modules, "markdown_it", None)
    async with page() as (server, _):
        reply = await request(server, "", "GET", "/manual/index")
    assert reply.status == 200
    assert b"<pre># Manual" in reply.body
    assert b'href="/manual/studies/studies"' in reply.body


@pytest.mark.parametrize(
    ("name", "size", "reason"),
    [("a", 1 << 60, b"no room"), ("a" * 256, 9, b"cannot be used")],
    ids=["size", "name"],
)
async def test_an_upload_is_refused_before_its_first_byte(page, name, size, reason):
    path = f"/uploads/{UPLOAD}/{name}"
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        assert reason in (await request(server, token, "OPTIONS", f"{path}?bytes={size}")).body
        headers = headers_of(server, Authorization=f"Bearer {token}") | {"Content-Length": size}
        head = "".join(f"{key}: {value}\r\n" for key, value in headers.items())
        async with await server.connect() as stream:
            await stream.send_all(f"PUT {path} HTTP/1.1\r\n{head}\r\n".encode())
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 422")


@pytest.mark.parametrize(("query", "status"), [("bytes=3", 204), ("bytes=-1", 400), ("", 400)])
async def test_asking_about_an_upload_stores_nothing(page, tmp_path, query, status):
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        reply = await request(server, token, "OPTIONS", f"/uploads/{UPLOAD}/a?{query}")
    assert reply.status == status
    assert not files_in(tmp_path)


async def test_all_refusals_of_a_read_only_page_share_one_entry_of_the_audit_log(page, tmp_path):
    upload = f"/uploads/{UPLOAD}/a"
    requests = [("PUT", upload), ("OPTIONS", upload), ("DELETE", upload), ("PUT", "/model")]
    requests += [("GET", "/downloads/model"), ("GET", "/downloads/report"), ("POST", "/rpc")]
    refusals = Refusals()
    async with page(refusals) as (server, sessions):
        token = await token_of(server, sessions, Right.READ_ONLY)
        for method, path in requests:
            assert (await request(server, token, method, path)).status in (403, 405)
        assert (await request(server, token, "GET", "/main.js")).status == 200
        async with websocket(server, token) as client:
            for method in ("stop", "home", "status"):
                await client.send_message(json.dumps(STOP | {"method": method}))
                assert ("result" in await read(client)) == (method == "status")
    with trio.move_on_after(0):
        await refusals.keep_writing(tmp_path)
    (entry,) = (tmp_path / "audit.jsonl").read_text().splitlines()
    assert "token.refused" in entry
    assert json.loads(entry)["details"]["reasons"] == {ONLY_READS: len(requests) + 2}


@pytest.mark.parametrize(("length", "file"), [(259, "a" * 20), (247 + len("/a"), "a")])
async def test_a_path_that_is_too_long_for_windows_is_refused_first(
    page, tmp_path, monkeypatch, length, file
):
    monkeypatch.setattr(file_names, "limits_paths", lambda: True)
    folder = "b" * (length - len(str(Uploads(tmp_path).folder / UPLOAD / file)) - 1)
    async with page() as (server, sessions):
        token = await token_of(server, sessions)
        for method in ("OPTIONS", "PUT"):
            path = f"/uploads/{UPLOAD}/{folder}b/{file}?bytes=3"
            reply = await request(server, token, method, path)
            assert b"Shorten its names by 1 character," in reply.body
        assert not files_in(tmp_path)
        reply = await request(server, token, "PUT", f"/uploads/{UPLOAD}/{folder}/{file}")
        assert reply.status == 204


def test_predictions_for_the_page_use_the_device_of_the_daemon(tmp_path):
    file = Uploads(tmp_path).place(UPLOAD, "new.csv")
    file.parent.mkdir(parents=True)
    file.touch()
    downloads = Downloads(tmp_path, tmp_path / "control.sock", "cpu")
    assert "--device=cpu" in downloads._records_and_flags({"upload": UPLOAD})


async def test_a_download_is_named_as_the_page_calls_its_run(tmp_path, monkeypatch):
    commands = []

    async def note(self, job, folder, *words):
        commands.append(words)

    monkeypatch.setattr(Downloads, "_run", note)
    downloads = Downloads(tmp_path, tmp_path / "control.sock")
    run = "6-0123456789abcdef"
    query = {"run": run, "label": "3", "last_complete": "true"}
    file, _ = await downloads.make("model", query, tmp_path)
    assert file.name == "model-run-3-last-complete.safetensors"
    assert commands == [("model", "export", "--last-complete", str(file), run)]
    with pytest.raises(NotMade, match="label"):
        await downloads.make("model", query | {"label": "../3"}, tmp_path)


def test_the_page_omits_the_same_metrics_as_the_terminal():
    source = (FILES / "script-record.js").read_text("utf-8")
    listed = source.partition("LESSER_METRICS = [")[2].partition("]")[0]
    assert set(re.findall(r"\w+", listed)) == METRICS.keys() - set(main_metrics(METRICS))
