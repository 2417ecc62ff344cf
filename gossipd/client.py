"""A client of the daemon's JSON-RPC API, using the standard library only.

`gossipctl`, training scripts and `gossipd.connect` all use it. It connects to the daemon's local
control socket, or to a TCP port with a bearer token. Every failure raises a ControlError, which has
the exit code for `gossipctl`.

A token is sent to another machine only over TLS and after the server's certificate was verified.
This cannot be turned off.
"""

from __future__ import annotations

import ipaddress
import json
import os
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import SplitResult, quote, urlsplit

from gossipd.broker import call_through, is_confined
from gossipd.system.folders import FIRST_FOLDER, data_folder
from gossipd.system.names import fits_socket

# `http.client` and `ssl` are imported only inside the functions that use them, and this module uses
# no dataclasses. These imports would take half of the time of `gossipctl --help`.
if TYPE_CHECKING:
    import ssl
    from http.client import HTTPResponse

    from gossipd.api.calls import CallFunction, Params
    from gossipd.messages import Message

# The exit codes of `gossipctl`:
REFUSED = 1
USAGE = 2
UNREACHABLE = 3
NOT_ALLOWED = 4
TIMED_OUT = 5

LABORATORY = "GOSSIPD_LABORATORY"  # an environment variable; see `laboratory_folder`
MAX_TIMEOUT_S = 1e6  # close to the largest timeout that a socket accepts
# A large request is sent in pieces of this size, with a check for a refusal after each. A daemon
# that has refused reads four more pieces before it resets the connection, so the check is in time.
PIECE_BYTES = 1 << 20
WHY_CLOSED = (
    "it may be ending, or have too many connections: end other clients of its control API, and try"
    " again"
)


class ControlError(Exception):
    """A call failed. `exit_code` is for gossipctl; `data` comes from the daemon, if it answered.

    `gossipd.api.errors` has the types of `data`."""

    def __init__(self, exit_code: int, message: Message | str, data: Any = None) -> None:
        super().__init__(message)
        self.exit_code = exit_code
        self.data = data


class NotFound(ControlError):
    """The daemon does not know the request's path, or the job that the path names."""


