import pytest

from overlay.membership.anti_entropy import AntiEntropy
from overlay.membership.digests import bucket_of
from overlay.membership.neighbours import Neighbourhood
from overlay.membership.table import FORGET_S, Membership
from overlay.membership.view import Knowledge
from overlay.timing import PROFILES
from overlay.wire.entries import Fate, State, Vote
from overlay.wire.messages import BUCKETS, CONTROL, MAX_CONTROL_BYTES, SyncPage, SyncRequest

LAN = PROFILES["lan"]
NOW = 100.0
NEWCOMER = SyncRequest((0,) * BUCKETS)


class Side:
    """One of two peers whose tables are compared."""

    def __init__(self, me, *others):
        self.table = Membership(me)
        self.known = Knowledge(self.table, Neighbourhood("n" * 52, self.table), LAN)
        self.repair = AntiEntropy(self.known, LAN)
        for record in others:
            self.known.learn(record, "", NOW)
        self.forget_what_was_told()

    def forget_what_was_told(self):
        self.known.outbox.flush([], NOW)
        self.known.reports.clear()

    def reported(self):
        return [report.kind for report in self.known.reports]

    def is_telling(self):
        return self.known.outbox.flush(["a third"], NOW) != []

    def answer(self, request):
        """(records, fates) that are sent."""
        pages = self.repair.answer(request)
        return [r for p in pages for r in p.records], [f for p in pages for f in p.fates]


@pytest.fixture
def side(member):
    """side(me, *others): a peer that holds these members by number."""
    return lambda me, *others: Side(member(me), *map(member, others))


@pytest.fixture
def death(id_of):
    """death(number): a death with a vote, which can be forwarded."""
    return lambda number: Fate(id_of(number), 1, State.DEAD, (Vote(id_of(0), 1, True, b""),))


def test_there_is_one_request_per_trip_with_the_digests_of_all_parts(side):
    asking = side(1, 2, 3)
    assert asking.repair.ask(NOW) == SyncRequest(asking.table.digests)
    assert asking.repair.ask(NOW + 0.9 * LAN.trip_s) is None
    assert asking.repair.ask(NOW + 1.1 * LAN.trip_s) == SyncRequest(asking.table.digests)


def test_an_exchange_in_both_directions_makes_two_tables_equal(side):
    one, other = side(0, *range(2, 120)), side(1, *range(60, 200))
    for asking, asked in ((one, other), (other, one)):
        request = asking.repair.ask(NOW)
        for page in asked.repair.answer(request):
            asking.repair.learn(page, "link", NOW)
    assert one.table.digests == other.table.digests
    assert other.repair.answer(SyncRequest(one.table.digests)) == []


def test_only_the_parts_that_differ_are_sent(side, member):
    asked = side(0, *range(2, 200))
    digests = list(asked.table.digests)
    part = bucket_of(member(7).peer_id)
    digests[part] ^= 1
    records, fates = asked.answer(SyncRequest(tuple(digests)))
    assert {bucket_of(record.peer_id) for record in records} == {part}
    assert member(7) in records
    assert fates == []


def test_only_new_peers_get_the_records_of_dead_members(side, member, death):
    asked = side(0, *range(2, 200))
    asked.known.judge([death(7)], "", NOW)
    records, fates = asked.answer(NEWCOMER)
    assert member(7) in records
    assert fates == [death(7)]
    digests = list(asked.table.digests)
    digests[bucket_of(member(7).peer_id)] ^= 1
    records, fates = asked.answer(SyncRequest(tuple(digests)))
    assert member(7) not in records
    assert fates == [death(7)]


def test_a_leave_without_its_signature_is_told_as_a_death_in_this_peers_name(side, member, id_of):
    asked = side(0, 2, 3)
    asked.known.judge([Fate(id_of(2), 1, State.LEFT)], "", NOW)
    records, fates = asked.answer(NEWCOMER)
    assert {record.peer_id for record in records} == {id_of(0), id_of(3)}
    (fate,) = fates
    assert (fate.peer_id, fate.state) == (id_of(2), State.DEAD)
    assert [vote.observer for vote in fate.votes] == [id_of(0)]


def test_a_death_that_this_peer_has_only_read_of_is_not_signed(side, member, id_of):
    asked = side(0, 1)
    asked.repair.learn(SyncPage((member(7),), (Fate(id_of(7), 1, State.DEAD),)), "link", NOW)
    _, (fate,) = asked.answer(NEWCOMER)
    assert fate.votes == ()


def test_a_newcomer_never_takes_one_of_many_dead_members_for_alive(side, death):
    asked, newcomer = side(0, *range(2, 400)), side(1)
    asked.known.judge([death(number) for number in range(4, 400)], "", NOW)
    for page in asked.repair.answer(NEWCOMER):
        assert len(CONTROL.encode(page)) <= MAX_CONTROL_BYTES
        newcomer.repair.learn(page, "link", NOW)
    assert (newcomer.table.live_count, len(newcomer.table.entries())) == (4, 400)
    assert newcomer.reported() == ["member.joined"] * 3


def test_a_neighbours_dead_entry_does_not_bring_a_former_member_back(side, member, death):
    """Otherwise two peers would hand it to each other for ever."""
    asking = side(0, 1, 7)
    asking.known.judge([death(7)], "", NOW)
    asking.known.forget(NOW + FORGET_S + 1)
    asking.repair.learn(SyncPage((member(7),), (death(7),)), "link", NOW + FORGET_S + 2)
    assert asking.table.get(member(7).peer_id) is None


def test_a_neighbour_with_an_earlier_record_of_a_dead_member_is_corrected(side, member, id_of):
    asking = side(0, 1)
    asking.known.learn(member(7, incarnation=4), "", NOW)
    asking.known.judge([Fate(id_of(7), 4, State.DEAD)], "", NOW)
    live = asking.repair.learn(SyncPage((member(1), member(7)), ()), "link", NOW)
    (page,) = asking.repair.corrections(live)
    assert page == SyncPage((member(7, incarnation=4),), (Fate(id_of(7), 4, State.DEAD),))


@pytest.mark.parametrize(("expired", "live"), [({7}, 2), ({0, 7}, 3)])
def test_an_expired_member_that_a_neighbour_lacks_is_dead_unless_the_clock_is_in_doubt(
    side, member, monkeypatch, expired, live
):
    records = [member(number) for number in expired]
    monkeypatch.setattr(Membership, "has_expired", lambda table, record: record in records)
    asked = side(0, 1, 7)
    asked.repair.find_expired(SyncRequest(side(1, 0).table.digests), NOW)
    assert asked.table.live_count == live
    assert asked.reported() == ["member.expired"] * (3 - live)


def test_an_unknown_dead_member_is_stored_but_not_forwarded(side, member, death):
    asking = side(0, 1)
    asking.repair.learn(SyncPage((member(7),), (death(7),)), "link", NOW)
    assert asking.table.state(member(7).peer_id) is State.DEAD
    assert asking.reported() == []
    assert not asking.is_telling()


def test_an_unknown_member_that_refuted_its_death_is_news(side, member, death):
    asking = side(0, 1)
    asking.repair.learn(SyncPage((member(7, incarnation=2),), (death(7),)), "link", NOW)
    assert asking.table.state(member(7).peer_id) is State.ALIVE
    assert asking.reported() == ["member.joined"]
    assert asking.is_telling()


def test_a_death_in_a_table_does_not_replace_a_live_member(side, member, death):
    asking = side(0, 1, 7)
    asking.repair.learn(SyncPage((member(7),), (death(7),)), "link", NOW)
    assert asking.table.state(member(7).peer_id) is State.ALIVE
