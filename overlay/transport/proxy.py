"""Opens connections through an HTTP proxy, for peers whose firewall allows no direct connections.

The usual variables name the proxy: HTTPS_PROXY or ALL_PROXY, with exceptions in NO_PROXY: domains,
addresses, and ranges such as 10.0.0.0/8. The proxy only passes on bytes (CONNECT: RFC 9110, section
9.3.6), so TLS runs between the two peers. Start reading at `open_stream`.

Rules kept here:
- an error has the proxy's answer and a remedy, but never the password;
- a few wrong passwords lock the user's account. So only one connection at a time sends the password
  until the proxy accepts it, and a refused password is not sent again for REFUSED_S.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import ipaddress
import logging
import math
import os
import re
import ssl
from dataclasses import dataclass, field
from urllib.parse import SplitResult, unquote, urlsplit

import trio

from overlay.addresses import is_loopback, joined_address
from overlay.transport.host_names import ascii_host
from overlay.transport.internals import attempts
from overlay.transport.tls_stream import TlsStream

log = logging.getLogger("gossipd.overlay")

MAX_ANSWER_BYTES = 16 * 1024
# How long to wait for a direct connection before the proxy is asked.
DIRECT_S = 1.0
# Longer than the half hour for which login systems usually count wrong passwords.
REFUSED_S = 3600.0
# A proxy refuses a password within this time. If it takes longer, it is connecting to the target.
FIRST_ANSWER_S = 5.0
PORTS = {"http": 80, "https": 443}  # the default port for each scheme of a proxy's URL
# The remedies for a malformed URL, a TLS error, an HTTP status, and a lack of Basic authentication.
FORM = "set HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT, with special characters as in URLs"
NO_TLS = "write http:// if it has no TLS, or name its certificate authority in SSL_CERT_FILE"
REMEDIES = {
    "407": f"it wants another user or password (Basic authentication): {FORM}, and start again",
    "403": "ask its administrator to allow CONNECT to this host and port",
}
NO_BASIC = (
    "run a local proxy that signs in for you, such as Px, and name that one in HTTPS_PROXY, or ask"
    " the proxy's administrator to allow this host and port without authentication"
)


@dataclass(frozen=True, slots=True)
class Failure:
    """Why there is no connection through the proxy, and what to do, if that is known."""

    cause: str
    remedy: str = ""

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}" if self.remedy else self.cause


UNUSABLE = Failure(
    "the proxy is not used, because its address is no valid http:// or https:// URL", FORM
)


class ProxyFailed(OSError):
    """There is no connection through the proxy.

    `direct` is the error of the direct attempt before it; None if that attempt timed out or was not
    made.
    """

    def __init__(self, failure: Failure) -> None:
        super().__init__(str(failure))
        self.failure = failure
        self.direct: OSError | None = None


@dataclass(frozen=True, slots=True)
class _Answer:
    """The proxy's answer to CONNECT."""

    status: str  # such as `403 Forbidden`
    schemes: tuple[str, ...]  # the kinds of authentication that it offers, such as `NTLM`

    @property
    def wants_authentication(self) -> bool:
        return self.status.startswith("407")


@dataclass(slots=True)
class _ProxyState:
    """What this process has learnt about the proxy."""

    # The last failure; None after a success.
    failure: Failure | None = None
    refusal: Failure | None = None  # the failure with which the proxy last refused the password
    # When that was, on Trio's clock.
    refused_at: float = -math.inf
    # True once the proxy has answered without asking for authentication, or has taken longer than
    # FIRST_ANSWER_S.
    accepts_password: bool = False
    # Held during a request while `accepts_password` is false, so that others wait for its answer.
    password_lock: trio.Lock = field(default_factory=trio.Lock)
    # Each (host, port) whose last connection went through the proxy.
    proxied_targets: set[tuple[str, int]] = field(default_factory=set)


_proxy_state = trio.lowlevel.RunVar[_ProxyState]("proxy")


def _state() -> _ProxyState:
    """Return the state of this `trio.run`."""
    state = _proxy_state.get(_ProxyState())
    _proxy_state.set(state)
    return state


