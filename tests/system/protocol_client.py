"""Join a gossipd network, print its live members as JSON, and leave.

Usage: python protocol_client.py TICKET

Written from protocol.md alone; it imports nothing of gossipd. It verifies records, but takes
its neighbour's word for fates and revocations. A peer that stays must verify those too.
"""

import base64
import hashlib
import json
import os
import socket
import ssl
import sys
import tempfile
import time
from collections import namedtuple
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit

import msgpack
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from wsproto import ConnectionType, WSConnection, events

VERSION = 26
HEARTBEAT_S = 0.25
TIMEOUT_S = 30
ATTEMPTS = 5
ISSUERS = ("founder", "issuer")
STATES = ("alive", "suspect", "dead", "left")

Record = namedtuple("Record", "peer_id name addresses incarnation learner part chain signature")
Revocation = namedtuple(
    "Revocation",
    "peer_id at reason chain signature subject ends_at successor consent",
    defaults=(None, 0, "", b""),
)


class ProtocolError(Exception):
    """A final refusal, or something that does not verify."""


def require(condition, reason):
    if not condition:
        raise ProtocolError(reason)


def id_of(owner):
    """Return the id of a certificate or a private key."""
    digest = hashlib.sha256(owner.public_key().public_bytes_raw()).digest()
    return base64.b32encode(digest).decode().rstrip("=").lower()


def role_of(certificate):
    """Return founder, issuer, member or relay."""
    subject = {attribute.oid: attribute.value for attribute in certificate.subject}
    if subject.get(NameOID.TITLE) == "relay":
        return "relay"
    return subject.get(NameOID.ORGANIZATIONAL_UNIT_NAME)


def statement(purpose, network, words):
    """Return the bytes that a signature covers."""
    return msgpack.packb([f"gossipd {purpose} 1", network, *words])


def short_hash(text):
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")


def read_ticket(ticket):
    """Return the network's id, its addresses and the secret."""
    try:
        data = base64.urlsafe_b64decode(ticket.removeprefix("gossipd-ticket-") + "==")
    except ValueError as error:
        raise ProtocolError("the ticket is damaged") from error
    body = data[:-4]
    check = hashlib.sha256(b"gossipd ticket" + body).digest()[:4]
    require(check == data[-4:], "the ticket is damaged")
    fields = msgpack.unpackb(body)
    require(fields[0] == "1", "the ticket has an unknown format")
    return fields[1:4]