class Target(NamedTuple):
    """The address of a daemon's API."""

    socket_path: Path  # the local control socket, which is used if `url` is ''
    url: str = ""  # http(s)://host:port
    token_file: Path | None = None  # has the bearer token for `url`
    # A PEM file with the certificates to trust for https. None trusts the operating system's.
    ca_file: Path | None = None
    timeout_s: float = 30.0  # for each socket operation
    job: str = ""  # the name or id of the job that calls refer to; '' for the job in training

    @property
    def path(self) -> str:
        """The HTTP path of the JSON-RPC API for `job`."""
        return f"/rpc/{quote(self.job, safe='')}" if self.job else "/rpc"

    def connect(self) -> socket.socket:
        """A connected stream socket. Raises ControlError."""
        from gossipd.system import local_connections

        try:
            if self.url:
                return self._connect_tcp()
            return local_connections.connect(self.socket_path, self.timeout_s)
        except TimeoutError:
            raise self.too_slow() from None
        except PermissionError:
            message = f"no permission to use {self.socket_path}; it belongs to another user"
            raise ControlError(NOT_ALLOWED, message) from None
        except BlockingIOError:  # the queue of a Unix socket is full
            message = f"the daemon at {self.socket_path} accepts no connection; {WHY_CLOSED}"
            raise ControlError(UNREACHABLE, message) from None
        except OSError as error:
            where = self.url or self.socket_path
            hint = (
                "start one with 'gossipd start', or give its --data-dir. One that still waits to"
                " join with a ticket says so only in its log"
            )
            raise ControlError(UNREACHABLE, f"no daemon at {where} ({error}); {hint}") from None

    def _connect_tcp(self) -> socket.socket:
        """Connect to `url`, with TLS if it is an https address."""
        parts = self._parts()
        host = parts.hostname or ""
        if parts.scheme == "http":
            return socket.create_connection((host, parts.port or 80), timeout=self.timeout_s)
        import ssl

        context = self._tls_context()
        sock = socket.create_connection((host, parts.port or 443), timeout=self.timeout_s)
        try:
            return context.wrap_socket(sock, server_hostname=host)
        except ssl.SSLCertVerificationError as error:
            sock.close()
            hint = "give the certificate of its authority, or its own, with --ca-file"
            message = f"{self.url} is not trusted ({error.verify_message}); {hint}"
            raise ControlError(NOT_ALLOWED, message) from None
        except (ssl.SSLEOFError, ConnectionError) as error:
            sock.close()
            raise closed(error) from None
        except BaseException:
            sock.close()
            raise

    def _parts(self) -> SplitResult:
        """Split and check `url`. Plain http is only for this machine. Raises ControlError."""
        try:
            parts = urlsplit(self.url)
            usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        except ValueError:
            usable = False
        if not usable:
            message = (
                f"{self.url!r} is not a valid address; write http://127.0.0.1:PORT or"
                " https://HOST:PORT"
            )
            raise ControlError(USAGE, message)
        if parts.scheme == "http" and not _is_loopback(parts.hostname or ""):
            message = f"{self.url} would send the token unencrypted; write https://HOST:PORT"
            raise ControlError(USAGE, message)
        return parts

    def _tls_context(self) -> ssl.SSLContext:
        import ssl

        try:
            context = ssl.create_default_context(cafile=self.ca_file)
        except (OSError, ssl.SSLError) as error:
            message = f"cannot read the certificates in {self.ca_file}: {error}"
            raise ControlError(USAGE, message) from None
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Accept the same certificates on all versions of Python. Python 3.13 would refuse
        # authorities that lack some extensions of RFC 5280, as many private authorities do.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # Earlier versions would trust a server's own certificate only if it is self-signed.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    def headers(self) -> dict[str, str]:
        """The headers of a request, with the token where one is needed."""
        if not self.url:
            return {"Host": "localhost"}
        headers = {"Host": urlsplit(self.url).netloc}
        if self.token_file is not None:
            try:
                token = self.token_file.read_text(encoding="utf-8-sig").strip()
            except (OSError, UnicodeError) as error:
                raise ControlError(NOT_ALLOWED, f"cannot read the token: {error}") from None
            headers["Authorization"] = f"Bearer {token}"
        return headers

    def too_slow(self) -> ControlError:
        """The error for a daemon that does not answer in time."""
        return ControlError(TIMED_OUT, f"no answer within {self.timeout_s:g} s")


def laboratory_folder() -> Path | None:
    """Return the folder of this simulated peer if the script runs in the laboratory; else None."""
    folder = os.environ.get(LABORATORY)
    return Path(folder) if folder else None


def locate(
    *,
    data_dir: str | os.PathLike[str] | None = None,
    socket_path: str | None = None,
    url: str | None = None,
    token_file: str | None = None,
    ca_file: str | None = None,
    timeout_s: float | None = None,
    job: str | None = None,
) -> Target:
    """Find the daemon's address. Each value comes from the argument, or else from its GOSSIPD_*
    variable, or else from the default. Raises ControlError with the exit code USAGE.
    """
    # A simulated peer must never reach a real daemon.
    if (own_folder := laboratory_folder()) is not None:
        return Target(own_folder / "control.sock")
    environ = os.environ
    folder = data_dir_of(data_dir)
    # An explicit data directory has priority over $GOSSIPD_SOCKET.
    from_environment = None if data_dir else environ.get("GOSSIPD_SOCKET")
    token_file = token_file or environ.get("GOSSIPD_TOKEN_FILE")
    ca_file = ca_file or environ.get("GOSSIPD_CA_FILE")
    named_socket = socket_path or from_environment
    control_socket = (
        _absolute_path(named_socket) if named_socket else _absolute_path(folder) / "control.sock"
    )
    # If the absolute path is too long for a socket, use the path as it was given. It may be
    # shorter, for example through a symbolic link.
    if not fits_socket(control_socket):
        control_socket = Path(named_socket or folder / "control.sock")
    return Target(
        socket_path=control_socket,
        url=url or environ.get("GOSSIPD_URL", ""),
        token_file=_absolute_path(token_file)
        if token_file
        else _absolute_path(folder) / "control.token",
        ca_file=_absolute_path(ca_file) if ca_file else None,
        timeout_s=_timeout(environ.get("GOSSIPD_TIMEOUT") if timeout_s is None else timeout_s),
        job=environ.get("GOSSIPD_JOB", "") if job is None else job,
    )


