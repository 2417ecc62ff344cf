import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.addresses import MAX_ADDRESSES
from overlay.identity.certificates import MAX_CERTIFICATE_BYTES
from overlay.identity.ids import MAX_CHAIN, SIGNATURE_BYTES
from overlay.membership.broadcast import (
    ENTRIES_PER_PAGE,
    ENTRY_BURST,
    ENTRY_INTERVAL_S,
    ITEMS_PER_PAGE,
    KIND_BYTES,
    MAX_DELAY,
    Outbox,
    entry_bytes,
    fate_bytes,
    pages,
    revocation_pages,
)
from overlay.wire.entries import MAX_INCARNATION, MAX_NAME, MAX_VOTES, Fate, State, Vote
from overlay.wire.messages import CONTROL, MAX_CONTROL_BYTES, Accusation, News, Revoked, SyncPage
from overlay.wire.revocation import MAX_REASON, Revocation

pytestmark = pytest.mark.quick

INTERVAL_S = 0.05
LAST = MAX_INCARNATION - 1
SIGNATURE = bytes(SIGNATURE_BYTES)
CHAIN = (bytes(MAX_CERTIFICATE_BYTES),) * MAX_CHAIN


@pytest.fixture
def outbox():
    return Outbox(INTERVAL_S)


@pytest.fixture
def fate(id_of):
    """fate(number, state=…, incarnation=1)"""
    return lambda number, state=State.DEAD, incarnation=1: Fate(id_of(number), incarnation, state)


@pytest.fixture
def saw(id_of):
    """saw(observer, subject, refused=False): a accusation, by numbers."""
    return lambda observer, subject, refused=False: Accusation(
        id_of(subject), 1, id_of(observer), refused
    )


@pytest.fixture
def revocation(id_of):
    """revocation(number, **changes): a fixed one."""

    def revocation(number, *, reason="", chain=()):
        return Revocation(id_of(number), LAST, reason, chain, SIGNATURE)

    return revocation


def told(outbox, *links, now=0.0):
    """(records, fates, accusations) for each link at a flush."""
    result = {link: ((), (), ()) for link in links}
    for link, news in outbox.flush(links, now):
        records, fates, accusations = result[link]
        result[link] = (records + news.records, fates + news.fates, accusations + news.accusations)
    return result


# Pages.


def full(member, number):
    """A record at the limits of all its fields."""
    return member(
        number,
        name="𝄞" * MAX_NAME,
        addresses=("𝄞" * 256,) * MAX_ADDRESSES,
        incarnation=LAST,
        part=2**31 - 1,
        chain=CHAIN,
        signature=SIGNATURE,
    )


def fully_doomed(id_of, number, votes=MAX_VOTES):
    """A fate at the limits of all its fields, but for the number of its votes."""
    voters = tuple(Vote(id_of(n), LAST, True, SIGNATURE) for n in range(votes))
    return Fate(id_of(number), LAST, State.REVOKED, voters)


def fully_seen(id_of, number):
    """A accusation at the limits of all its fields."""
    return Accusation(id_of(number), LAST, id_of(0), True, SIGNATURE)


@given(
    sizes=st.lists(st.integers(0, MAX_ADDRESSES), max_size=40),
    fates=st.integers(0, 300),
    accusations=st.integers(0, 300),
)
def test_pages_contain_every_item_once_and_in_order(member, id_of, sizes, fates, accusations):
    records = [
        member(n, addresses=("x" * 256,) * size, name="é" * size) for n, size in enumerate(sizes)
    ]
    fates = [Fate(id_of(1), n, State.DEAD) for n in range(fates)]
    accusations = [Accusation(id_of(1), n, id_of(2), True) for n in range(accusations)]
    cut = pages(records, fates, accusations)
    assert [record for page in cut for record in page.records] == records
    assert [fate for page in cut for fate in page.fates] == fates
    assert [piece for page in cut for piece in page.accusations] == accusations
    assert all(page.records or page.fates or page.accusations for page in cut)
    assert all(len(CONTROL.encode(page)) <= MAX_CONTROL_BYTES for page in cut)