def last_failure() -> Failure | None:
    """Return why the last connection through the proxy has failed, None if it has not."""
    return _state().failure


async def open_stream(host: str, port: int) -> trio.abc.Stream:
    """Connect to host:port, directly or through the proxy.

    The proxy is used if the direct attempt fails or takes longer than DIRECT_S. A host that was
    last reached through the proxy gets no direct attempt. Raises ProxyFailed, or OSError like
    `trio.open_tcp_stream`.
    """
    if not (proxy := proxy_for(host)):
        return await trio.open_tcp_stream(host, port)
    state = _state()
    direct_error = None
    if (host, port) not in state.proxied_targets:
        # If the proxy's URL is unusable, the direct attempt is the only chance, and has no limit.
        with trio.move_on_after(DIRECT_S if _parse_url(proxy) else math.inf):
            try:
                return await trio.open_tcp_stream(host, port)
            except OSError as error:
                direct_error = error
    # If the proxy fails too, the next call begins with a direct attempt again.
    state.proxied_targets.discard((host, port))
    try:
        stream = await connect_through(proxy, host, port)
    except ProxyFailed as error:
        state.failure = error.failure
        error.direct = direct_error
        raise
    state.failure = None
    state.proxied_targets.add((host, port))
    return stream


def proxy_for(host: str) -> str:
    """The URL of the proxy for connections to `host`, '' for none."""
    if is_loopback(host) or not any(name.lower().endswith("_proxy") for name in os.environ):
        return ""
    # Imported here, because it needs several MB of memory and few daemons use a proxy.
    from urllib.request import getproxies, proxy_bypass_environment  # type: ignore[attr-defined]

    proxies = getproxies()
    url = proxies.get("https") or proxies.get("all") or ""
    exceptions = re.split(r"[\s,]+", proxies.get("no", "").strip())
    # urllib matches the names in NO_PROXY, but not its address ranges, which are checked next.
    if not url or proxy_bypass_environment(host, {"no": ",".join(exceptions)}):
        return ""
    if any(_is_in_range(host, exception) for exception in exceptions):
        return ""
    return url if "://" in url else f"http://{url}"  # curl takes HTTPS_PROXY=proxy:3128 as well


def _is_in_range(host: str, exception: str) -> bool:
    """Check whether `host` is an IP address in a range such as 10.0.0.0/8 or fd00::/8.

    As in curl, a name is not resolved for this, and the bits after the prefix do not count."""
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(exception, strict=False)
    except ValueError:
        return False


def _parse_url(proxy: str) -> SplitResult | None:
    """Parse the proxy's URL. Warn and return None if it cannot be used."""
    with contextlib.suppress(ValueError):
        url = urlsplit(proxy)
        if url.scheme in PORTS and url.hostname and url.port != 0:
            return url
    # Do not repeat the warning for every connection.
    if _state().failure != UNUSABLE:
        _state().failure = UNUSABLE
        log.warning("%s", UNUSABLE)
    return None


async def connect_through(proxy: str, host: str, port: int) -> trio.abc.Stream:
    """Connect to host:port through the proxy with this URL. Raises ProxyFailed."""
    if (url := _parse_url(proxy)) is None:
        raise ProxyFailed(UNUSABLE)
    state = _state()
    async with state.password_lock:
        if state.refusal and trio.current_time() < state.refused_at + REFUSED_S:
            raise ProxyFailed(state.refusal)
        if url.username and not state.accepts_password:
            # Shielded from cancellation: a caller that gave up earlier would miss a refusal of the
            # password.
            with trio.CancelScope(relative_deadline=FIRST_ANSWER_S, shield=True):
                return await _tunnel(url, host, port)
            # FIRST_ANSWER_S has passed without a refusal. Ask again, without the lock or a limit.
            state.accepts_password = True
    return await _tunnel(url, host, port)


