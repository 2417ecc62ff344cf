"""Call the path `/average` at peers in memory, with files of the safetensors library."""

import json
from functools import partial
from types import SimpleNamespace
from urllib.parse import urlencode

import safetensors.torch
import torch
import trio

from daemon.api.average import serve
from daemon.control.access import NotAdmitted
from daemon.control.auditing import Auditor
from daemon.control.responses import reply
from learner.exchange.sums import means
from learner.protocol.shared_memory import Pool


def with_arithmetic(peer):
    """Make the peer's learners those that `learner.worker` chooses for an average."""

    def on_started(inline):
        inline.learner = SimpleNamespace(answer=partial(means.answer, Pool()), close=lambda: None)

    peer.on_started = on_started


async def members(start, names, **settings):
    """Start peers, and wait until they know each other."""
    started = [await start(name, prepare=with_arithmetic, **settings) for name in names]
    await started[0].until(lambda: all(p.overlay.members.live_count == len(names) for p in started))
    await trio.sleep(1)
    return started


async def average(peer, x, *, after_s=0, **parameters):
    """Return the answer: `why`, `peers` and `took_s`, and `number`, `value` and `bits` or a
    `message`."""
    await trio.sleep(after_s)
    if isinstance(x, int | float):
        x = torch.full((5,), float(x))
    tensors = x if isinstance(x, dict) else {"value": x}
    body = x if isinstance(x, bytes) else safetensors.torch.save(tensors)
    return await _request(peer, "POST", body, is_dict=isinstance(x, dict), **parameters)


async def last_mean(peer, *, after_s=0, **parameters):
    """Return the answer as `average` does. `why` is 'none' if the key has had no mean."""
    await trio.sleep(after_s)
    return await _request(peer, "GET", b"", is_dict=False, **parameters)


async def _request(peer, method, body, *, is_dict, leaves_after_s=1e9, key="k", **parameters):
    began = trio.current_time()
    incoming = [{"type": "http.request", "body": body}]
    sent = []

    async def receive():
        if incoming:
            return incoming.pop()
        await trio.sleep(leaves_after_s)
        return {"type": "http.disconnect"}

    async def send(message):
        sent.append(message)

    scope = {
        "method": method,
        "query_string": urlencode({"key": key, **parameters}, doseq=True).encode(),
        "headers": [(b"content-length", b"%d" % len(body))],
    }
    try:
        await serve(peer.node, Auditor(peer.config.data_dir), scope, receive, send)
    except NotAdmitted as refusal:
        await reply(send, refusal.status, str(refusal))
    took_s = trio.current_time() - began
    if not sent:
        return SimpleNamespace(why="left", took_s=took_s)
    if sent[0]["status"] == 204:
        return SimpleNamespace(why="none", took_s=took_s)
    data = b"".join(message["body"] for message in sent[1:])
    if sent[0]["status"] != 200:
        error = json.loads(data)["error"]
        return SimpleNamespace(
            message=error["message"], took_s=took_s, was_read=not incoming, **error["data"]
        )
    end = 8 + int.from_bytes(data[:8], "little")
    metadata = json.loads(data[8:end])["__metadata__"]
    mean = safetensors.torch.load(data)
    return SimpleNamespace(
        why=None,
        peers=json.loads(metadata["peers"]),
        number=int(metadata["number"]),
        value=mean if is_dict else mean["value"],
        bits=data[end:],
        took_s=took_s,
    )


async def together(*calls):
    """Run coroutines at the same time, and return their results."""
    results = [None] * len(calls)

    async def run(number):
        results[number] = await calls[number]

    async with trio.open_nursery() as nursery:
        for number in range(len(calls)):
            nursery.start_soon(run, number)
    return results
