"""Runs the command `gossipd relay`, and creates all its parts.

A relay alternates between two states. First it shows a one-time *code*, with which an issuer adds
the relay to its network. Then the relay serves that network.

Rules kept here:
- a relay without a valid certificate shows a code (`overlay.links.adoption`): at its first start,
  after its removal, and when its certificate has expired;
- the relay joins each network with a new key, which waits in the folder `candidate`. The code is
  derived from that key, so it is valid until that folder is deleted;
- the former network is forgotten only when a code is used. A certificate may merely seem expired,
  because the clock is wrong;
- the data directory holds keys, certificates, the member table and revocations, and nothing else.
"""

from __future__ import annotations

import hashlib
import logging
import random
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from daemon.identity.credentials import Credentials
from daemon.identity.joining import ANOTHER, needs_ticket
from daemon.identity.renewal import keep_certificate
from daemon.listening import explain_listen_error, is_free
from daemon.relay.node import RelayNode
from daemon.starting import (
    MAX_INCARNATION_STEP,
    StartFailed,
    allow_many_files,
    open_own_store,
    own_directory,
)
from daemon.storage.members import MemberKeeper, stored_revocations
from daemon.storage.store import Store, StoreFailed
from gossipd.system.files import remove_tree
from gossipd.system.private import make_private_folder
from gossipd.system.signals import STOP, stop_with_console
from overlay.addresses import (
    MAX_OWN_ADDRESSES,
    announced_addresses,
    joined_address,
    split_address,
)
from overlay.enrolment.messages import Denied
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.tickets import SECRET_BYTES
from overlay.identity.keys import KeyUnusable, to_pem
from overlay.links.adoption import Adopt, Candidate, RelayCode, write_code
from overlay.membership.revocations import Revocations
from overlay.runtime import open_overlay
from overlay.timing import PROFILES, Profile
from overlay.transport.tls import Tls
from overlay.transport.websocket import Tcp, open_unwrapping_nursery
from overlay.wire.entries import MemberEntry

log = logging.getLogger("gossipd")

SAVE_MEMBERS_S = 1.0


@dataclass(frozen=True, slots=True)
class RelayOptions:
    """The flags of `gossipd relay`."""

    data_dir: Path
    name: str
    listen: str  # as host:port
    advertise: tuple[str, ...]  # the addresses that others are told; empty for this machine's own
    # The name of the failure detector's time constants; '' for the profile of the member that adds
    # the relay.
    profile: str
    connections: int  # the most connections that it forwards at a time


@dataclass(frozen=True, slots=True)
class Listening:
    """Tells the user that a relay accepts connections. `peer` is its id. It has either the id of
    its `network`, or a `code` with which a network can add it.
    """

    peer: str
    listen: str
    addresses: tuple[str, ...]
    network: str | None = None
    code: str | None = None


async def run_relay(options: RelayOptions, ready: Callable[[Listening], None]) -> None:
    """Run a relay until SIGTERM or SIGINT. Raises AlreadyRunning or StartFailed."""
    allow_many_files()
    stop_with_console()
    with trio.open_signal_receiver(*STOP) as signals:
        async with open_unwrapping_nursery() as nursery:
            nursery.start_soon(serve_networks, options, ready)
            await anext(signals)
            nursery.cancel_scope.cancel()


async def serve_networks(options: RelayOptions, ready: Callable[[Listening], None]) -> None:
    """Run a relay until cancelled; `ready` is called whenever it gets a code or a network."""
    folder = options.data_dir
    not_a_relay = StartFailed(f"{folder} belongs to a peer that is no relay: {ANOTHER}")
    with own_directory(folder), ExitStack() as stack:
        try:
            credentials = Credentials(folder)
            # `chain` is empty without a certificate, and `certified` is what the certificate says.
            if credentials.chain and not credentials.certified.is_relay:
                # Check this before the store is opened, because opening may convert its format.
                raise not_a_relay
            store = stack.enter_context(closing(open_own_store(folder)))
            if not credentials.chain and store.get("network"):
                raise not_a_relay  # a peer of an insecure network has a network, but no certificate
            while True:
                if _needs_code(store, credentials):
                    await _wait_for_network(options, store, credentials, ready)
                remove_tree(folder / "candidate", ignore_errors=True)  # the code is used up
                await _serve_network(options, store, credentials, ready)
        except OSError as error:
            reason = explain_listen_error(error, options.listen, "--listen")
            raise StartFailed(f"cannot start: {reason}") from error
        except (StoreFailed, KeyUnusable) as error:
            raise StartFailed(f"cannot start: {error}") from error


def _needs_code(store: Store, credentials: Credentials) -> bool:
    """Whether the relay has no usable certificate. Logs the cause if it had one."""
    if not credentials.chain:
        return True
    if credentials.peer_id in Revocations(stored_revocations(store)[0]):
        log.warning("this relay was removed from its network; a network can add it with the code")
        return True
    if time.time() >= credentials.certified.expires_at:
        log.warning(
            "this relay's certificate has expired: add it again with the code; or set this"
            " machine's clock, if it is wrong, and restart the relay"
        )
        return True
    return False