@pytest.mark.parametrize("count", [1, 3, 4, 6, 7, 9])
def test_pages_fit_a_control_message_with_every_field_at_its_limit(member, id_of, count):
    records = [full(member, number) for number in range(count)]
    fates = [fully_doomed(id_of, n) for n in range(60)]
    accusations = [fully_seen(id_of, n) for n in range(2 * ITEMS_PER_PAGE + 1)]
    cut = pages(records, fates, accusations)
    sizes = [len(CONTROL.encode(page)) for page in cut]
    assert 0.6 * MAX_CONTROL_BYTES < max(sizes) <= MAX_CONTROL_BYTES
    assert sum(len(page.records) for page in cut) == count
    assert [fate for page in cut for fate in page.fates] == fates
    assert [piece for page in cut for piece in page.accusations] == accusations


sizes = st.integers(0, 9)
sized = st.lists(st.tuples(sizes, st.sampled_from([0, 1, 255, 256, 2048])), max_size=40)


@given(records=sized, votes=st.lists(st.integers(0, MAX_VOTES), max_size=300), seen=st.just(300))
def test_pages_of_signed_items_fit_a_control_message(member, id_of, records, votes, seen):
    signed = [
        member(
            n, name="", addresses=("x" * 200,) * min(count, MAX_ADDRESSES), incarnation=LAST,
            chain=(bytes(size),) * MAX_CHAIN, signature=SIGNATURE,
        )
        for n, (count, size) in enumerate(records)
    ]  # fmt: skip
    fates = [fully_doomed(id_of, n, count) for n, count in enumerate(votes)]
    cut = pages(signed, fates, [fully_seen(id_of, n) for n in range(seen)])
    assert [record for page in cut for record in page.records] == signed
    assert max(len(CONTROL.encode(page)) for page in cut) <= MAX_CONTROL_BYTES
    for page in pages(signed, fates):
        assert len(CONTROL.encode(SyncPage(page.records, page.fates))) <= MAX_CONTROL_BYTES


@pytest.mark.parametrize("votes", range(MAX_VOTES + 1))
def test_the_size_of_a_fate_is_never_underestimated(id_of, votes):
    fate = fully_doomed(id_of, 9, votes)
    size = len(CONTROL.encode(SyncPage((), (fate,)))) - len(CONTROL.encode(SyncPage((), ())))
    assert size <= fate_bytes(fate) <= size + 8 * (votes + 1)


@pytest.mark.parametrize(("reason", "chain"), [("", ()), ("𝄞" * MAX_REASON, CHAIN)])
def test_pages_of_revocations_fit_a_control_message(revocation, reason, chain):
    revoked = [revocation(n, reason=reason, chain=chain) for n in range(300)]
    cut = revocation_pages(revoked)
    assert [one for page in cut for one in page.revocations] == revoked
    assert max(len(CONTROL.encode(page)) for page in cut) <= MAX_CONTROL_BYTES
    assert revocation_pages([]) == []


def test_the_largest_records_fit_a_page_of_a_table(member):
    for page in pages([full(member, number) for number in range(9)]):
        assert len(CONTROL.encode(SyncPage(page.records, page.fates))) <= MAX_CONTROL_BYTES


def test_a_page_has_a_maximum_number_of_records(member):
    records = [member(number) for number in range(2 * ENTRIES_PER_PAGE + 5)]
    cut = pages(records)
    assert [len(page.records) for page in cut] == [ENTRIES_PER_PAGE, ENTRIES_PER_PAGE, 5]


def test_records_come_before_the_fates_about_them(member, fate):
    records = [member(number) for number in range(ENTRIES_PER_PAGE + 1)]
    first, second = pages(records, [fate(0)], [])
    assert (first.fates, second.fates) == ((), (fate(0),))


def test_without_news_there_is_no_page():
    assert pages([]) == []


@given(
    name=st.text(st.characters(codec="utf-8"), max_size=MAX_NAME).filter(str.isprintable),
    addresses=st.lists(
        st.builds(str.__mul__, st.sampled_from(["x", "é", "𝄞"]), st.integers(0, 256)),
        max_size=MAX_ADDRESSES,
    ),
    incarnation=st.sampled_from([0, 127, 2**16, 2**32, LAST]),
    part=st.sampled_from([-1, 0, 300, 2**31 - 1]),
    chain=st.sampled_from([(), CHAIN[:1], CHAIN]),
    signature=st.sampled_from([b"", SIGNATURE]),
)
def test_the_size_of_a_record_is_never_underestimated(member, addresses, **fields):
    record = member(0, addresses=tuple(addresses), **fields)
    empty = len(CONTROL.encode(SyncPage((), ())))
    size = len(CONTROL.encode(SyncPage((record,), ()))) - empty
    assert size <= entry_bytes(record) <= size + 24 + 2 * len(addresses)
    assert entry_bytes(record) <= 2 * KIND_BYTES


