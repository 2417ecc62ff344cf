"""Enrolment, renewal and their refusals, on streams in memory."""

import dataclasses
import random
import time
from contextlib import asynccontextmanager

import msgspec
import pytest
import trio
import trio.testing

from overlay.enrolment import protocol as enrolment
from overlay.enrolment.dialling import LIMIT_S
from overlay.enrolment.messages import (
    ENROL,
    MAX_ENROL_BYTES,
    MAX_OTHERS,
    Apply,
    Ask,
    Denied,
    Granted,
    Refused,
    Renew,
    Unreachable,
)
from overlay.enrolment.preview import TRANSFER_S, Preview, ask_for_job, pass_question_on
from overlay.enrolment.protocol import enrol, serve_enrolment
from overlay.enrolment.tickets import SECRET_BYTES, Ticket
from overlay.identity.certificates import (
    BadCertificate,
    check_chain,
    read_chain,
    read_request,
    request,
)
from overlay.identity.keys import key_id, new_key
from overlay.membership.signatures import MemberSigner
from overlay.transport.tls import Tls, anonymous_context, tls_handshake
from overlay.transport.websocket import (
    ConnectionLost,
    DialRefused,
    HandshakeFailed,
    PeerStream,
    open_client,
    open_server,
)
from overlay.wire.codec import WireError
from overlay.wire.messages import ENROL_PATH
from tests.overlay.authorities import Authority

SECRET = bytes(range(SECRET_BYTES))
ADDRESS = "wss://issuer:1"


class Streams:
    """Replaces `Tcp`: memory streams to the functions in `serving`, by address."""

    def __init__(self, nursery):
        self.serving = {}
        self._nursery = nursery

    async def connect(self, address):
        await trio.lowlevel.checkpoint()
        if address not in self.serving:
            raise DialRefused(f"connection refused by {address}")
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(self.serving[address], theirs)
        return PeerStream(ours)

    def prepare(self, stream):
        """A memory stream has no options."""


class RecordingRegistrar:
    """A registrar that certifies every key, or raises `denial`, and records the requests."""

    def __init__(self, authority, member):
        self.authority = authority.certificate
        self.member = member
        self.requests, self.errors = [], []
        self.denial = self.issuers_grant = None
        self.passed_on = []
        self.preview, self.delay_s = Preview(b"{}"), 0.0
        self.grant = lambda key: authority.certify(key)

    async def admit(self, secret, key):
        self.requests.append((secret, key_id(key)))
        return self._answer(key)

    async def ask_issuers(self, application):
        self.passed_on.append(application)
        if self.issuers_grant is None:
            raise self.denial
        return self.issuers_grant(read_request(application.request))

    async def show_job(self, asked, accept, *, passes_on):
        self.requests.append((asked.secret, asked.job, passes_on))
        if self.denial is not None:
            raise self.denial
        await accept()
        await trio.sleep(self.delay_s)
        return self.preview

    async def renew(self, chain, key, revocation):
        self.requests.append((chain, key_id(key), revocation))
        return self._answer(key)

    def _answer(self, key):
        if self.denial is not None:
            raise self.denial
        return self.grant(key)

    async def serve(self, stream):
        """Serve one connection like the overlay."""
        try:
            connected = await tls_handshake(stream, self.member.contexts.server, server_side=True)
            async with open_server(
                connected.stream, paths=(ENROL_PATH,), max_message_bytes=MAX_ENROL_BYTES
            ) as socket:
                await serve_enrolment(socket, self, connected)
        except (HandshakeFailed, ConnectionLost, WireError) as error:
            self.errors.append(error)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "ours")


@pytest.fixture
def other(tmp_path):
    return Authority(tmp_path / "other")


@pytest.fixture
def registrar(authority):
    return RecordingRegistrar(authority, authority.member("founder"))


@pytest.fixture
def ticket(authority):
    return Ticket(authority.network, (ADDRESS,), SECRET, 2**33)


