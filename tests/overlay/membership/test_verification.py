"""What of a message is believed: attacks by a member that has a link and says what it likes."""

import msgspec
import pytest

from overlay.membership.signatures import Forged, MemberSigner
from overlay.membership.table import Membership
from overlay.membership.verification import believed
from overlay.wire.entries import Fate, State, Vote
from overlay.wire.messages import BUCKETS, Heartbeat, News, Revoked, SyncPage, SyncRequest


@pytest.fixture
def people(network):
    return [network.person(number) for number in range(6)]


@pytest.fixture
def table(people):
    """The table of the first, who knows all but the last."""
    table = Membership(people[0].record, signer=people[0].signer)
    for person in people[1:5]:
        table.merge(person.record, 0.0)
    return table


@pytest.fixture
def hear(people, table):
    """hear(message): what the first believes of it."""
    return lambda message: believed(message, people[0].signer, table)


@pytest.fixture(params=[News, SyncPage])
def paged(request):
    """paged(records, fates): as news, and as a page of a table."""
    if request.param is SyncPage:
        return lambda records=(), fates=(): SyncPage(tuple(records), tuple(fates))
    return lambda records=(), fates=(): News(tuple(records), tuple(fates), ())


class Suspicious:
    """A signer that may not be asked."""

    def __getattr__(self, name):
        raise AssertionError(f"{name} was checked for nothing")


def seen(*accusations):
    return News((), (), accusations)


# Records.


def test_what_its_author_signed_is_believed(people, hear, paged):
    stranger = people[5]
    newer = people[2].says(incarnation=2, name="renamed")
    message = paged([stranger.record, newer])
    assert hear(message) == message


def test_a_forged_record_costs_the_link(people, hear, paged):
    for forged in (
        msgspec.structs.replace(people[2].record, incarnation=2),
        msgspec.structs.replace(people[5].record, name="other"),
        msgspec.structs.replace(people[5].record, chain=people[4].chain),
        msgspec.structs.replace(people[5].record, chain=(), signature=b""),
        people[4].signer.entry(msgspec.structs.replace(people[5].record)),
        people[4].signer.entry(msgspec.structs.replace(people[2].record, incarnation=9)),
    ):
        with pytest.raises(Forged):
            hear(paged([forged]))


def test_a_record_of_another_network_costs_the_link(signed, hear, paged):
    with pytest.raises(Forged):
        hear(paged([signed.SignedNetwork("other").person(5).record]))


def test_a_word_in_my_own_name_is_checked_too(people, hear, paged):
    with pytest.raises(Forged):
        hear(paged([msgspec.structs.replace(people[0].record, incarnation=7)]))
    earlier_life = people[0].says(incarnation=7)
    assert hear(paged([earlier_life])).records == (earlier_life,)


def test_an_older_record_that_is_played_again_is_no_news(people, table, hear, paged):
    table.merge(people[2].says(incarnation=3), 0.0)
    assert hear(paged([people[2].says(incarnation=2), people[2].record])) == paged()


def test_the_record_of_one_whose_certificate_ended_is_left_out(network, people, table, paged):
    late = MemberSigner(people[0].key, people[0].chain, network.authority, clock=lambda: 1e11)
    assert believed(paged([people[5].record]), late, table) == paged()


def test_nothing_that_the_revoked_say_is_heard(network, people, table, hear, paged):
    table.revoke(network.revocation(people[2].id), 0.0)
    table.revoke(network.revocation(people[5].id), 0.0)
    assert hear(paged([people[2].says(incarnation=9), people[5].record])) == paged()


# Fates.


def test_a_verdict_keeps_the_votes_of_those_who_are_known(people, hear, paged):
    subject = people[1].id
    votes = tuple(person.vote(subject) for person in people[2:6])
    (fate,) = hear(paged(fates=[Fate(subject, 1, State.DEAD, votes)])).fates
    assert fate.votes == votes[:3]  # the last is a stranger


def test_a_voter_may_be_introduced_in_the_same_message(people, hear, paged):
    subject = people[1].id
    votes = (people[5].vote(subject),)
    message = paged([people[5].record], [Fate(subject, 1, State.DEAD, votes)])
    assert hear(message).fates[0].votes == votes


def test_a_voter_that_is_introduced_by_a_forged_record_costs_the_link(people, hear, paged):
    forged = msgspec.structs.replace(people[5].record, name="forged")
    fate = Fate(people[1].id, 1, State.DEAD, (people[5].vote(people[1].id),))
    with pytest.raises(Forged):
        hear(paged([forged], [fate]))


@pytest.mark.parametrize("state", [State.SUSPECT, State.DEAD])
def test_a_vote_in_anothers_name_costs_the_link(people, hear, paged, state):
    subject, liar, victim = people[1].id, people[2], people[3]
    for vote in (
        Vote(victim.id, 1, False, liar.vote(subject).signature),
        Vote(victim.id, 1, True, victim.vote(subject, refused=False).signature),  # made harder
        Vote(victim.id, 1, False, victim.vote(subject, incarnation=0).signature),  # made newer
        Vote(victim.id, 1, False, victim.vote(people[4].id).signature),  # about another
        Vote(victim.id, 1, False, b""),
    ):
        with pytest.raises(Forged):
            hear(paged(fates=[Fate(subject, 1, state, (vote,))]))