def tls_context(authority):
    """Verify servers against the authority, or not at all if it is None."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    if authority is None:
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority.public_bytes(Encoding.DER))
    return context


def member_context(authority, key, chain):
    """Also present our own chain, which ssl reads only from a file."""
    context = tls_context(authority)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "member.pem")
        path.write_text(pem + "".join(map(ssl.DER_cert_to_PEM_cert, chain)), encoding="ascii")
        context.load_cert_chain(path)
    return context


def dial(address):
    url = urlsplit(address)
    return socket.create_connection((url.hostname, url.port), TIMEOUT_S)


class Link:
    """Msgpack messages on a websocket over TLS."""

    def __init__(self, tcp, context, path):
        # With a duplicate, the TCP connection outlives this session, as forwarding needs.
        self.tls = context.wrap_socket(tcp.dup())
        self.server = x509.load_der_x509_certificate(self.tls.getpeercert(binary_form=True))
        self.websocket = WSConnection(ConnectionType.CLIENT)
        self.partial = b""
        self.write(events.Request(host="gossipd", target=path, subprotocols=["gossipd.1"]))
        require(isinstance(self.read(), events.AcceptConnection), f"{path} was rejected")

    def write(self, event):
        self.tls.settimeout(TIMEOUT_S)
        self.tls.sendall(self.websocket.send(event))

    def read(self, timeout_s=TIMEOUT_S):
        """Return the next websocket event."""
        self.tls.settimeout(timeout_s)
        while (event := next(self.websocket.events(), None)) is None:
            data = self.tls.recv(65536)
            if not data:
                raise ConnectionError("the server hung up")
            self.websocket.receive_data(data)
        return event

    def send(self, *message):
        self.write(events.BytesMessage(msgpack.packb(message)))

    def receive(self, timeout_s=TIMEOUT_S):
        """Return the next message."""
        while True:
            event = self.read(timeout_s)
            if isinstance(event, events.CloseConnection):
                raise ConnectionError(f"the server closed the link: {event.code} {event.reason}")
            if isinstance(event, events.Ping):
                self.write(event.response())
            if isinstance(event, events.BytesMessage):
                self.partial += event.data
                if event.message_finished:
                    message = msgpack.unpackb(self.partial)
                    self.partial = b""
                    return message

    def expect(self, wanted):
        """Return the fields of the next message, which must have this tag."""
        tag, *fields = self.receive()
        if tag in ("refuse", "refused"):
            error = ConnectionError if fields[0] in ("busy", "away", "duplicate") else ProtocolError
            raise error(f"refused ({fields[0]}): {fields[1]}")
        require(tag == wanted, f"expected {wanted}, but got {tag}")
        return fields

    def finish(self):
        """Close the websocket and wait, so that no TCP reset discards our last message."""
        self.write(events.CloseConnection(1000))
        with suppress(ConnectionError):
            while not isinstance(self.read(), events.CloseConnection):
                pass

    def close(self):
        """Drop the session, without a close frame or a close_notify."""
        self.tls.close()


def fetch_authority(address, network):
    """Get the authority's certificate from a server that we cannot verify yet."""
    with dial(address) as tcp, closing(Link(tcp, tls_context(None), "/enrol")) as link:
        authority = x509.load_der_x509_certificate(link.expect("authority")[0])
    if id_of(authority) != network:
        raise ConnectionError("the server belongs to another network")
    return authority


def apply(link, secret, key):
    """Trade the secret for a chain."""
    require(role_of(link.server) in ISSUERS, "the server is not an issuer")
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, None)
    link.send("apply", secret, request.public_bytes(Encoding.DER))
    return link.expect("granted")[0]


def enrol(address, authority, secret, key):
    """Get a chain from this server, or from the issuer to which it forwards us."""
    context = tls_context(authority)
    with dial(address) as tcp:
        with closing(Link(tcp, context, "/enrol")) as link:
            link.expect("authority")
            if role_of(link.server) in ISSUERS:
                return apply(link, secret, key)
            link.send("forward")
            link.expect("forwarded")
        with closing(Link(tcp, context, "/enrol")) as link:
            link.expect("authority")
            return apply(link, secret, key)


def verify(record, authority):
    """Check a record's chain and signature, and return its role.

    Dates are not checked, since the record of a departed member may outlive its certificate.
    """
    chain = [x509.load_der_x509_certificate(der) for der in record.chain]
    require(len(chain) in (1, 2), "a chain has a wrong length")
    require(id_of(chain[0]) == record.peer_id, "a record has another member's chain")
    role = role_of(chain[0])
    if len(chain) == 2:
        require(role in ("member", "relay"), "only a member can have a chain of two")
        require(role_of(chain[1]) in ISSUERS, "a certificate is not from an issuer")
    try:
        for certificate, issuer in pairwise([*chain, authority]):
            certificate.verify_directly_issued_by(issuer)
        signed = statement("record", id_of(authority), record[:-1])
        chain[0].public_key().verify(record.signature, signed)
    except (InvalidSignature, ValueError) as error:
        raise ProtocolError(f"the record of {record.peer_id} does not verify") from error
    return role


