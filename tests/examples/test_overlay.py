"""examples/overlay, and the module that it documents."""

import functools
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from examples.overlay.three_peers import wait_for
from overlay import peer as peer_module
from overlay.peer import MAX_NOTE_BYTES, open_peer

FOLDER = Path(__file__).parents[2] / "examples" / "overlay"


def on_trio(test):
    @functools.wraps(test)
    def run(**fixtures):
        trio.run(functools.partial(test, **fixtures))

    return run


def test_it_prints_what_its_readme_shows_and_loads_only_the_overlay():
    command = [sys.executable, "-X", "importtime", FOLDER / "three_peers.py"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True)
    assert f"three_peers.py\n{done.stdout}```" in (FOLDER / "README.md").read_text()
    modules = {line.split()[-1] for line in done.stderr.splitlines()}
    assert modules & {"overlay", "cli", "daemon", "learner", "torch"} == {"overlay"}
    assert {name.split(".")[1] for name in modules if name.startswith("gossipd.")} == {"system"}


@on_trio
async def test_both_ends_fetch_also_one_key_twice_at_a_time():
    fetched = []

    async def fetch(receiver, sender):
        fetched.append(await receiver.fetch(sender.id, "key"))

    async with open_peer("a") as a, open_peer("b", join=a.address) as b:
        await wait_for(a, "link.up")
        a.publish("key", b"a" * 2_000_000)
        b.publish("key", b"")
        async with trio.open_nursery() as nursery:
            for ends in [(a, b), (b, a), (b, a)]:
                nursery.start_soon(fetch, *ends)
    assert sorted(fetched) == [b"", b"a" * 2_000_000, b"a" * 2_000_000]


@on_trio
async def test_mistakes_raise_and_leave_the_link_up():
    async with open_peer("a") as a, open_peer("b", join=a.address) as b:
        a.publish("key", b"12345")
        with pytest.raises(ConnectionError, match="5 bytes are more than max_bytes"):
            await b.fetch(a.id, "key", max_bytes=4)
        a.publish("key", None)
        with pytest.raises(ConnectionError, match="nothing is published"):
            await b.fetch(a.id, "key")
        with pytest.raises(ValueError, match="a key has at most"):
            await b.fetch(a.id, "k" * 2000)
        with pytest.raises(ConnectionError, match="no link"):
            b.send(b.id, b"")
        with pytest.raises(TypeError, match="not str"):
            b.send(a.id, "text")
        with pytest.raises(ValueError, match="publish a blob instead"):
            b.send(a.id, bytes(MAX_NOTE_BYTES + 1))
        b.send(a.id, bytes(MAX_NOTE_BYTES))
        assert (await wait_for(a, "note")).body == bytes(MAX_NOTE_BYTES)


@on_trio
async def test_a_failed_join_raises():
    with trio.socket.socket() as closed_port:
        await closed_port.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionError, match="cannot join"):
            async with open_peer("a", join=f"ws://127.0.0.1:{closed_port.getsockname()[1]}"):
                pass


@on_trio
async def test_dropped_events_are_logged(monkeypatch, caplog):
    monkeypatch.setattr(peer_module, "MAX_EVENTS", 1)
    async with open_peer("a") as a, open_peer("b", join=a.address):
        pass
    assert "is dropped" in caplog.text
