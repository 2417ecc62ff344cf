"""A real daemon closes a prepared directory, and records the tokens that it refuses."""

import http.client
import json
from collections import Counter
from contextlib import closing
from urllib.parse import urlsplit

from cli.local.daemons import local_peer
from daemon.control.access import NO_TOKEN, ONLY_READS, WRONG_LINK, WRONG_TOKEN
from daemon.storage import audit


def post(url, path, **headers):
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "train.pause"})
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=30)) as connection:
        connection.request("POST", path, body, {"Content-Type": "application/json", **headers})
        connection.getresponse().read()


def test_refused_tokens_are_counted_without_their_secrets(tmp_path_factory):
    folder = tmp_path_factory.mktemp("d")
    folder.chmod(0o755)
    with local_peer("a", folder, ["--control-tcp", "127.0.0.1:0"]) as peer:
        assert folder.stat().st_mode & 0o777 == 0o700
        url = peer.call("node.info")["control"][-1]
        token = peer.call("token.issue", name="ann", read_only=True)["token"]
        post(url, "/rpc")
        post(url, "/rpc", Authorization=f"Bearer {token}")
        for _ in range(3):
            post(url, "/rpc", Authorization="Bearer mistyped")
        page = peer.call("dashboard.open")["url"].partition("/#")[0]
        post(page, "/session", Origin=page)
    reasons = Counter()
    for entry in audit.read(folder)[0]:
        reasons.update(entry["details"].get("reasons", {}))
    assert reasons == {NO_TOKEN: 1, ONLY_READS: 1, WRONG_TOKEN: 3, WRONG_LINK: 1}
    text = (folder / audit.FILE).read_text()
    assert "mistyped" not in text
    assert token not in text
