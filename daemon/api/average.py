"""Serves the HTTP path `/average`, with which programs at several members average their tensors.

This module checks the parameters and the limits that this peer's owner has set, and moves the
tensors. `daemon.averaging` computes the mean. Programs that call with the same *key* get the
same mean. A key can be used again, and its means are numbered from 1.

Rules kept here:
- a call is in the audit log before any member hears of it;
- a client that disconnects ends its call;
- an error is answered with a JSON-RPC error object and the HTTP status REFUSED (422), as in
  `daemon.control.transfers`.
"""

from __future__ import annotations

import json
import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Annotated, Any, TypeVar
from urllib.parse import parse_qs

import msgspec
import trio

from daemon.api.tensor_body import TensorBody
from daemon.averaging.layout import LENGTH_BYTES, MAX_HEADER_BYTES, Layout, malformed
from daemon.averaging.partners import LINKING_S
from daemon.averaging.request import AverageFailed, Lookup, Mean, Request
from daemon.control.access import NotAdmitted
from daemon.control.auditing import Auditor
from daemon.control.bodies import Upload, cancel_on_disconnect, send_parts
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Audit
from daemon.control.responses import Receive, Send, reply
from daemon.control.transfers import REFUSED
from daemon.member_names import NameRefused
from daemon.node import Node
from gossipd.averaging import GRACE_S, TIMEOUT_S
from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS
from learner.protocol.shared_memory import Payload
from overlay.transport.websocket import open_unwrapping_nursery

MAX_KEY_LENGTH = 256  # In characters. It is limited because a daemon remembers thousands of keys.
WEEK_S = 7 * 86400
MAX_AFTER = 2**52  # later means get higher numbers, which must still be exact in a float64

Key = Annotated[str, msgspec.Meta(min_length=1, max_length=MAX_KEY_LENGTH)]
Timeout = Annotated[float, msgspec.Meta(gt=0, le=WEEK_S)]
P = TypeVar("P")


