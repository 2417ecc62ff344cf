"""What a TLS connection does with records that a well-behaved peer never sends."""

import re

import pytest
import trio
import trio.testing

from overlay.transport.tls_stream import TlsStream
from tests.overlay.authorities import Authority
from tests.overlay.transport.tls_records import ALERT, DATA, RecordWriter


@pytest.fixture
def connected(tmp_path):
    """connected(): the server's end, the raw stream to it, and a writer of the client's records."""
    authority = Authority(tmp_path / "network")
    client, server = authority.member().contexts.client, authority.member().contexts.server
    client.keylog_filename = str(tmp_path / "keys")

    async def connect():
        near, far = trio.testing.memory_stream_pair()
        ours = TlsStream(near, client, server_side=False)
        theirs = TlsStream(far, server, server_side=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ours.do_handshake)
            nursery.start_soon(theirs.do_handshake)
        keys = (tmp_path / "keys").read_text()
        secret = re.search(r"CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)", keys)[1]
        return theirs, near, RecordWriter(bytes.fromhex(secret))

    connect.contexts = client, server
    return connect


def test_records_without_data_leave_time_for_other_tasks(run, connected):
    async def main():
        stream, raw, writer = await connected()
        turns = 0

        async def other():
            nonlocal turns
            while True:
                await trio.lowlevel.checkpoint()
                turns += 1

        await raw.send_all(b"".join(writer.key_update() for _ in range(20_000)))
        await raw.send_all(writer.record(DATA, b"at last"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other)
            assert await stream.receive_some(1 << 18) == b"at last"
            nursery.cancel_scope.cancel()
        assert turns >= 5  # once per 64 KiB

    run(main)


def test_many_small_records_leave_time_for_other_tasks(run, connected):
    async def main():
        stream, raw, writer = await connected()
        await raw.send_all(b"".join(writer.record(DATA, b"x") for _ in range(1000)))
        assert await stream.receive_some(1 << 18) == b"x" * 16

    run(main)


@pytest.mark.parametrize("closes", [False, True])
def test_a_goodbye_ends_the_stream_after_its_data(run, connected, closes):
    async def main():
        stream, raw, writer = await connected()
        close_notify = b"\x01\x00"
        await raw.send_all(writer.record(DATA, b"last") + writer.record(ALERT, close_notify))
        if closes:
            await raw.aclose()
        assert [await stream.receive_some(1 << 18) for _ in range(3)] == [b"last", b"", b""]

    run(main)


def test_data_after_a_change_of_the_key_arrives(run, connected):
    async def main():
        stream, raw, writer = await connected()
        await raw.send_all(writer.key_update(requested=True) + writer.record(DATA, b"next key"))
        assert await stream.receive_some(1 << 18) == b"next key"

    run(main)


def test_an_alert_after_data_is_raised_after_the_data(run, connected):
    async def main():
        stream, raw, writer = await connected()
        await raw.send_all(writer.record(DATA, b"last words") + writer.record(ALERT, b"\x02\x2a"))
        assert await stream.receive_some(1 << 18) == b"last words"
        for _ in range(2):
            with pytest.raises(trio.BrokenResourceError) as error:
                await stream.receive_some(1 << 18)
            assert "BAD_CERTIFICATE" in str(error.value.__cause__)

    run(main)


def test_two_busy_ends_do_not_block_each_other(run, connected):
    async def main():
        near, far = trio.testing.lockstep_stream_pair()  # a send waits until it is received
        ends = []

        async def both_ways(end):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(end.send_all, bytes(1 << 20))
                received = 0
                while received < 1 << 20:
                    received += len(await end.receive_some(1 << 18))
            ends.append(received)

        client, server = connected.contexts
        ours = TlsStream(near, client, server_side=False)
        theirs = TlsStream(far, server, server_side=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ours.do_handshake)
            nursery.start_soon(theirs.do_handshake)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(both_ways, ours)
            nursery.start_soon(both_ways, theirs)
        assert ends == [1 << 20] * 2

    run(main)
