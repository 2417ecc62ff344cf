"""The hub as the last source: the hub's real client in its process, and a hub on this machine."""

import contextlib
import dataclasses
import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trio

from daemon.job.bases import arrival, from_hub
from gossipd.bases import storage
from gossipd.bases.pin import BaseError

REVISION = "1" * 40


@pytest.fixture
def on_hub(base):
    return dataclasses.replace(base, name="tests/small", revision=REVISION)


@pytest.fixture
def served(tmp_path, monkeypatch, base):
    """The folder whose files a hub on this machine gives."""
    pytest.importorskip("huggingface_hub")
    folder = tmp_path / "tiny"

    class Hub(BaseHTTPRequestHandler):
        def do_HEAD(self):
            is_listing = self.path.startswith("/api/")
            listing = json.dumps({"id": "tests/small", "sha": REVISION}).encode()
            body = listing if is_listing else (folder / self.path.rpartition("/")[2]).read_bytes()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("ETag", hashlib.sha256(body).hexdigest())
            self.send_header("X-Repo-Commit", REVISION)
            self.end_headers()
            return body

        def do_GET(self):
            with contextlib.suppress(ConnectionError):
                self.wfile.write(self.do_HEAD())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("HF_HOME", str(tmp_path / "hf"))
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        monkeypatch.delenv("HF_HUB_OFFLINE", raising=False)
        yield folder
        server.shutdown()


async def test_the_hub_gives_a_base(served, on_hub, tmp_path):
    await from_hub.from_hub(tmp_path / "bases", on_hub, lambda size: None)
    assert not storage.wrong_files(storage.folder_of(tmp_path / "bases", on_hub), on_hub)
    assert not (tmp_path / "hf" / "hub").exists()


async def test_timeouts_of_years_do_not_fail_the_download(served, on_hub, tmp_path, monkeypatch):
    monkeypatch.setenv("HF_HUB_ETAG_TIMEOUT", "1500000000")
    monkeypatch.setenv("HF_HUB_DOWNLOAD_TIMEOUT", "1500000000")
    await from_hub.from_hub(tmp_path / "bases", on_hub, lambda size: None)
    assert not storage.wrong_files(storage.folder_of(tmp_path / "bases", on_hub), on_hub)


async def test_a_model_that_is_larger_than_its_pin_is_not_kept(served, on_hub, tmp_path):
    (served / "model.safetensors").write_bytes(bytes(5 * on_hub.size))
    with pytest.raises(BaseError, match=r"larger than the job says|not the pinned file"):
        await from_hub.from_hub(tmp_path / "bases", on_hub, lambda size: None)
    assert list((tmp_path / "bases").iterdir()) == []


@pytest.mark.parametrize("may_ask", [True, False])
async def test_the_hub_is_asked_last_and_only_if_the_owner_allows_it(
    peers, owner, on_hub, job_on, monkeypatch, may_ask
):
    asked = []

    async def unreachable(folder, base, on_progress):
        asked.append((folder.parent.name, trio.current_time()))
        raise BaseError("the hub does not answer")

    monkeypatch.setattr(arrival, "from_hub", unreachable)
    async with peers() as start:
        a = await owner(start, "a", job=job_on(on_hub), bases={"hub": may_ask})
        b = await owner(start, "b", bases={"hub": may_ask})
        await b.until(lambda: "no neighbour gives" in str(b.progress.reason))
        said = "failed (the hub does not answer)" if may_ask else "bases.hub forbids a download"
        assert said in str(b.progress.reason)
        assert [name for name, _ in asked] == ["a", "b"] * may_ask
        assert all(at >= arrival.NEIGHBOURS_S for name, at in asked if name == "b")
        await a.until(lambda: "cannot get" in a.job.left_out.members().get(b.id, ""))
