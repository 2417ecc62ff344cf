"""Whose word is whose: what is signed is believed of its author alone, in its own network."""

import msgspec
import pytest

from overlay.identity.certificates import read_chain
from overlay.identity.ids import SIGNATURE_BYTES
from overlay.membership.signatures import Forged, MemberSigner, NoSigner
from overlay.wire.entries import Fate, State, Vote


@pytest.fixture
def me(network):
    return network.person("me")


@pytest.fixture
def other(network):
    return network.person("other", issuer=network.person("issuer", "issuer"))


@pytest.fixture
def foreigner(signed):
    return signed.SignedNetwork("other").person("me")


def test_a_notary_belongs_to_the_authoritys_network(network, me):
    assert me.signer.network == network.id
    assert me.signer.certified.peer_id == me.id


def test_a_record_is_signed_with_the_chain_that_makes_its_owner_a_member(me, other):
    assert me.record.chain == me.chain
    assert len(me.record.signature) == SIGNATURE_BYTES
    assert other.signer.knows(me.record)
    assert me.signer.knows(other.record)


@pytest.mark.parametrize(
    "changes",
    [
        {"name": "other"}, {"addresses": ("ws://elsewhere:1",)}, {"incarnation": 2},
        {"learner": False}, {"part": 3}, {"signature": bytes(64)}, {"signature": b""},
    ],
)  # fmt: skip
def test_a_changed_record_is_forged(me, other, changes):
    with pytest.raises(Forged):
        other.signer.knows(msgspec.structs.replace(me.record, **changes))


def test_a_record_with_anothers_certificate_is_forged(me, other):
    stolen = other.signer.entry(me.record)  # signed by other, with other's chain
    with pytest.raises(Forged):
        me.signer.knows(stolen)
    for chain in (other.chain, (), other.chain[:1]):
        with pytest.raises(Forged):
            me.signer.knows(msgspec.structs.replace(me.record, chain=chain))


def test_a_stolen_id_is_forged(network, signed, me, other):
    """The right authority's certificate with another key, which signs in the name of `me`."""
    thief = msgspec.structs.replace(other.record, peer_id=me.id, name="me")
    with pytest.raises(Forged):
        me.signer.knows(other.signer.entry(thief))


def test_a_record_of_another_network_is_forged(me, foreigner):
    assert foreigner.signer.knows(foreigner.record)
    with pytest.raises(Forged):
        me.signer.knows(foreigner.record)


def test_who_is_not_a_member_now_is_not_known(network, me):
    certified = read_chain(me.chain)
    for now in (certified.begins_at - 1.0, certified.expires_at):
        at_that_time = MemberSigner(me.key, me.chain, network.authority, clock=lambda now=now: now)
        assert not at_that_time.knows(me.record)


def test_a_renewed_certificate_is_used_from_then_on(network, me):
    signer = MemberSigner(me.key, me.chain, network.authority)
    newer = network.person("me", "issuer")
    newer_chain = network.person("me").chain
    signer.renew(newer_chain)
    assert signer.entry(me.record).chain == newer_chain
    assert newer.chain != newer_chain


@pytest.mark.parametrize("refused", [True, False])
def test_a_testimony_is_its_observers_alone(me, other, id_of, refused):
    vote = me.vote(id_of(9), incarnation=3, refused=refused)
    assert other.signer.vouches(id_of(9), vote, me.record)
    assert not other.signer.vouches(id_of(9), vote, other.record)
    assert not other.signer.vouches(id_of(8), vote, me.record)
    for changes in ({"incarnation": 4}, {"refused": not refused}, {"signature": bytes(64)}):
        changed = msgspec.structs.replace(vote, **changes)
        assert not other.signer.vouches(id_of(9), changed, me.record)
    assert not other.signer.vouches(id_of(9), Vote(me.id, 3, refused, b""), me.record)


def test_a_testimony_of_another_network_is_none(me, foreigner, signed, network, id_of):
    """The same key in two networks: what it says in one does not serve in the other."""
    vote = Vote(me.id, 1, True, foreigner.signer.accusation(id_of(9), 1, True))
    assert foreigner.key.private_bytes_raw() == me.key.private_bytes_raw()
    assert not me.signer.vouches(id_of(9), vote, me.record)


def test_a_goodbye_is_the_members_own_and_of_one_life(me, other):
    assert other.signer.has_left(me.record, me.goodbye())
    later = Fate(me.id, 2, State.LEFT, me.goodbye().votes)
    assert not other.signer.has_left(me.record, later)
    forged = Fate(me.id, 1, State.LEFT, other.signer.goodbye(1))
    assert not other.signer.has_left(me.record, forged)
    for votes in ((), me.goodbye().votes * 2):
        assert not other.signer.has_left(me.record, Fate(me.id, 1, State.LEFT, votes))
    dead = Fate(me.id, 1, State.DEAD, me.goodbye().votes)
    assert not other.signer.has_left(me.record, dead)


def test_no_signature_serves_another_purpose(me, other):
    """A accusation against oneself is no goodbye, and a goodbye no accusation."""
    accusation = me.signer.accusation(me.id, 1, True)
    votes = (Vote(me.id, 1, True, accusation),)
    assert not other.signer.has_left(me.record, Fate(me.id, 1, State.LEFT, votes))
    assert not other.signer.vouches(me.id, me.goodbye().votes[0], me.record)


def test_only_revocations_by_those_who_may_are_accepted(network, me, other):
    issuer = network.person("issuer", "issuer")
    theirs = network.person("theirs", issuer=issuer)
    assert me.signer.may_revoke(issuer.signer.revocation(theirs.id, "why", theirs.record))
    assert not me.signer.may_revoke(issuer.signer.revocation(me.id, "why", me.record))
    assert not me.signer.may_revoke(me.signer.revocation(other.id, "", other.record))


def test_plain_links_believe_every_word_and_revoke_nobody(network, member, id_of):
    signer = NoSigner(id_of(0))
    assert signer.entry(member(0)) == member(0)
    assert signer.knows(member(1))
    assert signer.accusation(id_of(1), 1, True) == b""
    assert signer.goodbye(3) == (Vote(id_of(0), 3, True, b""),)
    assert signer.vouches(id_of(1), Vote(id_of(2), 1, True, b""), member(2))
    assert signer.has_left(member(1), Fate(id_of(1), 1, State.LEFT))
    assert not signer.may_revoke(network.revocation(id_of(1)))