@pytest.fixture
def run_with_issuer(run, registrar):
    """run_with_issuer(scenario): runs `async def scenario(streams)` where the registrar is open."""

    def run_with_issuer(scenario):
        async def main():
            async with trio.open_nursery() as nursery:
                streams = Streams(nursery)
                streams.serving[ADDRESS] = registrar.serve
                await scenario(streams)
                nursery.cancel_scope.cancel()

        run(main)

    return run_with_issuer


@asynccontextmanager
async def connect(streams, context):
    """A websocket to the registrar, after its first message."""
    plain = await streams.connect(ADDRESS)
    connected = await tls_handshake(plain.stream, context, server_side=False)
    async with open_client(
        connected.stream, host="x", path=ENROL_PATH, max_message_bytes=MAX_ENROL_BYTES
    ) as socket:
        assert isinstance(ENROL.decode(await socket.receive()), enrolment.Authority)
        yield socket


async def receive_all(socket):
    """All messages of the registrar until it closes."""
    messages = []
    try:
        while True:
            messages.append(ENROL.decode(await socket.receive()))
    except ConnectionLost:
        return messages


# With a ticket.


def test_enrolling_with_a_ticket_gives_a_certificate(run_with_issuer, authority, registrar, ticket):
    async def scenario(streams):
        key = new_key()
        enrolled = await enrol(streams, ticket, key)
        assert enrolled.authority == authority.certificate
        assert enrolled.network == authority.network
        made = read_chain(enrolled.chain)
        assert made.peer_id == key_id(key)
        check_chain(enrolled.chain, authority.certificate, made.expires_at - 1)
        assert registrar.requests == [(SECRET, key_id(key))]

    run_with_issuer(scenario)


def test_an_issuer_certified_by_a_founder_can_enrol_peers(
    run_with_issuer, authority, registrar, ticket
):
    issuer = authority.member("issuer")
    registrar.member = issuer
    registrar.grant = lambda key: authority.certify(key, by=issuer)

    async def scenario(streams):
        enrolled = await enrol(streams, ticket, new_key())
        assert read_chain(enrolled.chain).issuers == (issuer.peer_id,)

    run_with_issuer(scenario)


@pytest.mark.parametrize("kind", ["unknown", "used", "expired", "revoked", "role"])
def test_a_refusal_has_its_kind_and_reason(run_with_issuer, registrar, ticket, kind):
    registrar.denial = Denied(kind, "the words for a person")

    async def scenario(streams):
        with pytest.raises(Denied, match="the words for a person") as denied:
            await enrol(streams, ticket, new_key())
        assert denied.value.kind == kind

    run_with_issuer(scenario)


@pytest.mark.parametrize("kind", ["unknown", "role"])
def test_a_member_that_did_not_make_the_ticket_asks_the_issuers(
    run_with_issuer, registrar, ticket, authority, kind
):
    registrar.denial, registrar.issuers_grant = Denied(kind, ""), authority.certify

    async def scenario(streams):
        key = new_key()
        enrolled = await enrol(streams, ticket, key)
        assert read_chain(enrolled.chain).peer_id == key_id(key)
        assert [application.secret for application in registrar.passed_on] == [ticket.secret]

    run_with_issuer(scenario)


def test_the_secret_is_not_sent_to_a_peer_with_another_authority(
    run_with_issuer, registrar, ticket, other
):
    registrar.authority = other.certificate

    async def scenario(streams):
        with pytest.raises(Denied, match=f"{ADDRESS} is not in the ticket's network") as denied:
            await enrol(streams, ticket, new_key())
        assert denied.value.kind == "authority"

    run_with_issuer(scenario)
    assert registrar.requests == []


