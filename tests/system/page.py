"""The requests of a daemon's page, without a browser."""

import http.client
import json
import secrets
from contextlib import closing
from urllib.parse import quote, urlsplit

LIMIT_S = 300


class Page:
    def __init__(self, daemon):
        link = urlsplit(daemon.call("dashboard.open")["url"])
        self._host = link.netloc
        self._headers = {"Origin": f"http://{link.netloc}"}
        session = json.loads(self._request("POST", "/session", link.fragment.rpartition("=")[2]))
        self._headers["Authorization"] = f"Bearer {session['token']}"

    def upload(self, file):
        """Send a file. Returns the id of the upload."""
        upload = secrets.token_hex(16)
        self._request("PUT", f"/uploads/{upload}/{quote(file.name)}", file.read_bytes())
        return upload

    def download(self, kind):
        return self._request("GET", f"/downloads/{kind}")

    def _request(self, method, path, body=None):
        with closing(http.client.HTTPConnection(self._host, timeout=LIMIT_S)) as connection:
            connection.request(method, path, body, self._headers)
            response = connection.getresponse()
            content = response.read()
        assert response.status in (200, 204), content
        return content