# When.


def test_without_news_no_flush_is_due(outbox, member):
    assert outbox.due_at() == math.inf
    assert outbox.flush(["a"], 5.0) == []
    outbox.add_entry(member(1), "")
    outbox.flush(["a"], 6.0)
    assert outbox.due_at() == math.inf


@pytest.mark.parametrize("kind", ["record", "fate", "accusations", "revocation"])
def test_after_a_pause_news_is_sent_at_once(outbox, member, fate, saw, revocation, kind):
    match kind:
        case "record":
            outbox.add_entry(member(1), "a")
        case "fate":
            outbox.add_fates([fate(1)], "a")
        case "accusations":
            outbox.add_accusations([saw(1, 2)], "a")
        case "revocation":
            outbox.add_revocation(revocation(1), "a")
    assert outbox.due_at() <= 0.0
    assert len(outbox.flush(["b"], 0.0)) == 1


@pytest.mark.parametrize(
    ("pieces", "intervals"), [(0, 1.0), (1, 1 + 1 / 128), (128, 2.0), (300, 1 + 300 / 128),
                              (384, MAX_DELAY), (2000, MAX_DELAY)],
)  # fmt: skip
@pytest.mark.parametrize("kind", ["fates", "accusations"])
def test_the_next_flush_waits_longer_after_a_large_batch(
    outbox, fate, saw, pieces, intervals, kind
):
    if kind == "fates":
        outbox.add_fates([fate(number) for number in range(pieces)], "")
    elif pieces:
        outbox.add_accusations([saw(n, n + 1) for n in range(pieces)], "")
    outbox.flush(["a"], 10.0)
    outbox.add_fates([fate(5000)], "")
    assert outbox.due_at() == pytest.approx(10.0 + intervals * INTERVAL_S)


# What and to whom.


def test_all_news_is_sent_once_to_every_link(outbox, member, fate, saw):
    outbox.add_entry(member(1), "")
    outbox.add_fates([fate(2), fate(3, State.SUSPECT)], "")
    outbox.add_accusations([saw(4, 5)], "")
    everything = ((member(1),), (fate(2), fate(3, State.SUSPECT)), (saw(4, 5),))
    assert told(outbox, "a", "b") == {"a": everything, "b": everything}
    assert outbox.flush(["a", "b"], 1.0) == []


def test_a_message_is_news(outbox, fate):
    outbox.add_fates([fate(1)], "")
    assert outbox.flush(["a"], 0.0) == [("a", News((), (fate(1),), ()))]


def test_news_is_not_sent_back_to_its_source(outbox, member, fate, saw):
    outbox.add_entry(member(1), "a")
    outbox.add_fates([fate(2)], "b")
    outbox.add_accusations([saw(3, 4)], "a")
    outbox.add_accusations([saw(5, 6)], "b")
    assert told(outbox, "a", "b", "c") == {
        "a": ((), (fate(2),), (saw(5, 6),)),
        "b": ((member(1),), (), (saw(3, 4),)),
        "c": ((member(1),), (fate(2),), (saw(3, 4), saw(5, 6))),
    }


def test_a_link_without_news_gets_no_message(outbox, fate):
    outbox.add_fates([fate(1)], "a")
    assert outbox.flush(["a"], 0.0) == []


def test_the_source_of_a_fate_still_gets_the_waiting_record(outbox, member, fate):
    outbox.add_entry(member(1), "a")
    outbox.add_fates([fate(1)], "b")
    for link, (records, fates, _) in told(outbox, "b", "c", "d").items():
        assert records == (member(1),), link
        assert fates == (fate(1),), link


def test_a_refutation_replaces_the_suspicion(outbox, member, fate):
    outbox.add_fates([fate(1, State.SUSPECT)], "a")
    outbox.add_entry(member(1, incarnation=2), "b")
    assert told(outbox, "a", "b", "c") == {
        "a": ((member(1, incarnation=2),), (), ()),
        "b": ((), (), ()),
        "c": ((member(1, incarnation=2),), (), ()),
    }


