"""The control API's methods with which the owner decides whom and what to trust.

`train.block` excludes another peer from this peer's training. `train.allow` lets jobs, which other
members may have submitted, use code or data on this machine. Both decisions hold for all jobs of
this peer.
"""

from __future__ import annotations

from typing import Annotated

from daemon.api.peer_names import peer_named
from daemon.config.checks import check_allowed
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, refused
from daemon.node import Node
from gossipd.api.parameters import PeerName
from gossipd.api.training import AllowedNames, BlockedPeer


@method(
    "train.block", errors=[Code.UNKNOWN_PEER], audit=Audit(shows=("peer",), is_always_possible=True)
)
async def block(node: Node, /, peer: PeerName) -> BlockedPeer:
    """Exclude a peer from this peer's training."""
    names = node.catalogue.member_names(ids=_blocked(node))
    return await _set_blocked(node, peer_named(names, peer), True)


@method("train.unblock", errors=[Code.UNKNOWN_PEER], audit=Audit(shows=("peer",)))
async def unblock(node: Node, /, peer: PeerName) -> BlockedPeer:
    """Include a blocked peer again."""
    blocked = _blocked(node)
    names = node.catalogue.member_names(ids=blocked)
    return await _set_blocked(node, peer_named(names, peer, applies_to=blocked.__contains__), False)


def _blocked(node: Node) -> set[str]:
    return {peer for job in node.catalogue.jobs() for peer in job.local.trust.blocked}


async def _set_blocked(node: Node, peer: str, blocked: bool) -> BlockedPeer:
    if peer == node.overlay.my_id:
        raise RpcError(Code.UNKNOWN_PEER, "a peer cannot block itself")
    for job in node.catalogue.jobs():
        await job.block(peer, blocked)
    return {"peer": peer, "blocked": blocked}


@method("train.allow", errors=[Code.NETWORK_REFUSED], audit=Audit(shows=("names",)))
async def allow(
    node: Node,
    /,
    names: Annotated[list[str], "to add to learner.allow; none to see what is allowed"],
) -> AllowedNames:
    """Let the network's jobs use code, data or downloads of this machine, at once."""
    return await _permit(node, names, True)


@method("train.disallow", errors=[Code.NETWORK_REFUSED], audit=Audit(shows=("names",)))
async def disallow(
    node: Node, /, names: Annotated[list[str], "to remove from learner.allow"]
) -> AllowedNames:
    """Take back train.allow."""
    return await _permit(node, names, False)


async def _permit(node: Node, names: list[str], allowed: bool) -> AllowedNames:
    if wrong := [problem for name in names if (problem := check_allowed(str(name)))]:
        raise refused(wrong[0])
    for job in node.catalogue.jobs():
        now_allowed = await job.spreader.permit(names, allowed=allowed)
    return {"allowed": now_allowed}