class Parameters(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The parameters of the client's `Daemon.average`, as they arrive in the URL's query."""

    key: Key
    weight: Annotated[float, msgspec.Meta(ge=0, le=1e18)] = 1.0  # of this peer's tensors
    # How many members must call, including this peer.
    min_peers: Annotated[int, msgspec.Meta(ge=1, le=MAX_MEMBERS)] = 2
    timeout: Timeout = TIMEOUT_S
    # Once `min_peers` have called, others have this many seconds to call too.
    grace: Annotated[float, msgspec.Meta(ge=0, le=WEEK_S)] = GRACE_S
    peers: list[str] | None = None  # the names or ids of those that may take part; None for all
    masked: bool = False  # whether to use secure aggregation
    # The number of the mean from which the caller has computed its tensors. If the key has had a
    # later mean, the call fails as late.
    after: Annotated[int, msgspec.Meta(ge=0, le=MAX_AFTER)] | None = None
    keep: bool = False  # whether the daemon keeps the mean, so that others can fetch it later


class LookupParameters(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The parameters of `Daemon.last_mean`."""

    key: Key
    timeout: Timeout = TIMEOUT_S
    peers: list[str] | None = None


AUDIT = Audit(shows=("members", "masked", "keep"), is_repeated=True)


async def serve(
    node: Node, auditor: Auditor, scope: dict[str, Any], receive: Receive, send: Send
) -> None:
    """Answer a POST, which takes part in an average, or a GET, which fetches a key's last mean. The
    server has checked that the client has the admin right. Raises NotAdmitted."""
    if scope["method"] == "GET":
        await _serve_last_mean(node, auditor, scope, receive, send)
        return
    body = TensorBody(scope, receive)
    try:
        parameters = _parameters(scope["query_string"], Parameters)
        audited = {
            "members": parameters.peers,
            "masked": parameters.masked,
            "keep": parameters.keep,
        }
        async with auditor.recorded("average", "", audited, AUDIT):
            parts = await _compute_response(node, parameters, body, receive)
    except RpcError as error:
        # The client may still be sending its tensors. NotAdmitted is how the server refuses a
        # request whose body was not read.
        if not body.has_ended:
            raise NotAdmitted(REFUSED, _refusal(error), is_json=True) from None
        await reply(send, REFUSED, _refusal(error), "application/json")
    else:
        if parts:
            await body.answer(parts, send)


async def _serve_last_mean(
    node: Node, auditor: Auditor, scope: dict[str, Any], receive: Receive, send: Send
) -> None:
    """Answer with the status 204 if the key has had no mean."""
    await Upload(receive).finish()  # reads the end of the request
    try:
        parameters = _parameters(scope["query_string"], LookupParameters)
        async with auditor.recorded("average.fetch", "", {"members": parameters.peers}, AUDIT):
            with _reporting_failure(node, parameters.key):
                # A peer with a closed study refuses a call that does not name its members.
                node.catalogue.averages.policy().check_members(is_named=bool(parameters.peers))
                peers = await _resolve_members(node, parameters.peers, timeout_s=parameters.timeout)
                lookup = Lookup(parameters.key, peers, parameters.timeout)
                # `last` also stays None if the client disconnects. The answer then reaches nobody.
                last = None
                async with open_unwrapping_nursery() as nursery:
                    nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
                    last = await node.catalogue.averages.last_mean(lookup)
                    nursery.cancel_scope.cancel()
    except RpcError as error:
        await reply(send, REFUSED, _refusal(error), "application/json")
        return
    if last is None:
        await reply(send, 204, "")
        return
    layout, mean = last
    parts = [_header(node, layout, mean), *mean.parts]
    await send_parts(parts, "application/octet-stream", receive, send)


def _refusal(error: RpcError) -> str:
    return json.dumps({"error": {"code": error.code, "message": str(error), "data": error.data}})


def _parameters(query: bytes, kind: type[P]) -> P:
    try:
        lists = parse_qs(query.decode(), keep_blank_values=True, errors="strict")
        values = {name: texts if name == "peers" else texts[-1] for name, texts in lists.items()}
        return msgspec.convert(values, kind, strict=False)
    except (msgspec.ValidationError, ValueError) as error:
        reason = str(error).replace(" - at `$.", " for `")[:200]
        message = f"average has a wrong parameter: {reason}; see: gossipd manual average"
        raise RpcError(Code.AVERAGE_FAILED, message, why="invalid", peers=[]) from None


async def _compute_response(
    node: Node, parameters: Parameters, body: TensorBody, receive: Receive
) -> list[Payload]:
    """Take part in the average, and return the mean as the parts of a safetensors file. The list is
    empty if the client has disconnected. Raises RpcError.
    """
    parts: list[Payload] = []

    async def fill(values: memoryview) -> None:
        """Read the tensors into the memory that `average` has allocated for them. `layout` and
        `nursery` are set below, before `average` calls this.
        """
        # `values` has the tensors in another order than the file, so each is read into its slice.
        await body.read_values([values[place] for place in layout.places_in_file_order])
        # Watching for a disconnect reads from the same connection, so it can begin only now.
        nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)

    with _reporting_failure(node, parameters.key):
        policy = node.catalogue.averages.policy()
        policy.check_sending(is_masked=parameters.masked, is_named=parameters.peers is not None)
        policy.check_size(body.size_bytes)
        request = await _request(node, parameters)
        layout = await _read_layout(body)
        async with open_unwrapping_nursery() as nursery:
            mean = await node.catalogue.averages.average(request, layout, fill)
            parts = [_header(node, layout, mean), *mean.parts]
            nursery.cancel_scope.cancel()
    return parts


def _header(node: Node, layout: Layout, mean: Mean) -> bytes:
    names = {peer: node.catalogue.name_of(peer) for peer in mean.weights}
    ids = sorted(names, key=names.__getitem__)
    metadata = {
        "peers": [names[peer] for peer in ids],
        "ids": ids,
        "weights": [mean.weights[peer] for peer in ids],
        "number": mean.number,
    }
    return layout.header({name: json.dumps(value) for name, value in metadata.items()})


@contextmanager
def _reporting_failure(node: Node, key: str) -> Iterator[None]:
    """Report an AverageFailed of the block as an event, and raise it as an RpcError."""
    try:
        yield
    except AverageFailed as error:
        _release_frames(error)
        node.report("average.failed", {"key": key, "reason": str(error), "peers": error.peers})
        names = sorted(map(node.catalogue.name_of, error.peers))
        raise RpcError(Code.AVERAGE_FAILED, str(error), why=error.why, peers=names) from None


