"""The control API's methods for what the owner trusts in all jobs: peers, and the code and data of
this machine."""

from __future__ import annotations

from typing import Any

from daemon.api.network import peer_named
from daemon.config.checks import check_allowed
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError, refused
from daemon.node import Node


@method("train.block")
async def block(node: Node, /, peer: str) -> dict[str, Any]:
    """Exclude a peer (id, beginning of the id, or name) from this peer's training."""
    return await _set(node, peer, True)


@method("train.unblock")
async def unblock(node: Node, /, peer: str) -> dict[str, Any]:
    """Include a blocked peer again."""
    return await _set(node, peer, False)


async def _set(node: Node, word: str, blocked: bool) -> dict[str, Any]:
    jobs = node.catalogue.jobs()
    peer = peer_named(
        node, word, besides={peer for job in jobs for peer in job.local.trust.blocked}
    )
    if peer == node.overlay.my_id:
        raise RpcError(Code.UNKNOWN_PEER, "a peer cannot block itself")
    for job in jobs:
        await job.block(peer, blocked)
    return {"peer": peer, "blocked": blocked}


@method("train.allow")
async def allow(node: Node, /, names: list[str]) -> dict[str, Any]:
    """Let the network's jobs use code, data or downloads of this machine, at once.

    `names` as in learner.allow, to which they are added. Without names: what is allowed."""
    return await _permit(node, names, True)


@method("train.disallow")
async def disallow(node: Node, /, names: list[str]) -> dict[str, Any]:
    """Take back train.allow."""
    return await _permit(node, names, False)


async def _permit(node: Node, names: list[str], allowed: bool) -> dict[str, Any]:
    if wrong := [problem for name in names if (problem := check_allowed(str(name)))]:
        raise refused(wrong[0])
    for job in node.catalogue.jobs():
        found = await job.spreader.permit(names, allowed=allowed)
    return {"allowed": found}