@pytest.mark.parametrize("shown", [b"", b"nonsense", bytes(1000)])
def test_the_secret_is_not_sent_to_a_peer_with_an_invalid_authority(
    run_with_issuer, registrar, ticket, shown
):
    registrar.authority = shown

    async def scenario(streams):
        with pytest.raises(Denied, match="not in the ticket's network"):
            await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)
    assert registrar.requests == []


def test_the_secret_is_not_sent_to_a_peer_without_a_certificate_of_the_authority(
    run_with_issuer, registrar, ticket, other
):
    """The peer sends the right authority, which is public, but has no certificate from it."""
    registrar.member = other.member("founder")

    async def scenario(streams):
        with pytest.raises(Unreachable, match="that peer's certificate is not of this network"):
            await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)
    assert registrar.requests == []


def test_all_addresses_are_tried_and_all_failures_reported(run_with_issuer, ticket):
    async def scenario(streams):
        both = msgspec.structs.replace(ticket, addresses=("wss://gone:1", ADDRESS))
        assert (await enrol(streams, both, new_key())).chain
        nobody = msgspec.structs.replace(ticket, addresses=("wss://gone:1", "wss://away:1"))
        with pytest.raises(Unreachable) as failed:
            await enrol(streams, nobody, new_key())
        assert "wss://gone:1: connection refused" in str(failed.value)
        assert "wss://away:1: connection refused" in str(failed.value)

    run_with_issuer(scenario)


def test_enrolment_at_a_silent_peer_times_out(run_with_issuer, ticket):
    async def silent(stream):
        async with stream:
            await trio.sleep_forever()

    async def scenario(streams):
        streams.serving[ADDRESS] = silent
        began = trio.current_time()
        with pytest.raises(Unreachable, match="in time"):
            await enrol(streams, ticket, new_key())
        assert trio.current_time() - began <= LIMIT_S

    run_with_issuer(scenario)


def test_a_certificate_for_another_key_is_rejected(run_with_issuer, authority, registrar, ticket):
    registrar.grant = lambda key: authority.certify(new_key().public_key())

    async def scenario(streams):
        with pytest.raises(Unreachable, match="sent a certificate for another key"):
            await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)


def test_a_certificate_of_another_authority_is_rejected(run_with_issuer, other, registrar, ticket):
    registrar.grant = lambda key: other.certify(key)

    async def scenario(streams):
        with pytest.raises(Unreachable, match="sent an invalid certificate"):
            await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)


def test_a_certificate_that_is_not_valid_yet_is_rejected(run_with_issuer, ticket, monkeypatch):
    """The issuer's clock is two weeks ahead of this machine's clock."""
    real = time.time
    monkeypatch.setattr(enrolment.time, "time", lambda: real() - 14 * 86400)

    async def scenario(streams):
        with pytest.raises(Unreachable, match="is not valid yet: compare clocks"):
            await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)


# Renewing.


async def renew(streams, member, authority, *, at=ADDRESS, key=None, revocation=None):
    """Renew the certificate of `member`, for its own key or for `key`."""
    return await enrolment.renew(
        Tls(streams, member.contexts),
        at,
        chain=member.chain,
        key=key or member.key,
        authority=authority.certificate,
        revocation=revocation,
    )


@pytest.mark.parametrize("by", ["the authority", "an issuer"])
def test_a_member_can_renew_for_its_own_key_or_a_new_one(run_with_issuer, authority, registrar, by):
    member = authority.member(by=authority.member("issuer") if by == "an issuer" else None)
    signer = MemberSigner(member.key, member.chain, authority.certificate)
    out = signer.revocation(member.peer_id, "a new key")

    async def scenario(streams):
        for key, gives_up in ((member.key, None), (new_key(), out)):
            chain = await renew(streams, member, authority, key=key, revocation=gives_up)
            assert read_chain(chain).peer_id == key_id(key)
            assert registrar.requests[-1] == (member.chain, key_id(key), gives_up)

    run_with_issuer(scenario)