async def _tunnel(url: SplitResult, host: str, port: int) -> trio.abc.Stream:
    """Connect to the proxy and ask it for a tunnel to host:port. Raises ProxyFailed."""
    state = _state()
    name = url.hostname or ""
    # The stack closes the connection on every way out, except when the tunnel is open.
    async with contextlib.AsyncExitStack() as unless_open:
        try:
            stream: trio.abc.Stream = await trio.open_tcp_stream(
                name, url.port or PORTS[url.scheme]
            )
            unless_open.push_async_callback(trio.aclose_forcefully, stream)
            # This TLS is between this peer and the proxy. The peers' own TLS runs inside it.
            if url.scheme == "https":
                context = await trio.to_thread.run_sync(_system_authorities)
                stream = secure = TlsStream(stream, context, server_side=False, host=name)
                await secure.do_handshake()
            answer = await _ask(stream, joined_address(ascii_host(host), port), url)
        except OSError as error:
            cause = f"the proxy {name} is not reached: {attempts(error)[0]}"
            raise ProxyFailed(Failure(cause)) from None
        except trio.BrokenResourceError as error:
            broken = f"the connection to the proxy {name} has failed"
            if isinstance(error.__cause__, ssl.SSLError):
                raise ProxyFailed(Failure(f"{broken}: {error.__cause__}", NO_TLS)) from None
            raise ProxyFailed(Failure(f"{broken}: it has closed")) from None
        state.accepts_password = not answer.wants_authentication
        if answer.status.startswith("2"):
            unless_open.pop_all()
            return stream
        refusal = _explain_refusal(name, answer)
        if answer.wants_authentication and url.username:
            state.refusal = refusal
            state.refused_at = trio.current_time()
            log.warning("%s. The proxy is not asked again for an hour", refusal)
        raise ProxyFailed(refusal)


def _explain_refusal(proxy_name: str, answer: _Answer) -> Failure:
    offers_basic = any(scheme.lower() == "basic" for scheme in answer.schemes)
    if answer.wants_authentication and answer.schemes and not offers_basic:
        offered = " or ".join(answer.schemes)[:80]
        return Failure(
            f"the proxy {proxy_name} offers only {offered} authentication, and gossipd has only"
            " Basic",
            NO_BASIC,
        )
    return Failure(
        f"the proxy {proxy_name} refused the connection: {answer.status}",
        REMEDIES.get(answer.status[:3], ""),
    )


# Returns a TLS context that trusts the system's certificate authorities. It is made only once.
_system_authorities = functools.cache(ssl.create_default_context)


async def _ask(stream: trio.abc.Stream, target: str, url: SplitResult) -> _Answer:
    """Send the CONNECT request, and read the answer. Raises trio.BrokenResourceError."""
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if url.username:
        secret = f"{unquote(url.username)}:{unquote(url.password or '')}"
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(secret.encode()).decode()}")
    await stream.send_all("\r\n".join([*lines, "", ""]).encode())
    received = b""
    while not received.endswith(b"\r\n\r\n"):
        # One byte at a time: what follows the answer is for TLS.
        if not (byte := await stream.receive_some(1)) or len(received) > MAX_ANSWER_BYTES:
            raise trio.BrokenResourceError
        received += byte
    status_line, *headers = received.decode("ascii", "replace").split("\r\n")
    # "HTTP/1.1 403 Forbidden" gives the status "403 Forbidden".
    return _Answer(status_line.partition(" ")[2][:80], _offered_schemes(headers))


def _offered_schemes(headers: list[str]) -> tuple[str, ...]:
    """List the schemes of all Proxy-Authenticate headers (RFC 9110, section 11.7.1).

    Commas separate both schemes and their parameters: `Digest realm="a, b", qop=auth, NTLM`."""
    schemes = []
    for header in headers:
        name, _, value = header.partition(":")
        if name.lower() != "proxy-authenticate":
            continue
        # Remove the quoted strings first, because a comma inside them separates nothing.
        without_quoted = re.sub(r'"(?:\\.|[^"\\])*"?', "", value)
        for item in without_quoted.split(","):
            # An item names a scheme if its first word is not followed by `=`, as a parameter's is.
            if scheme := re.match(r"([\w-]+)(?:$|\s+[^=\s])", item.strip()):
                schemes.append(scheme[1])
    return tuple(dict.fromkeys(schemes))
