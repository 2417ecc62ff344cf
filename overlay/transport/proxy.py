"""Connections through an HTTP proxy (CONNECT: RFC 9110, section 9.3.6), where a firewall lets
nothing else out.

The usual variables name the proxy: HTTPS_PROXY or ALL_PROXY, with exceptions in NO_PROXY. The proxy
only passes on bytes: TLS runs between the two peers.

Rules kept here:
- an error has the proxy's answer and a remedy, but never the password;
- a password that was refused is not sent again for REFUSED_S, because a few wrong ones lock an
  account. Until the proxy has answered once, further connections wait for that answer.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import logging
import math
import os
import re
import ssl
from dataclasses import dataclass, field
from urllib.parse import SplitResult, unquote, urlsplit

import trio

from overlay.addresses import is_loopback, joined_address
from overlay.transport.internals import attempts
from overlay.transport.tls_stream import TlsStream

log = logging.getLogger("gossipd.overlay")

MAX_ANSWER_BYTES = 16 * 1024
# How long to wait for a direct connection before the proxy is asked.
DIRECT_S = 1.0
REFUSED_S = 3600.0  # directories usually count wrong passwords for half an hour
FIRST_ANSWER_S = 5.0  # a proxy that takes longer has accepted the password, and is connecting
PORTS = {"http": 80, "https": 443}
FORM = "set HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT, with special characters as in URLs"
UNUSABLE = f"the proxy is not used, because its address is no valid http:// or https:// URL; {FORM}"
NO_TLS = "write http:// if it has no TLS, or name its certificate authority in SSL_CERT_FILE"
REMEDIES = {
    "407": f"it wants another user or password (Basic authentication): {FORM}, and start again",
    "403": "ask its administrator to allow CONNECT to this host and port",
}


class ProxyFailed(OSError):
    """No connection through the proxy. `direct`: the error without it, unless that took long."""

    direct: OSError | None = None


@dataclass(slots=True)
class _Experience:
    """With the proxy. `failure`: the last one since a success. `reaches`: hosts and ports."""

    failure: str = ""
    refusal: str = ""
    refused_at: float = -math.inf
    accepts_password: bool = False
    turn: trio.Lock = field(default_factory=trio.Lock)
    reaches: set[tuple[str, int]] = field(default_factory=set)


_experience = trio.lowlevel.RunVar[_Experience]("proxy")


def _known() -> _Experience:
    _experience.set(found := _experience.get(_Experience()))
    return found


def last_failure() -> str:
    """Why the last connection through the proxy has failed, '' if it has not."""
    return _known().failure


async def open_stream(host: str, port: int) -> trio.abc.Stream:
    """A connection to host:port: directly, or through the proxy if that fails, takes long or did so
    the last time. Raises ProxyFailed, or OSError like trio.open_tcp_stream."""
    if not (proxy := proxy_for(host)):
        return await trio.open_tcp_stream(host, port)
    known, direct = _known(), None
    if (host, port) not in known.reaches:
        with trio.move_on_after(DIRECT_S if _parts(proxy) else math.inf):
            try:
                return await trio.open_tcp_stream(host, port)
            except OSError as error:
                direct = error
    known.reaches.discard((host, port))
    try:
        stream = await connect_through(proxy, host, port)
    except ProxyFailed as error:
        known.failure, error.direct = str(error), direct
        raise
    known.failure = ""
    known.reaches.add((host, port))
    return stream


def proxy_for(host: str) -> str:
    """The URL of the proxy for connections to `host`, '' for none."""
    if is_loopback(host) or not any(name.lower().endswith("_proxy") for name in os.environ):
        return ""
    # Several MB, which few daemons need.
    from urllib.request import getproxies, proxy_bypass_environment  # type: ignore[attr-defined]

    proxies = getproxies()
    url = proxies.get("https") or proxies.get("all") or ""
    exceptions = {"no": ",".join(re.split(r"[\s,]+", proxies.get("no", "").strip()))}
    if not url or proxy_bypass_environment(host, exceptions):
        return ""
    return url if "://" in url else f"http://{url}"  # curl takes HTTPS_PROXY=proxy:3128 as well


def _parts(proxy: str) -> SplitResult | None:
    """None, with a warning, for a URL that cannot be used."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(proxy)
        if parts.scheme in PORTS and parts.hostname and parts.port != 0:
            return parts
    if _known().failure != UNUSABLE:
        _known().failure = UNUSABLE
        log.warning(UNUSABLE)
    return None


async def connect_through(proxy: str, host: str, port: int) -> trio.abc.Stream:
    """A stream to host:port. Raises ProxyFailed."""
    if (parts := _parts(proxy)) is None:
        raise ProxyFailed(UNUSABLE)
    known = _known()
    async with known.turn:
        if trio.current_time() < known.refused_at + REFUSED_S:
            raise ProxyFailed(known.refusal)
        if parts.username and not known.accepts_password:
            # A dial that gave up earlier would miss the refusal.
            with trio.CancelScope(relative_deadline=FIRST_ANSWER_S, shield=True):
                return await _tunnel(parts, host, port)
            known.accepts_password = True
    return await _tunnel(parts, host, port)


async def _tunnel(parts: SplitResult, host: str, port: int) -> trio.abc.Stream:
    known, name = _known(), parts.hostname or ""
    async with contextlib.AsyncExitStack() as unless_open:
        try:
            stream: trio.abc.Stream = await trio.open_tcp_stream(
                name, parts.port or PORTS[parts.scheme]
            )
            unless_open.push_async_callback(trio.aclose_forcefully, stream)
            if parts.scheme == "https":
                context = await trio.to_thread.run_sync(_system_authorities)
                stream = secure = TlsStream(stream, context, server_side=False, host=name)
                await secure.do_handshake()
            status = await _ask(stream, joined_address(host, port), parts)
        except OSError as error:
            raise ProxyFailed(f"the proxy {name} is not reached: {attempts(error)[0]}") from None
        except trio.BrokenResourceError as error:
            why = (
                f"{error.__cause__}; {NO_TLS}"
                if isinstance(error.__cause__, ssl.SSLError)
                else "it has closed"
            )
            raise ProxyFailed(f"the connection to the proxy {name} has failed: {why}") from None
        known.accepts_password = not status.startswith("407")
        if status.startswith("2"):
            unless_open.pop_all()
            return stream
        said = f"the proxy {name} refused the connection: {status}"
        said += f"; {REMEDIES[status[:3]]}" if status[:3] in REMEDIES else ""
        if status.startswith("407") and parts.username:
            known.refusal, known.refused_at = said, trio.current_time()
            log.warning("%s. This password is not sent again for an hour", said)
        raise ProxyFailed(said)


_system_authorities = functools.cache(ssl.create_default_context)


async def _ask(stream: trio.abc.Stream, target: str, proxy: SplitResult) -> str:
    """The status of the answer, such as `403 Forbidden`. Raises trio.BrokenResourceError."""
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if proxy.username:
        secret = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(secret.encode()).decode()}")
    await stream.send_all("\r\n".join([*lines, "", ""]).encode())
    answer = b""
    while not answer.endswith(b"\r\n\r\n"):
        # One byte at a time: what follows the answer is for TLS.
        if not (byte := await stream.receive_some(1)) or len(answer) > MAX_ANSWER_BYTES:
            raise trio.BrokenResourceError
        answer += byte
    return answer.split(b"\r\n")[0].partition(b" ")[2][:80].decode("ascii", "replace")