def test_a_failed_renewal_gives_the_reason(run_with_issuer, authority, registrar):
    member = authority.member()

    async def scenario(streams):
        with pytest.raises(Unreachable, match="wss://gone:1: connection refused"):
            await renew(streams, member, authority, at="wss://gone:1")
        registrar.denial = Denied("revoked", "this peer was revoked")
        with pytest.raises(Denied, match="this peer was revoked"):
            await renew(streams, member, authority)

    run_with_issuer(scenario)


def test_an_invalid_chain_is_refused_with_the_reason(run_with_issuer, authority, registrar):
    registrar.denial = BadCertificate("foreign", "an issuer appointed by an issuer")

    async def scenario(streams):
        with pytest.raises(Denied, match="an issuer appointed by an issuer") as denied:
            await renew(streams, authority.member(), authority)
        assert denied.value.kind == "malformed"

    run_with_issuer(scenario)


def test_a_member_cannot_renew_with_the_chain_of_another(run_with_issuer, authority, registrar):
    member, other = authority.member(), authority.member()

    async def scenario(streams):
        mixed = dataclasses.replace(member, chain=other.chain)
        with pytest.raises(Unreachable, match=ADDRESS):
            await renew(streams, mixed, authority)

    run_with_issuer(scenario)
    assert registrar.requests == []
    assert [str(error) for error in registrar.errors] == [
        "the first message is neither apply nor a renewal of the client's certificate"
    ]


def test_a_client_without_a_certificate_cannot_renew(run_with_issuer, authority, registrar):
    chain = authority.member().chain

    async def scenario(streams):
        async with connect(streams, anonymous_context(authority.certificate)) as socket:
            await socket.send(ENROL.encode(Renew(chain, request(new_key()), None)))
            assert await receive_all(socket) == []

    run_with_issuer(scenario)
    assert registrar.requests == []
    assert [str(error) for error in registrar.errors] == [
        "the first message is neither apply nor a renewal of the client's certificate"
    ]


# Messages of clients without a certificate.


def test_a_connection_accepts_one_request(run_with_issuer, authority, registrar):
    async def scenario(streams):
        async with connect(streams, anonymous_context(authority.certificate)) as socket:
            apply = ENROL.encode(Apply(SECRET, request(new_key())))
            await socket.send(apply)
            await socket.send(apply)
            (answer,) = await receive_all(socket)
            assert isinstance(answer, Granted)

    run_with_issuer(scenario)
    assert len(registrar.requests) == 1


@pytest.mark.parametrize("der", [b"", b"x", bytes(2000), random.Random(3).randbytes(300)])
def test_an_invalid_signing_request_is_refused_with_the_reason(
    run_with_issuer, authority, registrar, der
):
    async def scenario(streams):
        async with connect(streams, anonymous_context(authority.certificate)) as socket:
            await socket.send(ENROL.encode(Apply(SECRET, der)))
            (answer,) = await receive_all(socket)
            assert isinstance(answer, Refused)
            assert (answer.kind, "no signing request" in answer.reason) == ("malformed", True)

    run_with_issuer(scenario)
    assert registrar.requests == []


def test_a_signing_request_with_a_wrong_signature_is_refused(run_with_issuer, authority, registrar):
    der = bytearray(request(new_key()))
    der[-1] ^= 1

    async def scenario(streams):
        async with connect(streams, anonymous_context(authority.certificate)) as socket:
            await socket.send(ENROL.encode(Apply(SECRET, bytes(der))))
            (answer,) = await receive_all(socket)
            assert answer.kind == "malformed"

    run_with_issuer(scenario)
    assert registrar.requests == []