def test_an_older_record_does_not_replace_a_fate(outbox, member, fate):
    """It refutes nothing: the fate is still valid and must be sent."""
    outbox.add_fates([fate(1, State.DEAD, incarnation=3)], "a")
    outbox.add_entry(member(1, incarnation=2), "a")
    (_, fates, _) = told(outbox, "b")["b"]
    assert fates == (fate(1, State.DEAD, incarnation=3),)


def test_a_newer_record_replaces_the_older_one_and_is_sent_to_its_source(outbox, member):
    outbox.add_entry(member(1), "a")
    outbox.add_entry(member(1, incarnation=2), "b")
    assert told(outbox, "a", "b") == {
        "a": ((member(1, incarnation=2),), (), ()),
        "b": ((), (), ()),
    }


def test_a_member_that_changes_its_record_all_the_time_is_passed_on_once_a_second(outbox, member):
    """Each change floods the network. Only the newest record counts."""
    sent, now = [], 0.0
    for change in range(1, 2001):
        now = change / 100
        outbox.add_entry(member(3, incarnation=change), "")
        if now >= outbox.due_at():
            sent += [(now, news.records[0]) for _, news in outbox.flush(["a"], now)]
    assert ENTRY_BURST <= len(sent) <= ENTRY_BURST + 20 / ENTRY_INTERVAL_S + 1
    now = outbox.due_at()
    assert now < 20 + 2 * ENTRY_INTERVAL_S
    [(_, news)] = outbox.flush(["a"], now)
    assert news.records[0].incarnation == 2000
    assert outbox.due_at() == math.inf


def test_a_record_does_not_wait_if_its_member_died(outbox, member, fate):
    for change in range(1, 2 * ENTRY_BURST):
        outbox.add_entry(member(3, incarnation=change), "")
        outbox.flush(["a"], change * INTERVAL_S)
    outbox.add_entry(member(3, incarnation=500), "")
    outbox.add_fates([fate(3, incarnation=500)], "")
    [(_, news)] = outbox.flush(["a"], 2 * ENTRY_BURST * INTERVAL_S)
    assert (news.records, news.fates) == (
        (member(3, incarnation=500),),
        (fate(3, incarnation=500),),
    )


def test_other_news_does_not_wait_for_a_record_that_changes_all_the_time(outbox, member, fate):
    for change in range(1, 2 * ENTRY_BURST):
        outbox.add_entry(member(3, incarnation=change), "")
        outbox.flush(["a"], change * INTERVAL_S)
    now = 2 * ENTRY_BURST * INTERVAL_S
    outbox.add_entry(member(3, incarnation=500), "")
    outbox.add_entry(member(4), "")
    outbox.add_fates([fate(5)], "")
    assert outbox.due_at() <= now
    [(_, news)] = outbox.flush(["a"], now)
    assert (news.records, news.fates) == ((member(4),), (fate(5),))


def test_a_death_replaces_a_suspicion_and_is_sent_to_its_source(outbox, fate):
    outbox.add_fates([fate(1, State.SUSPECT)], "a")
    outbox.add_fates([fate(1)], "b")
    assert told(outbox, "a", "b") == {"a": ((), (fate(1),), ()), "b": ((), (), ())}


@pytest.mark.parametrize(
    ("state", "kept"), [(State.SUSPECT, True), (State.DEAD, False), (State.LEFT, False)]
)
def test_a_verdict_replaces_its_evidence_but_a_suspicion_does_not(outbox, fate, saw, state, kept):
    outbox.add_accusations([saw(1, 9), saw(2, 8)], "a")
    outbox.add_fates([fate(9, state)], "")
    (_, _, accusations) = told(outbox, "b")["b"]
    assert accusations == ((saw(1, 9), saw(2, 8)) if kept else (saw(2, 8),))


def test_a_revocation_is_sent_once_to_every_link_except_its_source(outbox, revocation, fate):
    outbox.add_revocation(revocation(1), "a")
    outbox.add_revocation(revocation(2), "")
    outbox.add_fates([fate(3)], "")
    everything = [Revoked((revocation(1), revocation(2))), News((), (fate(3),), ())]
    assert outbox.flush(["a", "b"], 0.0) == [
        ("a", Revoked((revocation(2),))),
        ("a", News((), (fate(3),), ())),
        *(("b", message) for message in everything),
    ]
    assert outbox.due_at() == math.inf
