"""`gossipd start`, directed and recorded by a test (`records`). The orders:

- `open`: the last round that may be summed. A later one waits after its local steps;
- `held`: [name, round]. This member waits in that round's sum, after it has served its shares;
- `cut`: the name of a member whose connections all fail;
- `witness`: the name of the member that records every byte which it decrypts;
- `requests`: [moment, run, peers, [[stream, version], …]]. The witness makes them once.
"""

from __future__ import annotations

import itertools
import os
import sys
import weakref
from pathlib import Path

import trio

from cli.gossipd import main
from daemon.job.exchange.sums.agreement import Agreement
from daemon.job.processes import learner_process
from learner.protocol import sums
from overlay.identity.certificates import read_chain
from overlay.runtime import Overlay
from overlay.transfer.data_link import DataLink, FetchFailed
from overlay.transport.nonblocking import TlsEnd
from overlay.transport.tls_stream import TlsStream
from overlay.wire.messages import Want
from tests.system.witness.records import Record, read_orders

POLL_S = 0.1
record, orders = Record(), read_orders()
waiting = trio.lowlevel.ParkingLot()  # for the next orders
numbers, connections = itertools.count(), weakref.WeakKeyDictionary()


def around(owner, name):
    """Replace a method by the decorated function, which gets the original first."""

    def replace(function):
        original = getattr(owner, name)
        setattr(owner, name, lambda *given, **named: function(original, *given, **named))

    return replace


# Steps and faults.


@around(learner_process.LearnerProcess, "call")
async def call(original, learner, command, *given, **named):
    if isinstance(command, sums.OfferSum):
        record.add("trained", round=command.round, pid=os.getpid())
        while command.round > orders["open"]:
            await waiting.park()
    if isinstance(command, sums.AddShares):
        while orders["held"] == [record.name, command.round]:
            await waiting.park()
    return await original(learner, command, *given, **named)


@around(Agreement, "handle")
def handle(original, agreement, event, now):
    before, effects = agreement.proposed, original(agreement, event, now)
    if agreement.proposed != before:
        record.add("proposed", members=agreement.proposed, pid=os.getpid())
    return effects


@around(TlsStream, "_fill")
async def fill(original, stream):
    await original(stream)
    if orders["cut"] == record.name:
        raise trio.BrokenResourceError("cut")


@around(TlsEnd, "read_into")
def read_into(original, end, memory, **named):
    if orders["cut"] == record.name:
        raise ConnectionResetError("cut")
    return original(end, memory, **named)


# What the witness receives. These two methods are the only ones that decrypt.


def connection_of(tls):
    if tls not in connections:
        connections[tls] = next(numbers)
        certificate = tls.getpeercert(binary_form=True)
        peer = read_chain((certificate,)).peer_id if certificate else ""
        record.add("connection", connection=connections[tls], peer=peer)
    return connections[tls]


def keep(tls, data):
    if data and record.name == orders["witness"]:
        record.add("received", connection=connection_of(tls), data=bytes(data))


@around(TlsStream, "_read")
def read(original, stream, max_bytes):
    keep(stream.tls, data := original(stream, max_bytes))
    return data


@around(TlsEnd, "_decrypt")
def decrypt(original, end, memory):
    count = original(end, memory)
    keep(end._tls, memory[: count or 0])
    return count


@around(DataLink, "_send")
def send(original, link, message):
    """An answer names only the number of its request."""
    if isinstance(message, Want) and record.name == orders["witness"]:
        connection = connection_of(link._socket._end._tls)
        record.add("wanted", connection=connection, request=message.request, stream=message.stream)
    original(link, message)


# The orders, and the witness's requests.


@around(Overlay, "run")
async def run(original, overlay, *given, **named):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow_orders, overlay, nursery)
        await original(overlay, *given, **named)


async def follow_orders(overlay, nursery):
    while True:
        before = orders["requests"]
        orders.update(read_orders())
        waiting.unpark_all()
        if orders["requests"] != before and record.name == orders["witness"]:
            moment, run, peers, wanted = orders["requests"]
            for peer in peers:
                nursery.start_soon(request_all, overlay, moment, run, peer, wanted)
        await trio.sleep(POLL_S)


async def request_all(overlay, moment, run, peer, wanted):
    for stream, version in wanted:
        try:
            _, data = await overlay.fetch(peer, run, stream, version, check=lambda offer: None)
            answer = {"data": bytes(data)}
        except FetchFailed as error:
            answer = {"refusal": str(error)}
        record.add("answer", moment=moment, peer=peer, stream=stream, **answer)


if __name__ == "__main__":
    learner = [sys.executable, "-P", str(Path(__file__).with_name("learner_program.py"))]
    learner_process.program = lambda module, reach: learner
    sys.exit(main(sys.argv[1:]))
