"""How a websocket of the control API goes on after a break, and why it ends."""

import json

import pytest
import trio
import trio_websocket

from daemon.control.named_tokens import NamedTokens
from tests.daemon.control_server import STATUS, read, subscribe


async def close_code(client):
    """The code of the close frame, which has to be the next frame."""
    with pytest.raises(trio_websocket.ConnectionClosed) as closed:
        await client.get_message()
    return closed.value.reason.code


@pytest.mark.parametrize("params", [{}, {"since": 0}])
async def test_a_dropped_subscription_goes_on_from_its_cursor(serving, params):
    async with serving() as server:
        async with server.websocket() as client:
            cursor = (await subscribe(client, **params))["cursor"]
        missed = server.events.add("member.dead")
        async with server.websocket() as client:
            await subscribe(client, since=cursor)
            assert (await read(client))["params"] == missed.to_json()


async def test_a_subscription_that_is_ahead_of_the_daemon_gets_a_gap_and_new_events(serving):
    async with serving() as server, server.websocket() as client:
        await subscribe(client, prefix="member.", since=server.events.newest_seq + 1000)
        assert (await read(client))["params"]["kind"] == "gap"
        server.events.add("member.dead")
        assert (await read(client))["params"]["kind"] == "member.dead"


async def test_a_subscription_gets_all_kept_events_however_many(serving):
    async with serving() as server, server.websocket() as client:
        events = [server.events.add(kind) for kind in "abc" * 400]
        await subscribe(client, since=0)
        assert (await read(client))["params"] == events[0].to_json()
        for _ in events[1:]:
            await client.get_message()


async def test_a_stop_closes_websockets_as_going_away(serving):
    async with serving() as server, server.websocket() as idle, server.websocket() as following:
        await subscribe(following)
        await server.websockets.close()
        assert [await close_code(idle), await close_code(following)] == [1001, 1001]


@pytest.mark.parametrize("then", ["call", "event", "nothing"])
async def test_a_revoked_token_gets_nothing_but_a_policy_violation(
    serving, tmp_path, monkeypatch, then
):
    monkeypatch.setattr("daemon.control.websocket.CHECK_S", 0.01 if then == "nothing" else 3600)
    tokens = NamedTokens(tmp_path)
    headers = [(b"authorization", f"Bearer {tokens.issue('eve', read_only=True)}".encode())]
    async with serving(tcp=True) as server, server.websocket(headers=headers) as client:
        await subscribe(client)
        tokens.revoke("eve")
        if then == "call":
            await client.send_message(json.dumps(STATUS))
        elif then == "event":
            server.events.add("member.dead")
        with trio.fail_after(20):
            assert await close_code(client) == 1008
