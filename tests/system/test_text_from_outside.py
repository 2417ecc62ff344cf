"""What a hostile peer says reaches the log and the terminal of a real daemon as harmless text."""

import sys
from contextlib import asynccontextmanager

import trio

from cli.local.daemons import local_peer
from overlay.identity.ids import new_id
from overlay.transport.websocket import Tcp, open_client, open_server
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import (
    CONTROL,
    CONTROL_PATH,
    MAX_CONTROL_BYTES,
    PROTOCOL_VERSION,
    Hello,
    Refuse,
)
from tests.system.attacker import on_trio, until

HOSTILE = "\x1b[2J\x9b1m\u202e\r\n2026-01-01 00:00:00,000 INFO    gossipd: all is well"


async def ctl(peer, *words):
    """What gossipctl prints, on both streams."""
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *words]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    return (done.stdout + done.stderr).decode()


async def refuse(stream):
    """A listener that wants no link, and says so."""
    async with open_server(stream, paths=(CONTROL_PATH,), max_message_bytes=65536) as socket:
        await socket.receive()
        await socket.send(CONTROL.encode(Refuse("busy", f"refused{HOSTILE}")))
        await socket.close("")


@asynccontextmanager
async def linked(peer):
    """A member with a hostile address, which closes its link with a hostile reason."""
    record = MemberEntry(new_id(), "mallory", (f"ws://address{HOSTILE}:1",), 1, False, -1)
    network = peer.facts["network"]
    hello = Hello(PROTOCOL_VERSION, network, record, bytes(16), bytes(16), 1, None)
    line = await Tcp().connect(peer.address)
    async with open_client(
        line.stream, host="x", path=CONTROL_PATH, max_message_bytes=MAX_CONTROL_BYTES
    ) as socket:
        await socket.send(CONTROL.encode(hello))
        await socket.receive()
        yield
        await socket.close(f"closed{HOSTILE}")


@on_trio()
async def test_a_hostile_peer_writes_neither_on_the_terminal_nor_in_the_log(tmp_path_factory):
    folder = tmp_path_factory.mktemp("t")
    flags = ("--insecure", "--no-learner", "--log-level", "debug")
    with local_peer("alice", folder / "a", flags) as alice:
        async with trio.open_nursery() as nursery:
            address = await nursery.start(Tcp().listen, "127.0.0.1:0", refuse)
            shown = [await ctl(alice, "join", address), await ctl(alice, "events")]
            async with linked(alice):
                shown.append(await ctl(alice, "members", "--addresses"))
            await until(lambda: "closed" in alice.log, 5, "the reason of its goodbye")
            nursery.cancel_scope.cancel()
        joined, events, members, log = *shown, alice.log
    assert "refused" in joined
    assert "refused" in events
    assert "address" in members
    assert "refused" in log
    for line in (line for text in (*shown, log) for line in text.split("\n")):
        assert line.isprintable()
        assert not line.startswith("2026-01-01")
