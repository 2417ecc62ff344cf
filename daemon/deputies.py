"""Gives the network's key to a deputy, so that the network outlives its founder's machine.

The network's key is the authority's private key. With it, the deputy can later certify itself as a
founder (`Credentials.take_over`), so no member has to be invited again.

Rules kept here:
- the key travels in a notice, so a deputy that is away gets it later, from any member;
- a deputy checks that the key is its network's key, and keeps it in `deputy.key` (mode 0600);
- a key cannot be taken back: a peer that has had it can certify members until the network ends.
"""

from __future__ import annotations

import base64
import logging

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from daemon.job.state.topics import DEPUTIES, DEPUTY
from daemon.node import Node
from overlay.identity.certificates import authority_key, read_chain
from overlay.identity.keys import public_bytes
from overlay.identity.sealing import NotForThisKey, seal_for, unseal

log = logging.getLogger("gossipd")

PURPOSE = "gossipd deputy "
RETRY_S = 60.0  # the pause before the next try, if the key could not be stored


def appoint(node: Node, peer: str) -> None:
    """Publish the network's key, encrypted for this member. Only the founder can do this."""
    entry = node.overlay.members.get(peer)
    key = node.credentials.authority_key
    assert entry is not None
    assert key is not None
    network = node.credentials.network
    notices = node.catalogue.notices
    receiver = read_chain(entry.chain).public_key
    sealed = seal_for(receiver, key.private_bytes_raw(), purpose=PURPOSE + network)
    appointed = notices.read_own(DEPUTIES) or {}
    notices.publish(DEPUTIES, appointed | {peer: base64.b64encode(sealed).decode()})


def deputies(node: Node) -> set[str]:
    """Return the ids of the members that have confirmed that they have the key."""
    return set(node.catalogue.notices.read(DEPUTY))


async def take_appointment(node: Node) -> None:
    """Store the key as soon as a founder gives it to this peer, and confirm that to all members.
    Runs until cancelled.
    """
    while True:
        if node.credentials.deputy_key is None:
            try:
                _take_key_if_offered(node)
            except OSError as error:
                log.error("the key of a deputy cannot be stored; it is tried again: %s", error)
                await trio.sleep(RETRY_S)
                continue
        if node.credentials.deputy_key is not None:
            node.catalogue.notices.publish(DEPUTY, True)
        await node.catalogue.news()


def _take_key_if_offered(node: Node) -> None:
    """Decrypt and store the network's key, if a founder's notice has it for this peer."""
    credentials = node.credentials
    me = node.overlay.my_id
    for notice, sealed_keys in node.catalogue.notices.read_signed(DEPUTIES):
        if read_chain(notice.proof.chain).role != "founder":
            continue
        try:
            sealed = base64.b64decode(sealed_keys[me])
            secret = unseal(credentials.key, sealed, purpose=PURPOSE + credentials.network)
            key = Ed25519PrivateKey.from_private_bytes(secret)
        except (KeyError, ValueError, TypeError, NotForThisKey):
            continue
        if public_bytes(key) == authority_key(credentials.authority):
            credentials.become_deputy(key)
            node.report("deputy.appointed", {"from": notice.peer})
            return