def _absolute_path(path: str | os.PathLike[str]) -> Path:
    """Return a path that keeps its meaning when the program changes its working directory.

    The program may have changed its directory already. So a relative path that does not exist is
    also looked up in FIRST_FOLDER, the working directory at the time of `import gossipd`.
    """
    earlier = Path(FIRST_FOLDER, path)
    if os.path.exists(earlier) and not os.path.exists(path):
        return earlier
    try:
        return Path(path).absolute()
    except OSError:  # the working directory was deleted
        return earlier


def data_dir_of(data_dir: str | os.PathLike[str] | None = None) -> Path:
    """Return `data_dir` if it is given, else the data directory of the daemon on this machine."""
    if folder := data_dir or os.environ.get("GOSSIPD_DATA_DIR"):
        return Path(folder)
    return data_folder()


def _timeout(seconds: float | str | None) -> float:
    try:
        timeout_s = 30.0 if seconds in (None, "") else float(seconds)
    except ValueError:
        raise ControlError(USAGE, f"GOSSIPD_TIMEOUT={seconds!r} is not a number") from None
    if not 0 < timeout_s <= MAX_TIMEOUT_S:
        raise ControlError(USAGE, f"a timeout of {timeout_s:g} s is not possible")
    return timeout_s


def _typed_by_method(function: Callable[..., Any]) -> CallFunction[Target]:
    """A decorator that changes nothing at run time. It tells type checkers which result `call`
    gives for each method of the API.
    """
    return function


@_typed_by_method
def call(target: Target, method: str, params: Params = None) -> Any:
    """The result of one method. Raises ControlError, also for an error response."""
    rpc_request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params or {}}
    return result_of(post(target, json.dumps(rpc_request)))


def result_of(text: str) -> Any:
    """The result in a JSON-RPC response. Raises ControlError, also for an error response."""
    try:
        response = json.loads(text)
        if "error" in response:
            error = response["error"]
            data = error.get("data")
            kind = data.get("kind") if isinstance(data, dict) else None
            exit_code = NOT_ALLOWED if kind == "not_allowed" else REFUSED
            raise ControlError(exit_code, error["message"], data)
        return response["result"]
    except (ValueError, TypeError, KeyError):
        raise ControlError(UNREACHABLE, "the server that answered is not gossipd") from None


def post(target: Target, body: str) -> str:
    """The response text to a raw JSON-RPC request text. Raises ControlError."""
    if is_confined():
        with connection_errors(target):
            return call_through(body, target.timeout_s)
    headers = {"Content-Type": "application/json"}
    with request(target, "POST", target.path, body.encode(), headers) as response:
        return text_of(target, response)


