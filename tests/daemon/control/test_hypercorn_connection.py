"""What hypercorn_connection needs of Hypercorn and Hypercorn does not promise."""

import inspect
import socket
from importlib.metadata import version

import hypercorn
import pytest
import trio
import trio.testing
from hypercorn.trio.tcp_server import TCPServer

from daemon.control.hypercorn_connection import Connection

CHANGED = f"Hypercorn {version('hypercorn')} differs: see daemon/control/hypercorn_connection.py"
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


async def app(scope, receive, send):
    """Answers with the state that the connection was given; takes any websocket."""
    if scope["type"] == "websocket":
        await send({"type": "websocket.accept"})
        while (await receive())["type"] != "websocket.disconnect":
            pass
        return
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": scope["state"]["word"].encode()})


async def until(stream, ending):
    received = b""
    while ending not in received:
        received += await stream.receive_some() or pytest.fail(f"{CHANGED}: hung up on {received}")
    return received


def connected(config):
    """(a client's stream, the Connection at its other end, a list that grows with `too_big`)"""
    near, far = map(trio.SocketStream, map(trio.socket.from_stdlib_socket, socket.socketpair()))
    too_big = []
    server = Connection(
        app, config, far, state={"word": "hello"}, too_big=lambda: too_big.append(True)
    )
    return near, server, too_big


def test_hypercorns_connection_has_the_methods_that_are_overridden():
    arguments = list(inspect.signature(TCPServer).parameters)
    assert arguments == ["app", "config", "context", "state", "stream"], CHANGED
    for name in ("run", "protocol_send"):
        assert inspect.iscoroutinefunction(getattr(TCPServer, name, None)), f"{CHANGED}: {name}"


async def test_a_connection_is_served_with_its_state_and_ends_with_its_client():
    config = hypercorn.Config()
    config.keep_alive_timeout = 60  # Hypercorn's own timer would keep the connection for so long
    client, server, _ = connected(config)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.run)
            await client.send_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            assert b"hello" in await until(client, b"0\r\n\r\n"), CHANGED
            await trio.testing.wait_all_tasks_blocked()
            await client.aclose()


async def test_a_message_that_is_too_big_is_told_of():
    config = hypercorn.Config()
    config.websocket_max_message_size = 10
    client, server, too_big = connected(config)
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.run)
            await client.send_all(UPGRADE)
            await until(client, b"\r\n\r\n")
            await client.send_all(b"\x81\x8b" + bytes(4) + b"x" * 11)
            await until(client, b"\x03\xf1")
            await trio.testing.wait_all_tasks_blocked()
            assert too_big == [True], CHANGED
            await client.aclose()