class Table:
    """What we know of the members, by id."""

    def __init__(self, authority):
        self.authority = authority
        self.members = {}
        self.states = {}  # (incarnation, index in STATES): the greater pair wins
        self.revocations = {}

    def add_record(self, record):
        role = verify(record, self.authority)
        peer = record.peer_id
        if peer not in self.states or record.incarnation > self.states[peer][0]:
            self.members[peer] = {"peer": peer, "name": record.name, "role": role}
            self.states[peer] = (record.incarnation, STATES.index("alive"))

    def update(self, tag, fields):
        """Apply a message, if it is about membership."""
        if tag in ("sync", "news"):
            for record in fields[0]:
                self.add_record(Record(*record))
            for peer, incarnation, state, *_ in fields[1]:
                if peer in self.states:
                    self.states[peer] = max(self.states[peer], (incarnation, STATES.index(state)))
        elif tag == "revoked":
            for struct in fields[0]:
                revocation = Revocation(*struct)
                self.revocations[revocation.peer_id] = revocation

    def live(self):
        """Return the incarnation of each live member."""
        return {
            peer: incarnation
            for peer, (incarnation, state) in self.states.items()
            if STATES[state] in ("alive", "suspect") and peer not in self.revocations
        }

    def digest(self):
        digest = 0
        for peer, incarnation in self.live().items():
            digest ^= short_hash(f"{peer}/{incarnation}")
        for peer, revocation in self.revocations.items():
            digest ^= short_hash(f"revoked/{peer}/{revocation.successor}/{revocation.ends_at}")
        return digest


def synchronise(link, table):
    """Fill the table until a heartbeat shows the same digest."""
    link.send("sync?", [0] * 64)
    next_heartbeat = time.monotonic()
    deadline = next_heartbeat + TIMEOUT_S
    while (now := time.monotonic()) < deadline:
        if now >= next_heartbeat:
            link.send("hb", table.digest())
            next_heartbeat = now + HEARTBEAT_S
        try:
            tag, *fields = link.receive(next_heartbeat - now)
        except TimeoutError:
            continue
        table.update(tag, fields)
        if tag == "hb" and fields[0] == table.digest():
            return
    raise TimeoutError("the member tables still differ")


def visit(address, authority, key, chain):
    """Link, fetch the table and leave. Return the live members."""
    network = id_of(authority)
    peer = id_of(key)
    incarnation = int(time.time())  # higher at each attempt, which refutes a suspicion
    words = [peer, "client", ["wss://127.0.0.1:0"], incarnation, False, -1, chain]
    record = Record(*words, key.sign(statement("record", network, words)))
    table = Table(authority)
    table.add_record(record)
    context = member_context(authority, key, chain)
    with dial(address) as tcp, closing(Link(tcp, context, "/control")) as link:
        instance = os.urandom(16)
        link_id = os.urandom(16)
        link.send("hello", VERSION, network, record, instance, link_id, table.digest(), None)
        welcome = link.expect("welcome")
        server = Record(*welcome[1])
        require(welcome[0] == network, "the server belongs to another network")
        require(server.peer_id == id_of(link.server), "the server sent another member's record")
        table.add_record(server)
        synchronise(link, table)
        goodbye = key.sign(statement("goodbye", network, [peer, incarnation]))
        vote = [peer, incarnation, True, goodbye]
        link.send("news", [], [[peer, incarnation, "left", [vote]]], [])
        link.finish()
    return [table.members[member] for member in sorted(table.live())]


def at_any(addresses, step, *arguments):
    """Take a step at the first address that works; try again after passing failures."""
    failures = {}
    for attempt in range(ATTEMPTS):
        time.sleep(attempt)
        for address in addresses:
            try:
                return step(address, *arguments)
            except OSError as error:
                failures[address] = f"{address}: {error}"
    raise ProtocolError("\n".join(failures.values()))


def main():
    if len(sys.argv) != 2:
        sys.exit("usage: python protocol_client.py TICKET")
    key = Ed25519PrivateKey.generate()
    try:
        network, addresses, secret = read_ticket(sys.argv[1])
        authority = at_any(addresses, fetch_authority, network)
        chain = at_any(addresses, enrol, authority, secret, key)
        members = at_any(addresses, visit, authority, key, chain)
    except ProtocolError as error:
        sys.exit(str(error))
    print(json.dumps(members))


if __name__ == "__main__":
    main()
