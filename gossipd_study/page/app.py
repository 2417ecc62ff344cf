"""The page's web server, as an ASGI application: its files, and the control API's websocket.

The page needs no framework and no build step. bokeh draws its charts, because it is the lightest
library that a Python package carries whole.

Rules kept here:
- a websocket is admitted for exactly this page's origin, with a token as a subprotocol: browsers
  cannot set other headers;
- uploads and downloads need that token as a header, which other pages cannot send;
- whatever is refused to a read-only token is counted for the audit log, on every path;
- the page may load nothing from elsewhere (its Content-Security-Policy), and no page may frame it;
- the files hold no data, so anybody on this machine may read them.
"""

from __future__ import annotations

import importlib.util
import json
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from daemon.control.access import (
    HAS_HOME,
    ONLY_READS,
    WRONG_LINK,
    Caller,
    NotAdmitted,
    Right,
    TokenRefused,
    host_name,
)
from daemon.control.app import ControlApp
from daemon.control.listener import Clock
from daemon.control.responses import Header, Receive, Send, read_body, refuse, reply
from gossipd.system.users import user_of
from gossipd_study.page import manual
from gossipd_study.page.sessions import Sessions
from gossipd_study.page.transfers import PATHS, PageTransfers
from overlay.addresses import is_loopback

FILES = Path(__file__).parent / "files"
TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
# The charts' library, out of its Python package.
BOKEH = ("bokeh.min.js", "bokeh-api.min.js")
TOKEN = "token."  # begins the subprotocol that carries one
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; connect-src 'self';"
    " img-src 'self' data: blob:; font-src data:; base-uri 'none'; form-action 'none';"
    " frame-ancestors 'none'"
)
SAFE: tuple[Header, ...] = (
    (b"content-security-policy", POLICY.encode()),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"cache-control", b"no-cache"),
)
USED = "this link was used already or is too old; for a new one: gossipd open\n"


@dataclass(frozen=True, slots=True)
class PageGate:
    """Admits the websocket of this page."""

    sessions: Sessions

    def admit(self, scope: dict[str, Any]) -> Caller:
        """Raises NotAdmitted."""
        check_origin(scope)
        tokens = [
            name[len(TOKEN) :] for name in scope.get("subprotocols", ()) if name.startswith(TOKEN)
        ]
        caller = self.sessions.caller(tokens[0]) if tokens else None
        if caller is None:
            raise TokenRefused(401, USED, WRONG_LINK)
        return caller


def check_origin(scope: dict[str, Any]) -> None:
    """Raises NotAdmitted for a request that does not come from this server's own page."""
    headers = _headers(scope)
    if headers.get("origin") != f"http://{_own_host(headers)}":
        raise NotAdmitted(403, "requests from other web pages are refused\n")


def _headers(scope: dict[str, Any]) -> dict[str, str]:
    return {name.decode().lower(): value.decode("latin-1") for name, value in scope["headers"]}


def _own_host(headers: dict[str, str]) -> str:
    """The Host header. Raises NotAdmitted for a name that is not this machine's (DNS rebinding)."""
    host = headers.get("host", "")
    if not is_loopback(host_name(host)):
        raise NotAdmitted(403, "requests for a foreign host name are refused\n")
    return host


class DashboardApp:
    """The ASGI application; `control` serves the websocket."""

    def __init__(self, control: ControlApp, sessions: Sessions, transfers: PageTransfers) -> None:
        self._control = control
        self._sessions = sessions
        self._transfers = transfers

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not scope["http_version"].startswith("1."):
            await self._control(scope, receive, send)
            return
        clock: Clock = scope["state"]["clock"]
        clock.stop()
        try:
            await self._http(scope, receive, send)
        except NotAdmitted as refusal:
            self._count(scope, refusal)
            clock.start()  # Hypercorn waits for ever if a large body is left unread
            await refuse(scope, receive, send, refusal)
        finally:
            clock.start()

    def _count(self, scope: dict[str, Any], refusal: NotAdmitted) -> None:
        caller = self._holder(scope)
        if caller is not None and caller.right is Right.READ_ONLY:
            refusal = TokenRefused(refusal.status, str(refusal), ONLY_READS)
        self._control.count(scope, refusal)

    async def _http(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        _own_host(_headers(scope))
        path = scope["path"].strip("/") or "index.html"
        first, _, rest = path.partition("/")
        if (scope["method"], path) == ("POST", "session"):
            await self._begin(scope, receive, send)
        elif first in PATHS:
            caller = self._bearer(scope)
            HAS_HOME.set(caller.has_home)
            await self._transfers.serve(scope, receive, send, caller)
        elif scope["method"] != "GET":
            raise NotAdmitted(405, "the dashboard's page calls the websocket /rpc\n")
        elif first == "manual" and (
            document := await trio.to_thread.run_sync(manual.content, rest)
        ):
            await reply(send, 200, *document, SAFE)
        elif (file := _file(path)) is None:
            await reply(send, 404, "the dashboard is at /\n")
        else:
            content = await trio.Path(file).read_bytes()
            await reply(send, 200, content, TYPES[file.suffix], SAFE)

    def _holder(self, scope: dict[str, Any]) -> Caller | None:
        """Return who holds the token in a request's header, if it is valid."""
        token = _headers(scope).get("authorization", "").removeprefix("Bearer ")
        return self._sessions.caller(token)

    def _bearer(self, scope: dict[str, Any]) -> Caller:
        """Admit the holder of a token, from this server's own page. Raises NotAdmitted."""
        if "origin" in _headers(scope):  # a browser leaves it out of a GET for its own server
            check_origin(scope)
        caller = self._holder(scope)
        if caller is None:
            raise TokenRefused(401, USED, WRONG_LINK)
        return caller

    async def _begin(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        """Exchange the code of a link for a token."""
        check_origin(scope)
        if (body := await read_body(receive)) is None:
            return
        user = await trio.to_thread.run_sync(
            user_of, tuple(scope["client"]), tuple(scope["server"])
        )
        session = self._sessions.begin(body.decode(errors="replace"), user)
        if session is None:
            raise TokenRefused(401, USED, WRONG_LINK)
        answer = {
            "token": session.token,
            "read_only": session.right is Right.READ_ONLY,
            "home_token": session.home_token,
            "command": session.opening.command,
            "is_remote": session.opening.is_remote,
            "host": socket.gethostname(),
            "port": scope["server"][1],  # a tunnel may have another one at the browser
        }
        await reply(send, 200, json.dumps(answer), "application/json", SAFE)


def _file(path: str) -> Path | None:
    """The file that a path names; None for any other."""
    if path in BOKEH:
        package = importlib.util.find_spec("bokeh")  # imports nothing
        if package is None or package.origin is None:
            return None
        return Path(package.origin).parent / "server" / "static" / "js" / path
    return next((file for file in FILES.iterdir() if file.name == path), None)