async def _wait_for_network(
    options: RelayOptions,
    store: Store,
    credentials: Credentials,
    ready: Callable[[Listening], None],
) -> None:
    """Show a code, and return when an issuer has used it."""
    folder = options.data_dir / "candidate"
    make_private_folder(folder)
    new_identity = Credentials(folder)
    if not new_identity.chain:
        # TLS needs some certificate. Founding a network of its own gives the key a self-signed one.
        new_identity.found()
    # The secret is derived from the key, so that a restart shows the same code.
    key_digest = hashlib.sha256(b"gossipd relay code" + to_pem(new_identity.key)).digest()
    secret = key_digest[:SECRET_BYTES]

    def keep(offer: Adopt) -> None:
        """Store the certificate that an issuer offers, in place of the former network."""
        try:
            store.forget_network()
            store.put({"network": "", "profile": offer.profile})
            credentials.take(Enrolled(offer.authority, offer.chain), key=new_identity.key)
        except (OSError, StoreFailed) as error:
            raise Denied("storage", f"it cannot store its certificate: {error}") from None

    # Listen until an issuer proves that it has the code. `Candidate` then calls `keep`.
    candidate = Candidate(new_identity.peer_id, secret, new_identity.contexts().server, keep)
    async with open_unwrapping_nursery() as nursery:
        listen = partial(Tcp().listen, scheme="wss")
        address = await nursery.start(listen, _listen_address(options, store), candidate.accept)
        addresses = _announced(options, store, address)
        code = write_code(RelayCode(new_identity.peer_id, addresses, secret))
        ready(Listening(new_identity.peer_id, address, addresses, code=code))
        await candidate.adopted.wait()
        nursery.cancel_scope.cancel()


async def _serve_network(
    options: RelayOptions,
    store: Store,
    credentials: Credentials,
    ready: Callable[[Listening], None],
) -> None:
    """Be a member until this relay is removed or its certificate expires."""
    signer = credentials.signer()
    keeper = MemberKeeper(store)
    transport = Tls(Tcp(), credentials.contexts())
    # With a random step in the incarnation, two relays with copies of one data directory notice
    # each other.
    incarnation = int(store.get("incarnation", "0")) + 1 + secrets.randbelow(MAX_INCARNATION_STEP)
    given_name = options.name or store.get("name")
    store.put({"incarnation": str(incarnation), "name": given_name})
    name = given_name or f"relay-{credentials.peer_id[:4]}"
    async with open_overlay(
        MemberEntry(
            credentials.peer_id, name, addresses=(), incarnation=incarnation, learner=False, part=-1
        ),
        partial(
            RelayNode, credentials=credentials, keeper=keeper, signer=signer, transport=transport
        ),
        network_id=credentials.network,
        listen=_listen_address(options, store),
        advertise=options.advertise,
        network=transport,
        profile=PROFILES.get(options.profile or store.get("profile"), Profile()),
        rng=random.Random(),
        remembered=keeper.remembered(signer),
        former=keeper.former(),
        revoked=keeper.revoked(None),
        signer=signer,
    ) as node:
        overlay = node.overlay
        overlay.limit_relaying(options.connections)
        addresses = _announced(options, store, overlay.address)
        overlay.describe_me(addresses=addresses)
        ready(Listening(overlay.my_id, overlay.address, addresses, network=overlay.network_id))
        async with open_unwrapping_nursery() as nursery:
            nursery.start_soon(keep_certificate, node)  # renews it
            # `needs_ticket` is true once this relay is revoked or its certificate has expired.
            while not needs_ticket(credentials, is_revoked=node.is_revoked(overlay.my_id)):
                await keeper.save(overlay.table, overlay.network_id)
                await trio.sleep(SAVE_MEMBERS_S)
            nursery.cancel_scope.cancel()
        # Store the revocations, so that `_needs_code` sees this relay's own.
        await keeper.remember_revocations(overlay.table.revocations.all())


def _listen_address(options: RelayOptions, store: Store) -> str:
    """Return the address to listen at. If the configured port is 0, the last start's port is used
    if it is free, because the members know that port.
    """
    host, port = split_address(options.listen)
    last_port = int(store.get("port", "0"))
    if not port and is_free(host, last_port):
        port = last_port
    return joined_address(host, port)


def _announced(options: RelayOptions, store: Store, listens: str) -> tuple[str, ...]:
    """Store the port of the address `listens` for the next start, and return the addresses that
    others should dial."""
    store.put({"port": str(split_address(listens)[1])})
    return (options.advertise or announced_addresses(listens))[:MAX_OWN_ADDRESSES]