@pytest.mark.parametrize(
    "nonsense",
    [
        b"",
        b"\xc1",
        random.Random(4).randbytes(1000),
        ENROL.encode(Granted((b"x",))),
        ENROL.encode(Refused("used", "no")),
        ENROL.encode(enrolment.Authority(b"mine")),
        bytes(MAX_ENROL_BYTES + 1),
    ],
)
def test_an_invalid_message_ends_the_connection_without_an_answer(
    run_with_issuer, authority, registrar, nonsense
):
    async def scenario(streams):
        async with connect(streams, anonymous_context(authority.certificate)) as socket:
            await socket.send(nonsense)
            assert await receive_all(socket) == []

    run_with_issuer(scenario)
    assert registrar.requests == []
    assert len(registrar.errors) == 1


def test_an_invalid_answer_fails_the_enrolment(run_with_issuer, authority, registrar, ticket):
    def answering(message):
        async def serve(stream):
            try:
                connected = await tls_handshake(
                    stream, registrar.member.contexts.server, server_side=True
                )
                async with open_server(
                    connected.stream,
                    paths=(ENROL_PATH,),
                    max_message_bytes=MAX_ENROL_BYTES,
                ) as socket:
                    await socket.send(ENROL.encode(enrolment.Authority(authority.certificate)))
                    await socket.receive()
                    await socket.send(message)
                    await socket.receive()
            except ConnectionLost:
                pass

        return serve

    async def scenario(streams):
        for message in (b"", b"\xc1", ENROL.encode(enrolment.Authority(b"x")), bytes(50_000)):
            streams.serving[ADDRESS] = answering(message)
            with pytest.raises(Unreachable, match=ADDRESS):
                await enrol(streams, ticket, new_key())

    run_with_issuer(scenario)


def test_the_secret_is_not_shown(ticket):
    assert "secret" not in repr(Apply(SECRET, b"request"))
    with pytest.raises(ValueError, match="a secret has 16 bytes") as caught:
        Apply(b"too short, and said to nobody", b"")
    assert "too short" not in str(caught.value)


# A look at the job.


def test_a_tickets_holder_gets_a_job_of_many_messages(run_with_issuer, registrar, ticket):
    job = random.Random(0).randbytes(5 * MAX_ENROL_BYTES)
    registrar.preview = Preview(job, ("🫁" * 500,) * 64)
    registrar.delay_s = 2 * LIMIT_S  # which holds only until the ticket is accepted

    async def scenario(streams):
        shown = await ask_for_job(streams, ticket, "heart")
        assert (shown.job, len(shown.others)) == (job, MAX_OTHERS)
        assert registrar.requests == [(SECRET, "heart", True)]

    run_with_issuer(scenario)


def test_a_job_that_never_comes_is_given_up(run_with_issuer, registrar, ticket):
    registrar.delay_s = 10 * TRANSFER_S

    async def scenario(streams):
        with pytest.raises(Unreachable), trio.fail_after(TRANSFER_S + 1):
            await ask_for_job(streams, ticket)

    run_with_issuer(scenario)


@pytest.mark.parametrize("shows_our_authority", [False, True])
def test_a_stranger_is_not_asked_for_the_job(
    run_with_issuer, authority, other, ticket, shows_our_authority
):
    stranger = RecordingRegistrar(authority if shows_our_authority else other, other.member())

    async def scenario(streams):
        streams.serving[ADDRESS] = stranger.serve
        with pytest.raises(Unreachable if shows_our_authority else Denied):
            await ask_for_job(streams, ticket)
        assert stranger.requests == []

    run_with_issuer(scenario)


def test_a_question_is_passed_on_only_once(run_with_issuer, authority, registrar):
    async def scenario(streams):
        network, accepted = Tls(streams, authority.member().contexts), []

        async def accept():
            accepted.append(True)

        shown = await pass_question_on(network, ADDRESS, Ask(SECRET, ""), accept)
        assert (shown, accepted) == (registrar.preview, [True])
        assert registrar.requests == [(SECRET, "", False)]

    run_with_issuer(scenario)


def test_a_question_does_not_show_its_secret():
    assert repr(Ask(SECRET, "heart")) == "Ask(…)"
