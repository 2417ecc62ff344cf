"""The hub's own client, against a server of the test."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from gossipd.bases import hub
from gossipd.bases.pin import BaseError
from gossipd.bases.pinning import pin


@pytest.fixture
def server(monkeypatch):
    """Answers with its `answer`, a status and a code of the hub; with None, never."""
    constants = pytest.importorskip("huggingface_hub.constants")
    over = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if serving.answer is None:
                over.wait(30)
                return
            self.send_response(serving.answer[0])
            self.send_header("X-Error-Code", serving.answer[1])
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as serving:
        threading.Thread(target=serving.serve_forever, args=(0.01,)).start()
        monkeypatch.setattr(constants, "ENDPOINT", f"http://127.0.0.1:{serving.server_port}")
        monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield serving
        over.set()
        serving.shutdown()


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ((403, "GatedRepo"), "accept its terms at huggingface.co/some/model, then .*hf auth login"),
        ((401, "RepoNotFound"), "has no model some/model.*check the spelling"),
        ((404, "RevisionNotFound"), "no longer has the pinned revision"),
    ],
)
def test_a_refusal_of_the_hub_has_the_next_step(server, answer, reason):
    server.answer = answer
    with pytest.raises(BaseError, match=reason):
        pin("some/model")


def test_a_hub_that_does_not_answer_is_not_waited_for(server, monkeypatch):
    server.answer = None
    monkeypatch.setattr(hub, "ANSWER_S", 0.2)
    with pytest.raises(hub.Unreachable, match="hf download some/model --local-dir FOLDER"):
        pin("some/model")
