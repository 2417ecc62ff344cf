"""How long, and how many, former members are kept."""

import pytest

from overlay.identity.certificates import LIFETIME_S, certify
from overlay.membership import former
from overlay.membership.former import FormerMembers
from overlay.membership.table import FORGET_S, Membership
from overlay.wire.entries import Fate, Member, State


def test_a_former_member_is_kept_while_a_renewed_certificate_could_be_valid(network):
    person, kept = network.person(1), FormerMembers(has_certificates=True)
    kept.add(Member(person.record, State.DEAD), 0.0)
    expires_at = person.signer.certified.expires_at
    assert not kept.end(expires_at + LIFETIME_S)
    assert kept.get(person.id).expires_at == expires_at
    assert kept.end(expires_at + 1.1 * LIFETIME_S)
    assert person.id not in kept


def test_without_certificates_only_the_longest_absences_are_dropped(member, monkeypatch):
    monkeypatch.setattr(former, "MAX_FORMER", 3)
    kept = FormerMembers(has_certificates=False)
    for number in range(5):
        kept.add(Member(member(number), State.DEAD), float(number))
    assert not kept.end(1e12)
    assert [entry.since for entry in kept] == [2.0, 3.0, 4.0]


@pytest.mark.parametrize("is_former", [False, True])
def test_a_new_certificate_brings_an_expired_member_back_in_any_incarnation(network, is_former):
    """After a restore, its incarnation is lower than the one that others have kept."""
    me, returning = network.person(0), network.person(1)
    old_chain = certify(
        returning.key.public_key(),
        "member",
        issuer_key=network.key,
        issuer=(),
        authority=network.authority,
        lifetime_s=-60,
    )
    table = Membership(me.record, signer=me.signer)
    table.merge(network.with_chain(1, returning.key, old_chain).says(incarnation=500), 0.0)
    table.judge(Fate(returning.id, 500, State.DEAD), 0.0)
    table.forget(FORGET_S + 1 if is_former else 1.0)
    record = returning.says(incarnation=300)
    assert table.would_learn(record)
    assert table.merge(record, FORGET_S + 2).appeared
    assert (table.get(returning.id), table.live_count) == (record, 2)