def _release_frames(error: BaseException | None) -> None:
    """Clear the local variables in an error's traceback. Otherwise the tensors in them would stay
    in memory until the next garbage collection.
    """
    while error is not None:
        traceback.clear_frames(error.__traceback__)
        error = error.__context__


async def _request(node: Node, parameters: Parameters) -> Request:
    """Resolve the members' names, and check that a mean is possible. Raises AverageFailed."""
    min_peers = parameters.min_peers
    peers = await _resolve_members(node, parameters.peers, timeout_s=parameters.timeout)
    if parameters.masked:
        if peers is None or not MIN_MEMBERS <= len(peers) <= MAX_MEMBERS:
            text = f"a masked average needs {MIN_MEMBERS} to {MAX_MEMBERS} named members"
            raise AverageFailed("invalid", text, "name them with peers=; this peer counts too")
        if not parameters.weight:
            text = "a member with the weight 0 hides no other member in a masked average"
            raise AverageFailed("invalid", text, "give a positive weight")
        min_peers = max(min_peers, len(peers))  # a masked average needs all named members
    if peers is not None:
        # Blocks and names are read from this peer's state in the network's first job.
        local = node.catalogue.first.local
        if len(peers) < min_peers:
            text = f"min_peers is {min_peers}, but peers= admits only {len(peers)}, with this peer"
            raise AverageFailed("invalid", text, "name more members")
        blocked = set(filter(local.trust.blocks, peers))
        if len(peers - blocked) < min_peers:
            text = f"the owner has blocked {local.names_of(blocked)}, so too few members are left"
            raise AverageFailed("refused", text, "name others, or use gossipctl unblock", blocked)
    return Request(
        key=parameters.key,
        weight=parameters.weight,
        min_peers=min_peers,
        peers=peers,
        is_masked=parameters.masked,
        timeout_s=parameters.timeout,
        grace_s=parameters.grace,
        after=parameters.after,
        keeps_mean=parameters.keep,
    )


async def _resolve_members(
    node: Node, words: Iterable[str] | None, *, timeout_s: float
) -> frozenset[str] | None:
    """Return the ids of the named members and of this peer; None if no members are named.

    It waits for unknown names, because a daemon that has just joined may not know all members yet.
    Raises AverageFailed.
    """
    if words is None:
        return None
    is_live = node.overlay.members.is_live
    with trio.move_on_after(min(timeout_s, LINKING_S)):
        while True:
            names = node.catalogue.member_names()
            try:
                ids = [names.find(word, applies_to=is_live) for word in words]
                return frozenset({node.overlay.my_id, *ids})
            except NameRefused as error:
                reason = str(error)
                candidates = error.candidates
            await node.catalogue.news()
    # The time is over. `candidates` are the members that fit an ambiguous name.
    remedy = "" if candidates else "gossipctl wait can wait until all have joined"
    raise AverageFailed("invalid", reason, remedy, candidates)


async def _read_layout(body: TensorBody) -> Layout:
    """Read the header of the safetensors file in a request's body. Raises AverageFailed,
    NotAdmitted.
    """
    size_bytes = body.size_bytes
    if size_bytes < LENGTH_BYTES:
        raise malformed(f"it has only {size_bytes} bytes")
    length = bytearray(LENGTH_BYTES)
    await body.read_into(memoryview(length))
    header_bytes = int.from_bytes(length, "little")
    data_bytes = size_bytes - LENGTH_BYTES - header_bytes
    if data_bytes < 0:
        raise malformed("its first 8 bytes are not the length of a header")
    if header_bytes > MAX_HEADER_BYTES:
        text = f"the tensors' names and shapes have more than {MAX_HEADER_BYTES:,} bytes"
        raise AverageFailed("too_large", text, "use fewer and larger tensors")
    header = bytearray(header_bytes)
    await body.read_into(memoryview(header))
    layout = Layout(header)
    if layout.size_bytes != data_bytes:
        raise malformed(f"its tensors need {layout.size_bytes:,} bytes, and it has {data_bytes:,}")
    return layout