@contextmanager
def request(
    target: Target,
    verb: str,
    path: str,
    body: bytes | Iterable[bytes] | None = None,
    headers: dict[str, str] | None = None,
    *,
    descriptor: int | None = None,
) -> Iterator[HTTPResponse]:
    """Send an HTTP request, and yield the response with its body still unread. Raises ControlError.

    A file `descriptor` is sent with the request's first bytes, which works only on a Unix socket.
    """
    import http.client

    headers = {**(headers or {}), **target.headers()}
    # `HTTPConnection` only formats the request. It gets a socket that is already connected, so its
    # host name is never dialled.
    with closing(http.client.HTTPConnection("localhost")) as connection:
        sock = target.connect()
        connection.sock = sock if descriptor is None else _PassingSocket(sock, descriptor)
        with http.client.HTTPResponse(sock, method=verb) as response:
            if body is not None and not isinstance(body, bytes):
                body = _until_answered(body, sock, response)
            with connection_errors(target):
                # A daemon that refuses a request may close first; its reason can still be read.
                with suppress(ConnectionError):
                    connection.request(verb, path, body=body, headers=headers)
                response.begin()
            yield response


class _PassingSocket:
    """A socket for `HTTPConnection` that sends a file descriptor with its first bytes."""

    def __init__(self, sock: socket.socket, descriptor: int) -> None:
        self._socket = sock
        self._descriptors = [descriptor]
        self.close = sock.close

    def sendall(self, data: bytes) -> None:
        from gossipd.system import channels

        if self._descriptors:
            # A sandbox may forbid passing a descriptor. The daemon then answers that it got none.
            with suppress(OSError):
                # `send` returns how many bytes went with the descriptor; the rest follows.
                data = data[channels.send(self._socket, data, self._descriptors) :]
            self._descriptors = []
        self._socket.sendall(data)


def _until_answered(
    body: Iterable[bytes], sock: socket.socket, response: HTTPResponse
) -> Iterator[bytes]:
    """Yield a request's body in pieces, and stop if the daemon answers early, which means that it
    refuses the request (RFC 9112, section 9.5).

    Sending more would reset the connection. With Windows or TLS, the daemon's reason would then be
    lost.
    """
    unchecked_bytes = 0  # the bytes since the last check for an answer
    for part in body:
        for start in range(0, len(part), PIECE_BYTES):
            if unchecked_bytes >= PIECE_BYTES:
                if _has_begun(response, sock):
                    return
                unchecked_bytes = 0
            piece = part[start : start + PIECE_BYTES]
            unchecked_bytes += len(piece)
            yield piece


def _has_begun(response: HTTPResponse, sock: socket.socket) -> bool:
    """Check whether the first byte of a response has arrived. `select` cannot be used, because it
    would also report TLS's own messages.
    """
    import ssl

    timeout_s = sock.gettimeout()
    sock.setblocking(False)
    try:
        return bool(response.fp.peek(1))
    except ssl.SSLWantReadError:
        return False
    finally:
        sock.settimeout(timeout_s)


def text_of(target: Target, response: HTTPResponse, *, also: int = 200) -> str:
    """Return the body of a successful response. The status `also` counts as a success too. Raises
    ControlError for any other status.
    """
    with connection_errors(target):
        text = response.read().decode(errors="replace")
    if response.status in (200, 204, also):
        return text
    if response.status in (401, 403):
        raise ControlError(NOT_ALLOWED, text.strip())
    if response.status == 503:
        raise ControlError(UNREACHABLE, text.strip() or "HTTP 503")
    failure = NotFound if response.status == 404 else ControlError
    raise failure(REFUSED, f"HTTP {response.status}: {text.strip()}")


@contextmanager
def connection_errors(target: Target) -> Iterator[None]:
    """Convert what goes wrong on a connection to a ControlError."""
    import http.client

    try:
        yield
    except TimeoutError:
        raise target.too_slow() from None
    except (OSError, http.client.HTTPException) as error:
        raise closed(error) from None


def closed(reason: object) -> ControlError:
    """The error for a connection that has ended before the whole answer was there."""
    return ControlError(UNREACHABLE, f"the daemon closed the connection: {reason}; {WHY_CLOSED}")


def _is_loopback(host: str) -> bool:
    # overlay.transport has the same function, but importing it takes 100 ms.
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
