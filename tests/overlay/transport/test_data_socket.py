"""The data socket between itself, a standard websocket client, and bytes that only an attacker
sends."""

import random
import re
import socket
import sys
import time
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from learner.protocol.shared_memory import SHARED_BYTES, Pools
from overlay.transfer.data_link import MAX_REQUESTS, Blob, DataLink, FetchFailed
from overlay.transport import data_socket
from overlay.transport.data_socket import (
    BURST_S,
    MAX_IDLE_FRAMES,
    MESSAGES_A_BURST,
    PATIENCE_S,
    START_BYTES,
    DataSocket,
)
from overlay.transport.resources import Resources
from overlay.transport.tls_stream import TlsStream
from overlay.transport.websocket import ConnectionLost
from overlay.wire.codec import WireError
from overlay.wire.messages import Finish
from tests.overlay.authorities import Authority
from tests.overlay.transport.tls_records import DATA, RecordWriter

MAX_BYTES = 1 << 20


def content(size):
    return random.Random(size).randbytes(size)


def small_tcp_pair(buffer_bytes):
    """On Windows a pair is TCP, which crawls if a buffer shrinks below the agreed segment size."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.socket()
        for end in (listener, client):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        client.connect(listener.getsockname())
        return client, listener.accept()[0]


def socket_streams(buffer_bytes=None):
    is_small_tcp = buffer_bytes and sys.platform == "win32"
    ends = small_tcp_pair(buffer_bytes) if is_small_tcp else socket.socketpair()
    for end in ends if buffer_bytes else ():
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
        end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
    return [trio.SocketStream(trio.socket.from_stdlib_socket(end)) for end in ends]


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "network")


async def encrypted(streams, authority):
    contexts = authority.member().contexts
    client = TlsStream(streams[0], contexts.client, server_side=False)
    server = TlsStream(streams[1], contexts.server, server_side=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.do_handshake)
        nursery.start_soon(server.do_handshake)
    return [client, server]


@asynccontextmanager
async def joined(streams, *, is_secured=False, resources=None):
    """A client's and a server's data socket."""
    resources = resources or Resources()
    ends = [
        DataSocket(
            stream,
            resources,
            is_client=is_client,
            is_secured=is_secured,
            max_message_bytes=MAX_BYTES,
        )
        for stream, is_client in zip(streams, (True, False), strict=True)
    ]
    try:
        yield ends
    finally:
        for end in ends:
            end.close()


async def next_message(end):
    while (message := await end.receive()) is None:
        pass
    return message


def blobs(**by_stream):
    async def provide(want):
        return Blob(want.version, "l", 5, by_stream[want.stream])

    return provide


def fits(offer):
    """Accept any offer."""


@pytest.mark.parametrize("kind", ["plain", "tls", "memory"])
def test_messages_of_all_sizes_arrive(run, authority, kind):
    async def main():
        streams = trio.testing.memory_stream_pair() if kind == "memory" else socket_streams()
        if kind == "tls":
            streams = await encrypted(streams, authority)
        async with joined(streams, is_secured=kind == "tls") as (client, server):
            for size in (0, 1, 125, 126, 65_535, 65_536, START_BYTES, START_BYTES + 1, MAX_BYTES):
                for one, other in ((client, server), (server, client)):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(one.send, content(size))
                        assert await next_message(other) == content(size)
            assert client.bytes_sent > client.bytes_received > 2 * MAX_BYTES - MAX_BYTES

    run(main, jump=False, limit_s=20)


@pytest.mark.parametrize("buffer_bytes", [None, 8192])
@pytest.mark.parametrize("is_secured", [True, False])
def test_both_ends_fetch_large_blobs_at_once(run, authority, buffer_bytes, is_secured):
    async def main():
        streams, data = socket_streams(buffer_bytes), content(3_000_000)
        if is_secured:
            streams = await encrypted(streams, authority)
        async with joined(streams, is_secured=is_secured) as ends, trio.open_nursery() as nursery:
            links = [DataLink(end, blobs(a=data), has_checksums=not is_secured) for end in ends]
            for link in links:
                nursery.start_soon(link.run)

            async def fetch(link):
                assert (await link.fetch("job", "a", 1, check=fits))[1] == data

            async with trio.open_nursery() as fetches:
                for link in links:
                    fetches.start_soon(fetch, link)
            nursery.cancel_scope.cancel()

    run(main, jump=False, limit_s=60)


def test_cancelling_a_transfer_within_a_frame_does_not_break_the_link(run):
    async def main():
        streams = socket_streams(8192)  # a frame needs many writes
        big, small = content(4_000_000), b"small"
        async with joined(streams) as (client, server), trio.open_nursery() as nursery:
            link = DataLink(client, blobs())
            for one in (link, DataLink(server, blobs(big=big, small=small))):
                nursery.start_soon(one.run)
            for version in range(3):
                with trio.move_on_after(0.005) as scope:
                    await link.fetch("s", "big", version, check=fits)
                assert scope.cancelled_caught
            with trio.fail_after(10):
                assert (await link.fetch("s", "small", 1, check=fits))[1] == small
            nursery.cancel_scope.cancel()

    run(main, jump=False)


def test_pings_are_answered(run):
    async def main():
        raw, theirs = trio.testing.memory_stream_pair()
        async with joined((raw, theirs)) as (_, server), trio.open_nursery() as nursery:
            nursery.start_soon(DataLink(server, blobs()).run)
            masked = bytes(x ^ y for x, y in zip(b"abc", b"\1\2\3", strict=True))
            await raw.send_all(b"\x89\x83\1\2\3\4" + masked)
            assert await raw.receive_some() == b"\x8a\3abc"
            nursery.cancel_scope.cancel()

    run(main)


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (b"\x02\x01a", "is not a binary message"),  # the first fragment of several
        (b"\x81\x01a", "is not a binary message"),  # text
        (b"\xc2\x01a", "is not a binary message"),  # a reserved bit
        (b"\x89\x7e\x01\x00", "is not a binary message"),  # a ping of 256 bytes
        (b"\x82\x7f" + (MAX_BYTES + 1).to_bytes(8), "over the limit"),
        (b"\x82\x7f" + b"\xff" * 8, "over the limit"),
        (b"\x89\x00" * (MAX_IDLE_FRAMES + 1), "too many pings"),
    ],
)
def test_invalid_frames_are_refused(run, frame, reason):
    async def main():
        raw, theirs = trio.testing.memory_stream_pair()
        async with joined((raw, theirs)) as (_, server):
            await raw.send_all(frame)
            with pytest.raises(WireError, match=reason):
                await next_message(server)

    run(main)


@pytest.mark.parametrize("frame", [b"", b"\x82", b"\x82\x05ab", b"\x88\x02\x03\xe8"])
def test_a_closed_connection_is_reported(run, frame):
    async def main():
        raw, theirs = trio.testing.memory_stream_pair()
        async with joined((raw, theirs)) as (_, server):
            if frame:
                await raw.send_all(frame)
            await raw.aclose()
            with pytest.raises(ConnectionLost, match="closed"):
                await next_message(server)

    run(main)


@pytest.mark.parametrize("end", ["upload", "download"])
def test_the_owner_limits_the_bandwidth(run, end):
    async def main():
        resources, data = Resources(), content(300_000)
        getattr(resources, end).bytes_per_s = 1e6
        async with joined(socket_streams(), resources=resources) as (client, server):
            began = trio.current_time()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.send, data)
                assert await next_message(server) == data
            assert 0.15 < trio.current_time() - began < 2

    run(main, jump=False)


@pytest.fixture
def attacked(authority, tmp_path):
    """attacked(): a data socket, the plain connection to it, and a writer of the client's TLS
    records."""

    async def connect():
        member = authority.member()
        member.contexts.client.keylog_filename = str(tmp_path / "keys")
        near, far = socket_streams()
        client = TlsStream(near, member.contexts.client, server_side=False)
        server = TlsStream(far, member.contexts.server, server_side=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.do_handshake)
            nursery.start_soon(server.do_handshake)
        keys = (tmp_path / "keys").read_text()
        secret = re.search(r"CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)", keys)[1]
        end = DataSocket(
            server, Resources(), is_client=False, is_secured=True, max_message_bytes=MAX_BYTES
        )
        return end, near, RecordWriter(bytes.fromhex(secret))

    return connect


def test_records_without_data_do_not_keep_the_thread(run, attacked):
    async def main():
        end, raw, writer = await attacked()
        times_s, read = [], end._read

        def measured(patience_s):
            began = time.monotonic()
            try:
                return read(patience_s)
            finally:
                times_s.append(time.monotonic() - began)

        async def drip():
            while True:
                await raw.send_all(writer.key_update())
                await trio.sleep(PATIENCE_S / 10)

        end._read = measured
        frame = b"\x82\xff" + (500_000).to_bytes(8) + bytes(4) + bytes(200_000)
        for at in range(0, len(frame), 16_000):
            await raw.send_all(writer.record(DATA, frame[at : at + 16_000]))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(end.receive)
            nursery.start_soon(drip)
            await trio.sleep(10 * BURST_S)
            nursery.cancel_scope.cancel()
        assert max(times_s) < 4 * BURST_S
        end.close()
        await raw.aclose()

    run(main, jump=False)


def test_endless_changes_of_the_key_end_the_connection(run, attacked):
    async def main():
        end, raw, writer = await attacked()

        async def flood():
            with suppress(trio.BrokenResourceError):
                while True:
                    updates = [writer.key_update(requested=True) for _ in range(1000)]
                    await raw.send_all(b"".join(updates))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood)
            with pytest.raises(ConnectionLost, match="changes its key without end"):
                await end.receive()
            end.close()
            nursery.cancel_scope.cancel()
        await trio.aclose_forcefully(raw)

    run(main, jump=False, limit_s=60)


def test_a_cancelled_request_is_finished_too(run):
    """The connection is full when it is made, so it is sent later."""

    async def main():
        async with joined(socket_streams(4096)) as (client, server), trio.open_nursery() as nursery:
            ours, theirs = DataLink(client, blobs()), DataLink(server, blobs(a=b"abc"))
            nursery.start_soon(ours.run)
            for _ in range(2000):
                ours._send(Finish(999))
            for number in range(2 * MAX_REQUESTS):
                with trio.move_on_after(0.01):
                    await ours.fetch("job", "a", 2 * number + 3, check=fits)
            nursery.start_soon(theirs.run)
            assert (await ours.fetch("job", "a", 1, check=fits))[1] == b"abc"
            nursery.cancel_scope.cancel()

    run(main, jump=False)


def test_without_memory_a_fetch_fails_and_the_link_stays(run):
    def allocate(size, scope, stream):
        if size > 10:
            raise OSError("too many open files")
        return memoryview(bytearray(size))

    async def main():
        async with joined(socket_streams()) as (client, server), trio.open_nursery() as nursery:
            link = DataLink(client, blobs(), allocate=allocate)
            nursery.start_soon(link.run)
            nursery.start_soon(DataLink(server, blobs(large=bytes(11), small=b"abc")).run)
            with pytest.raises(FetchFailed, match="no memory for 11 bytes: too many open files"):
                await link.fetch("job", "large", 1, check=fits)
            assert (await link.fetch("job", "small", 1, check=fits))[1] == b"abc"
            nursery.cancel_scope.cancel()

    run(main, jump=False)


def test_a_link_does_not_keep_what_it_has_received(run):
    async def main():
        pools, data = Pools(), bytes(SHARED_BYTES)
        async with joined(socket_streams()) as (client, server), trio.open_nursery() as nursery:
            link = DataLink(
                client, blobs(a=data), allocate=lambda size, scope, _: pools.allocate(size, scope)
            )
            nursery.start_soon(link.run)
            nursery.start_soon(DataLink(server, blobs(a=data)).run)
            with pools.new(lambda: "job") as pool, pool.opened():
                _, received = await link.fetch("job", "a", 1, check=fits)
                received[:3] = b"old"
                del received
                assert bytes(pool.allocate(SHARED_BYTES)[:3]) == b"old"
            nursery.cancel_scope.cancel()

    run(main, jump=False)


def test_small_messages_share_one_record(run, authority):
    async def main():
        streams = await encrypted(trio.testing.memory_stream_pair(), authority)
        async with joined(streams, is_secured=True) as (client, _):
            messages = iter([(b"want", memoryview(b"")), (b"chunk", memoryview(content(4000)))])
            while not await client.send_some(messages):
                pass
            record = await streams[1].inner.receive_some()
            assert int.from_bytes(record[3:5]) == len(record) - 5 > client.bytes_sent > 4009

    run(main)


def test_many_waiting_messages_leave_time_for_other_tasks(run):
    async def main():
        async with joined(socket_streams()) as (client, server):
            await client.send_some(iter([(b"x", memoryview(b""))] * 100), in_thread=False)
            for _ in range(100 // MESSAGES_A_BURST):
                with trio.testing.assert_checkpoints():
                    for _ in range(MESSAGES_A_BURST):
                        assert await server.receive() == b"x"

    run(main, jump=False)


def test_a_little_data_between_slow_records_does_not_keep_the_event_loop(run, monkeypatch):
    """Each read gives one byte and takes 30 ms, like 64 KiB of changes of the key."""
    now_s = 0.0

    def read_slowly(memory, in_thread):
        nonlocal now_s
        now_s += 0.03
        return read_into(memory[:1])

    async def main():
        nonlocal read_into
        async with joined(socket_streams()) as (client, server):
            await client.send(bytes(1000))
            read_into, server._end.read_into = server._end.read_into, read_slowly
            monkeypatch.setattr(data_socket, "time", SimpleNamespace(perf_counter=lambda: now_s))
            assert server._read(0.0) is data_socket.State.BUSY

    read_into = None
    run(main, jump=False)
    assert now_s < 2 * BURST_S
