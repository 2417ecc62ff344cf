"""Tensors in a caller's shared memory, between peers in memory."""

import json
import os
import sys
from contextlib import closing

import pytest
import safetensors.torch
import torch
import trio

from daemon.api.average import serve
from daemon.control.access import NotAdmitted
from daemon.control.auditing import Auditor
from daemon.storage import audit
from gossipd.system.passed_memory import PassedMemory, new_memory
from tests.daemon.averaging.callers import average, members, together

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux passes memory")

FILE = safetensors.torch.save({"value": torch.full((5,), 1.0)})
LENGTH = b"%d" % len(FILE)


@pytest.fixture
def memory():
    with closing(new_memory()) as memory:
        memory.write([FILE])
        yield memory


async def post(peer, memory, *, length=LENGTH, min_peers=1):
    """Return the headers and the body of the answer. Raises NotAdmitted."""
    incoming = [{"type": "http.request"}]
    sent = []

    async def receive():
        return incoming.pop() if incoming else await trio.sleep_forever()

    async def send(message):
        sent.append(message)

    scope = {
        "method": "POST",
        "path": "/average/shared",
        "query_string": b"key=k&min_peers=%d" % min_peers,
        "headers": [(b"content-length", b"0"), (b"shared-length", length)],
        "state": {"passed_memory": lambda: memory},
    }
    await serve(peer.node, Auditor(peer.config.data_dir), scope, receive, send)
    return dict(sent[0]["headers"]), b"".join(message["body"] for message in sent[1:])


def actions(peer):
    lines = (peer.config.data_dir / audit.FILE).read_text().splitlines()
    return [json.loads(line)["action"] for line in lines]


@pytest.mark.parametrize("replacement", [b"", b"\xff" * len(FILE)], ids=["shortened", "NaN"])
async def test_a_later_change_of_the_memory_reaches_no_member(peers, memory, replacement):
    async def change():
        await trio.sleep(1)
        os.ftruncate(memory.descriptor, 0)
        memory.write([replacement])

    async with peers() as start:
        a, b = await members(start, "ab")
        (headers, body), _, other = await together(
            post(a, memory, min_peers=2), change(), average(b, 3, after_s=2)
        )
    with memory.as_file() as file:
        mean = safetensors.torch.load(file.read(int(headers[b"shared-length"])))
    assert mean["value"].tolist() == other.value.tolist() == [2] * 5
    assert not body
    assert "average" in actions(a)


async def test_a_mean_that_cannot_be_written_is_in_the_body(peers, memory):
    read_only = PassedMemory(os.open(f"/proc/self/fd/{memory.descriptor}", os.O_RDONLY))
    with closing(read_only):
        async with peers() as start:
            (a,) = await members(start, "a")
            headers, body = await post(a, read_only)
    assert b"shared-length" not in headers
    assert safetensors.torch.load(body)["value"].tolist() == [1] * 5


async def test_wrong_requests_are_refused_with_their_reason(peers, memory):
    async with peers() as start:
        (a,) = await members(start, "a")
        for length in (b"", b"-1", b"9" * 5000):
            with pytest.raises(NotAdmitted, match="send the header Shared-Length"):
                await post(a, memory, length=length)
        with pytest.raises(NotAdmitted, match=r"raise control\.average_mb"):
            await post(a, memory, length=b"2000000000")
        for size in (len(FILE) - 1, 9, 0):
            os.ftruncate(memory.descriptor, size)
            with pytest.raises(NotAdmitted, match=f"it ends after {size} bytes"):
                await post(a, memory)
