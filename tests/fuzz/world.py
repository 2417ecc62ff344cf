"""A small network for fuzz targets: members with keys and certificates, and valid signed messages.

Rules kept here:
- the same seed gives the same network, except for the times in certificates;
- `said` has everything that members signed. If the tested code accepts anything else, this is a
  finding.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Any

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from daemon.job.state.messages import (
    Announce,
    Have,
    JobOffer,
    JobRequest,
    JobState,
    Passed,
    Proof,
    Receipt,
    TrainState,
)
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState
from learner.job.settings import Job
from overlay.enrolment.messages import (
    Accepted,
    Apply,
    Ask,
    Authority,
    Granted,
    JobChunk,
    Refused,
    Renew,
    Shown,
)
from overlay.identity.certificates import Chain, certify, found_authority, request
from overlay.identity.ids import id_of_key
from overlay.identity.keys import key_id, public_bytes
from overlay.membership.signatures import MemberSigner, Signer, seal
from overlay.membership.table import Membership
from overlay.wire.entries import Fate, MemberEntry, State
from overlay.wire.messages import (
    BUCKETS,
    PROTOCOL_VERSION,
    Accusation,
    Clock,
    Heartbeat,
    Hello,
    LinkMessage,
    News,
    Note,
    Refuse,
    Revoked,
    SyncPage,
    SyncRequest,
    Welcome,
)
from overlay.wire.revocation import Revocation


@dataclass(frozen=True, slots=True)
class _Person:
    key: Ed25519PrivateKey
    signer: MemberSigner
    record: MemberEntry


class World:
    """A founder, an issuer, three members, and one more member that the others do not know yet."""

    def __init__(self, seed: int) -> None:
        rng = random.Random(seed)
        keys = [Ed25519PrivateKey.from_private_bytes(rng.randbytes(32)) for _ in range(7)]
        self._authority_key, *people = keys
        self.authority = found_authority(self._authority_key)
        self.network = id_of_key(public_bytes(self._authority_key))
        roles = ("founder", "issuer", "member", "member", "member", "member")
        chains: list[Chain] = []
        for number, (key, role) in enumerate(zip(people, roles, strict=True)):
            by_issuer = number == 3  # so that the issuer can revoke this member
            chain = certify(
                key.public_key(), role,  # type: ignore[arg-type]
                issuer_key=people[1] if by_issuer else self._authority_key,
                issuer=chains[1] if by_issuer else (), authority=self.authority,
            )  # fmt: skip
            chains.append(chain)
        self.people = [
            self._person(key, chain, number)
            for number, (key, chain) in enumerate(zip(people, chains, strict=True))
        ]
        self.table = Membership(self.people[0].record, signer=self.people[0].signer)
        for person in self.people[1:-1]:
            self.table.merge(person.record, 0.0)
        self.newcomer = self.people[-1]
        self._words = self._say()
        self.said = {word for message in self._words for word in words_in(message)}
        self.said |= {person.record for person in self.people}
        self.judge: Signer = self.people[0].signer

    def _person(self, key: Ed25519PrivateKey, chain: Chain, number: int) -> _Person:
        signer = MemberSigner(key, chain, self.authority)
        plain = MemberEntry(
            key_id(key), f"p{number}", (f"wss://127.0.0.1:{4000 + number}",), 1, False, -1
        )
        return _Person(key, signer, signer.entry(plain))

    # Messages.

    def words(self) -> list[LinkMessage]:
        """Signed statements that are true and may be accepted; always the same."""
        return self._words

    def _say(self) -> list[LinkMessage]:
        _, issuer, one, two, three, _ = self.people
        renewed = one.signer.entry(msgspec.structs.replace(one.record, incarnation=2, name="again"))
        dead = Fate(
            two.record.peer_id, 1, State.DEAD,
            tuple(self._testimony(person, two).vote for person in (one, three, issuer)),
        )  # fmt: skip
        left = Fate(three.record.peer_id, 1, State.LEFT, three.signer.goodbye(1))
        doubt = Fate(one.record.peer_id, 2, State.SUSPECT)
        accusations = tuple(self._testimony(person, two) for person in (one, three))
        return [
            News((renewed, self.newcomer.record), (dead, left, doubt), accusations),
            News((self.newcomer.record,), (), (self._testimony(one, three, refused=False),)),
            SyncPage((renewed, self.newcomer.record, two.record), (dead, left)),
            Revoked(
                (
                    issuer.signer.revocation(two.record.peer_id, "a test", two.record),
                    self._by_authority(),
                )
            ),
        ]

    def control_messages(self) -> list[Any]:
        """At least one message of each kind."""
        record, token = self.newcomer.record, bytes(16)
        return [
            *self.words(),
            Hello(PROTOCOL_VERSION, self.network, record, token, token, 5, None),
            Welcome(self.network, record, token, 5),
            Refuse("revoked", "out", None, self._by_authority()),
            Heartbeat(2**64 - 1),
            SyncRequest(tuple(range(BUCKETS))),
            Clock(1_800_000_000),
            Note(b"a note"),
        ]

    def enrol_messages(self) -> list[Any]:
        """One message of each kind."""
        signing_request = request(self.newcomer.key)
        return [
            Authority(self.authority), Apply(bytes(16), signing_request),
            Renew(self.people[2].record.chain, signing_request, None),
            Granted(self.newcomer.record.chain), Refused("used", "the ticket was used"),
            Ask(bytes(16), "heart"), Accepted(), Shown(2, ("lungs",)), JobChunk(b"{}"),
        ]  # fmt: skip

    def notes(self) -> list[Any]:
        """One message of each kind."""
        text, author = Job().to_json(), self.people[2]
        chain, signature = author.signer.word("job", (1, text, 1))
        return [
            JobState(1, "d1"), JobRequest(), JobOffer(1, text, Proof(1, chain, signature)),
            TrainState("1-d1", "training", 1, "layout", "in words", 100),
            Announce("1-d1", 1, "mix", 1), Passed("1-d1", 1, True), Have("1-d1", 1),
            Receipt("1-d1", 1),
            GroupTerms("1-d1", 1, ("a", "b", "c"), ("a", "b"), ("c",), 3, 3),
            SumState("1-d1", Joint(1, 0, "d"), True, Ready(bytes(32), 1.0, (-3, 0)), "m", "g"),
        ]  # fmt: skip

    def _testimony(
        self, observer: _Person, subject: _Person, *, refused: bool = True
    ) -> Accusation:
        peer = subject.record.peer_id
        signature = observer.signer.accusation(peer, 1, refused)
        return Accusation(peer, 1, observer.record.peer_id, refused, signature)

    def _by_authority(self) -> Revocation:
        unsigned = Revocation(self.people[3].record.peer_id, 1, "", (), bytes(64))
        return seal(unsigned, self._authority_key, self.network, chain=())


def words_in(message: object) -> set[Any]:
    """All signed statements in a message, each with its subject. Suspicions are not signed."""
    words: set[Any] = set()
    match message:
        case News() | SyncPage():
            words |= set(message.records)
            for fate in message.fates:
                words |= {(fate.peer_id, fate.state is State.LEFT, vote) for vote in fate.votes}
            if isinstance(message, News):
                words |= {(e.subject, False, e.vote) for e in message.accusations}
        case Revoked():
            words |= set(message.revocations)
    return words
