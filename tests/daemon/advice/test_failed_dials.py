"""The doctor gives the cause of each failed dial."""

import socket

import pytest
import trio

from daemon.advice.failed_dials import examine_dials
from overlay.machine.events import Dial
from overlay.transport import websocket
from overlay.transport.proxy import Failure, ProxyFailed
from overlay.wire.entries import State
from tests.daemon.advice.test_absent_members import absent_member


def behind_proxy():
    error = ProxyFailed(Failure("the proxy answers 403"))
    error.direct = ConnectionRefusedError()
    return error


@pytest.mark.parametrize(
    ("error", "cause", "may_be_off"),
    [
        (ConnectionRefusedError(), "connection refused", True),
        (socket.gaierror(socket.EAI_NONAME, "not known"), "its name does not resolve", False),
        (behind_proxy(), "the proxy answers 403", False),
        (websocket.HandshakeFailed("a firewall opens TLS"), "opens TLS", False),
    ],
)
async def test_the_cause_of_a_failed_dial_is_named(peers, monkeypatch, error, cause, may_be_off):
    async def fail(host, port):
        await trio.lowlevel.checkpoint()
        raise error

    monkeypatch.setattr(websocket, "open_stream", fail)
    async with peers(certified=True) as start:
        founder = await start("founder")
        overlay = founder.overlay
        monkeypatch.setattr(overlay.network, "connect", websocket.Tcp().connect)
        members = [
            absent_member(founder, "north", State.DEAD),
            absent_member(founder, "stopped", State.LEFT),
        ]
        overlay.remember(members)
        for member in members:
            await overlay._connector.dial(Dial(member.entry.peer_id, member.entry.addresses, 5.0))
        (finding,) = examine_dials(founder.node)
        assert finding.found.startswith("no link to north")
        assert cause in finding.found
        assert overlay.dial_failures()[members[0].entry.peer_id].may_be_off == may_be_off