def test_a_goodbye_counts_only_from_who_says_it(people, hear, paged):
    goodbye = people[1].goodbye()
    assert hear(paged(fates=[goodbye])) == paged(fates=[goodbye])
    for votes in (
        (),
        people[2].signer.goodbye(1),
        (people[2].vote(people[1].id),),
        people[1].signer.goodbye(2),
        (Vote(people[1].id, 1, True, b""),),
    ):
        with pytest.raises(Forged):
            hear(paged(fates=[Fate(people[1].id, 1, State.LEFT, votes)]))


def test_an_old_goodbye_does_not_serve_in_a_later_life(people, hear, paged):
    with pytest.raises(Forged):
        hear(paged(fates=[Fate(people[1].id, 3, State.LEFT, people[1].goodbye().votes)]))


def test_a_strangers_goodbye_is_left_out_unless_it_is_introduced(people, hear, paged):
    assert hear(paged(fates=[people[5].goodbye()])) == paged()
    message = paged([people[5].record], [people[5].goodbye()])
    assert hear(message) == message


def test_nobody_is_revoked_by_a_fate(people, hear, paged):
    for subject in (people[0], people[1], people[5]):
        with pytest.raises(Forged):
            hear(paged(fates=[Fate(subject.id, 1, State.REVOKED)]))


def test_my_own_goodbye_cannot_be_said_by_others(people, hear, paged):
    with pytest.raises(Forged):
        hear(paged(fates=[Fate(people[0].id, 1, State.LEFT, people[2].signer.goodbye(1))]))


# Testimonies.


def test_a_testimony_is_believed_of_its_author(people, hear):
    pieces = (people[2].accusation(people[1].id), people[3].accusation(people[1].id, refused=True))
    assert hear(seen(*pieces)) == seen(*pieces)


def test_a_strangers_testimony_is_left_out(people, hear):
    piece = people[2].accusation(people[1].id)
    assert hear(seen(people[5].accusation(people[1].id), piece)) == seen(piece)


def test_a_testimony_in_anothers_name_costs_the_link(people, hear):
    piece = people[2].accusation(people[1].id)
    for changes in (
        {"observer": people[3].id}, {"refused": True},
        {"subject": people[4].id}, {"signature": b""},
    ):  # fmt: skip
        with pytest.raises(Forged):
            hear(seen(msgspec.structs.replace(piece, **changes)))


# Revocations.


def test_a_revocation_counts_from_whoever_may_revoke(network, people, hear):
    issuer = network.person("issuer", "issuer")
    allowed = (network.revocation(people[1].id), people[2].signer.revocation(people[2].id, "lost"))
    theirs = network.person("theirs", issuer=issuer)
    by_issuer = issuer.signer.revocation(theirs.id, "why", theirs.record)
    assert hear(Revoked((*allowed, by_issuer))) == Revoked((*allowed, by_issuer))


def test_a_revocation_by_nobody_who_may_costs_the_link(signed, network, people, hear):
    subject = people[1].id
    right = network.revocation(subject)
    for wrong in (
        people[2].signer.revocation(subject, ""),
        signed.SignedNetwork("other").revocation(subject),
        msgspec.structs.replace(right, peer_id=people[3].id),
        msgspec.structs.replace(right, signature=bytes(64)),
    ):
        with pytest.raises(Forged):
            hear(Revoked((wrong,)))


def test_junk_in_the_place_of_certificates_costs_the_link(network, people, table, hear):
    junk = msgspec.structs.replace(people[2].says(incarnation=9), chain=(b"junk",))
    with pytest.raises(Forged):
        hear(News((junk,), (), ()))
    with pytest.raises(Forged):
        hear(
            Revoked((msgspec.structs.replace(network.revocation(people[3].id), chain=(b"junk",)),))
        )


def test_a_revocation_that_is_known_is_no_news(network, people, table):
    table.revoke(network.revocation(people[1].id), 0.0)
    again = Revoked((network.revocation(people[1].id, "again"),))
    assert believed(again, Suspicious(), table) == Revoked(())


# What costs nothing.


def test_what_is_no_news_is_not_checked(people, table):
    subject = people[1].id
    death = Fate(subject, 1, State.DEAD, (people[2].vote(subject), people[3].vote(subject)))
    table.judge(death, 0.0)
    table.judge(people[4].goodbye(), 0.0)
    known = [person.record for person in people[:5]]
    forged = Fate(subject, 1, State.DEAD, (Vote(people[2].id, 1, True, bytes(64)),))
    message = SyncPage(tuple(known), (death, forged, people[4].goodbye()))
    # The records of the dead and of the left stay: they show that the two tables differ.
    assert believed(message, Suspicious(), table).records == (known[1], known[4])


def test_a_members_words_about_its_earlier_incarnations_are_not_checked(people, table, paged):
    """The member can sign as many as it likes, each with another signature."""
    liar = people[4]
    table.merge(liar.says(incarnation=1000), 0.0)
    goodbyes = [Fate(liar.id, n, State.LEFT, liar.signer.goodbye(n)) for n in range(1, 400)]
    accusations = [
        Fate(people[1].id, 1, State.DEAD, (liar.vote(people[1].id, incarnation=0),))
        for _ in range(100)
    ]
    heard = believed(paged(fates=[*goodbyes, *accusations]), Suspicious(), table)
    assert all(fate.votes == () for fate in heard.fates)
    assert {fate.peer_id for fate in heard.fates} == {people[1].id}


def test_other_messages_are_as_they_are(hear):
    for message in (Heartbeat(7), SyncRequest((1,) * BUCKETS)):
        assert hear(message) is message
