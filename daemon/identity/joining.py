"""Makes a starting daemon a member of a network.

There are three cases: it is a member already, it redeems a ticket for a certificate, or it founds a
new network and certifies itself.

Rules kept here:
- without a certificate there are no links, except plain links on loopback with `overlay.insecure`.
  A data directory cannot change between the two kinds of network;
- after a ticket was redeemed, only its addresses are used, so the same command line works for later
  starts;
- while a member answers that the ticket's issuer is offline, the peer keeps trying until the ticket
  expires;
- a peer that cannot join gets an error that says what to do, before anything is opened.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable

import trio

from daemon.config.settings import Config
from daemon.identity.credentials import Credentials
from daemon.storage.members import stored_revocations
from daemon.storage.store import Store
from gossipd.system import shell
from overlay.enrolment.messages import Denied, IssuerAway, Unreachable
from overlay.enrolment.protocol import Enrolled, enrol
from overlay.enrolment.tickets import Ticket, is_ticket, read_ticket
from overlay.identity.ids import new_id, short
from overlay.identity.keys import new_key
from overlay.membership.revocations import Revocations
from overlay.transport import proxy
from overlay.transport.websocket import Tcp

log = logging.getLogger("gossipd")

# The ticket's issuer may start later than this peer, for example after a power failure.
ISSUER_TIMEOUT_S = 60.0
RETRY_S = 1.0
# Retry slowly behind a proxy, because each refusal is a line in the log of the institution's IT
# department.
PROXY_RETRY_S = 10.0
# Retries may go on for days, and must stay within a relay's rate limit for one address.
AWAY_RETRY_S = 5.0
ANOTHER = "use another --data-dir"
# The advice for a running peer whose certificate has expired.
NEW_TICKET = "ask an issuer for a ticket (gossipctl invite), then: gossipctl join TICKET"


class CannotJoin(Exception):
    """This peer cannot become a member; the message says why and what to do."""


async def join_network(config: Config, store: Store, credentials: Credentials, tcp: Tcp) -> str:
    """Make this peer a member of the configured network. Returns the network's id, '' for a peer
    with plain links that has yet to join one. Raises CannotJoin or StoreFailed."""
    if credentials.chain and credentials.certified.is_relay:
        raise CannotJoin(f"this data directory is a relay's: run gossipd relay, or {ANOTHER}")
    if config.overlay.insecure:
        return _plain_network_id(config, store, credentials)
    tickets = [read_ticket(entry) for entry in config.overlay.join if is_ticket(entry)]
    ticket_networks = {ticket.network for ticket in tickets}
    if len(ticket_networks) > 1:
        raise CannotJoin("the tickets are of different networks: join one of them")
    if ticket_networks and ticket_networks != {credentials.network}:
        # This peer has no certificate of the ticket's network. If the store names that network,
        # only the certificate is lost. Otherwise this peer must not be in use in another network.
        if ticket_networks != {store.get("network")}:
            _check_unused(store, credentials)
        await _enrol(tickets[0], store, credentials, tcp)
    elif not credentials.chain:  # neither a ticket nor a certificate
        _found_network(config, store, credentials)
    # In the remaining cases, this peer is a member already.
    elif _is_revoked(credentials.peer_id, store):
        # A key change revokes the old id too. If the daemon was killed during one, the next key is
        # on the disk, and `use_next_key` completes the change. Otherwise this peer was excluded.
        if not credentials.use_next_key() and not await _rejoin(tickets, store, credentials, tcp):
            log.warning("this peer was revoked: it has no links; ask for a new ticket")
    elif needs_ticket(credentials, is_revoked=False):  # its certificate has expired
        if not tickets:
            raise _certificate_expired(config)
        await _enrol(tickets[0], store, credentials, tcp)
    elif time.time() >= credentials.certified.expires_at:
        credentials.renew_own()  # this peer is the founder, which needs no ticket
    return credentials.network


def _is_revoked(peer_id: str, store: Store) -> bool:
    # The second list, which is ignored here, has issuers' revocations in an outdated format.
    return peer_id in Revocations(stored_revocations(store)[0])


def _certificate_expired(config: Config) -> CannotJoin:
    today = time.strftime("%Y-%m-%d", time.gmtime())
    return CannotJoin(
        "this peer's certificate has expired: ask an issuer for a ticket (gossipctl"
        " invite) and start with --join TICKET; or set this machine's clock, if it is wrong"
        f" (it says {today}). Your results need no daemon: gossipctl --data-dir"
        f" {shell.quote(str(config.data_dir))} model export FILE, and likewise report and"
        " privacy sent"
    )


def needs_ticket(credentials: Credentials, *, is_revoked: bool) -> bool:
    """Whether a member needs a new ticket to take part in its own network again. The founder never
    does, because it certifies itself.
    """
    has_expired = time.time() >= credentials.certified.expires_at
    return not credentials.is_founder and (is_revoked or has_expired)


def given_addresses(entries: Iterable[str]) -> list[str]:
    """Return the addresses in the entries of `overlay.join`, also those inside tickets."""
    return [
        address
        for entry in entries
        for address in (read_ticket(entry).addresses if is_ticket(entry) else (entry,))
    ]


def seeds(entries: Iterable[str], store: Store) -> tuple[str, ...]:
    """Return the addresses to dial until a member answers: the `given_addresses`, and those of the
    last redeemed ticket.
    """
    return tuple(dict.fromkeys([*given_addresses(entries), *store.get("seeds").split()]))


async def take_ticket(
    ticket: Ticket, store: Store, credentials: Credentials, tcp: Tcp, *, is_revoked: bool = False
) -> None:
    """Redeem a ticket, and become a member of its network. If `is_revoked` is true, a new key is
    used. Raises Denied or Unreachable.
    """
    key = new_key() if is_revoked else credentials.key
    enrolled: Enrolled = await enrol(tcp, ticket, key)
    if enrolled.network != (credentials.network or store.get("network")):
        store.forget_network()
    credentials.take(enrolled, key=key)
    store.put({"network": enrolled.network, "seeds": " ".join(ticket.addresses)})
    log.info("this peer is a member of network %s", short(enrolled.network))


def _plain_network_id(config: Config, store: Store, credentials: Credentials) -> str:
    """Return the id of a network with plain links, as `join_network` does. Raises CannotJoin."""
    if credentials.chain:
        raise CannotJoin(
            f"this data directory belongs to network {short(credentials.network)}, whose links are"
            f" encrypted: leave --insecure out, or {ANOTHER}"
        )
    network = store.get("network")
    return network or ("" if config.overlay.join else new_id())


def _found_network(config: Config, store: Store, credentials: Credentials) -> None:
    if store.get("network"):
        raise CannotJoin(
            "this data directory has no certificate of its network: if its links were plain, add"
            f" --insecure; else ask for a ticket and add --join TICKET; or {ANOTHER}"
        )
    if config.overlay.join:
        raise CannotJoin(
            "to join a network this peer needs a ticket: ask one of its issuers for one (gossipctl"
            " invite) and start with --join TICKET; or, between daemons of this machine, use plain"
            " links with --insecure"
        )
    credentials.found()
    log.info("founded network %s", short(credentials.network))


def _check_unused(store: Store, credentials: Credentials) -> None:
    """Raise CannotJoin if this peer already knows members or a job of its current network."""
    if store.members() or store.get("job_offer") or store.get("job"):
        own_network = short(credentials.network or store.get("network"))
        raise CannotJoin(
            f"this data directory belongs to network {own_network}, not to the ticket's: {ANOTHER}"
        )


async def _rejoin(tickets: list[Ticket], store: Store, credentials: Credentials, tcp: Tcp) -> bool:
    """Make a revoked peer a member again, with a new key. Returns whether that was possible."""
    if credentials.authority_key is not None:  # the founder certifies itself
        key = new_key()
        chain = credentials.certify(key.public_key(), "founder", site=credentials.site)
        credentials.renew(chain, key=key)
        return True
    if not tickets:
        return False
    try:
        await take_ticket(tickets[0], store, credentials, tcp, is_revoked=True)
    except (Denied, Unreachable) as error:
        log.warning("this peer was revoked, and its ticket does not help: %s", error)
        return False
    return True


async def _enrol(ticket: Ticket, store: Store, credentials: Credentials, tcp: Tcp) -> None:
    """Redeem a ticket, and retry while its issuer cannot be reached. Raises CannotJoin."""
    deadline = trio.current_time() + ISSUER_TIMEOUT_S
    last_warning = ""
    while True:
        try:
            return await take_ticket(ticket, store, credentials, tcp)
        except Denied as error:
            raise CannotJoin(f"the ticket is refused: {error}") from None
        except IssuerAway as error:
            left_s = ticket.expires_at - time.time()
            if left_s <= 0:
                reason = "the ticket has expired, and its maker is not online: ask for a new one"
                raise CannotJoin(reason) from None
            # A member, such as a relay, has answered that the issuer is absent. Extend the
            # deadline, so that this peer keeps trying even if that member is unreachable for a
            # while.
            deadline = trio.current_time() + left_s
            warning = f"{error}. This peer keeps trying; ask the ticket's maker to start gossipd"
            wait_s = AWAY_RETRY_S
        except Unreachable as error:
            if trio.current_time() > deadline:
                raise CannotJoin(str(error)) from None
            warning = f"{error}; trying again"
            wait_s = RETRY_S
        if warning != last_warning:
            log.warning("%s", warning)
            last_warning = warning
        await trio.sleep(PROXY_RETRY_S if proxy.last_failure() else wait_s)
