import time

import msgspec
import pytest
import trio

from daemon.identity.credentials import Credentials
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store, StoreFull
from overlay.membership.signatures import MemberSigner
from overlay.membership.table import FORGET_S, Membership
from overlay.wire.entries import Fate, Member, MemberEntry, State
from overlay.wire.messages import CONTROL, Heartbeat, Revoked
from tests.overlay.signed_network import SignedNetwork

ME, A, B = "m" * 52, "a" * 52, "b" * 52


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "state.db")
    yield store
    store.close()


@pytest.fixture
def table(record):
    table = Membership(record(ME))
    for peer in (A, B):
        table.merge(record(peer), 0.0)
    return table


async def test_the_others_are_remembered_as_they_were(store, table):
    await MemberKeeper(store).save(table, "n")
    assert MemberKeeper(store).remembered(None) == [
        Member(table.get(A), State.ALIVE),
        Member(table.get(B), State.ALIVE),
    ]
    assert store.get("network") == "n"
    assert store.get("incarnation") == str(table.me.incarnation)


async def test_only_what_changed_is_written(store, table, record):
    keeper, written = MemberKeeper(store), []
    await keeper.save(table, "n")
    put_members = store.put_members
    store.put_members = lambda rows, gone: written.append((rows, gone)) or put_members(rows, gone)
    store.put = lambda words: written.append(words)
    await keeper.save(table, "n")
    assert written == []
    table.merge(record(A, incarnation=2), 1.0)
    table.judge(Fate(A, 2, State.DEAD), 1.0)
    await keeper.save(table, "n")
    (((peer, row),), gone) = written.pop()
    assert (peer, row["state"], gone) == (A, "dead", [])
    table.forget(1e9)
    await keeper.save(table, "n")
    assert written.pop() == ([], [A])
    assert MemberKeeper(store).remembered(None) == [Member(table.get(B), State.ALIVE)]


async def test_a_former_member_stays_one_over_restarts_until_it_is_back(store, table, record):
    table.judge(Fate(A, 1, State.LEFT), trio.current_time() - 3 * FORGET_S)
    table.forget(1e9)
    await MemberKeeper(store).save(table, "n")
    keeper = MemberKeeper(store)
    assert [member.entry.peer_id for member in keeper.remembered(None)] == [B]
    assert keeper.former() == [(Member(record(A), State.LEFT), pytest.approx(3 * FORGET_S, abs=60))]
    table.merge(record(A), 1e9)  # an old record: it is in the table again, and has still left
    await keeper.save(table, "n")
    assert Member(record(A), State.LEFT) in keeper.remembered(None)
    assert keeper.former() == []


async def test_a_member_whose_known_certificate_has_expired_is_a_former_member(store):
    """Another issuer may have renewed it, so it is still dialled."""
    network = SignedNetwork()
    me, other = network.person(0), network.person(1)
    table = Membership(me.record, signer=me.signer)
    table.merge(other.record, 0.0)
    await MemberKeeper(store).save(table, "n")
    later = MemberSigner(me.key, me.chain, network.authority, clock=lambda: time.time() + 1e7)
    keeper = MemberKeeper(store)
    assert keeper.remembered(later) == []
    assert keeper.former() == [(Member(other.record, State.DEAD), FORGET_S)]


async def test_what_a_full_disk_did_not_take_is_written_later(store, table):
    keeper, put_members = MemberKeeper(store), store.put_members

    def full(rows, gone):
        raise StoreFull("no space left")

    store.put_members = full
    await keeper.save(table, "n")
    store.put_members = put_members
    await keeper.save(table, "n")
    assert len(MemberKeeper(store).remembered(None)) == 2


@pytest.fixture
def founder(tmp_path):
    (tmp_path / "founder").mkdir()
    made = Credentials(tmp_path / "founder")
    made.found()
    return made


async def test_a_signed_record_is_remembered_with_its_certificate(store, table, founder):
    signer = founder.signer()
    signed = signer.entry(MemberEntry(founder.peer_id, "f", ("wss://f:1",), 3, True, -1))
    table.merge(signed, 0.0)
    await MemberKeeper(store).save(table, "n")
    (found,) = [m.entry for m in MemberKeeper(store).remembered(None) if m.entry.chain]
    assert found == signed
    assert signer.knows(found)


async def test_revocations_are_remembered_whoever_said_them(store, table, founder):
    signer, keeper = founder.signer(), MemberKeeper(store)
    own, heard = signer.revocation(A, "told here"), signer.revocation(B, "")
    await keeper.remember_revocations([own])
    assert MemberKeeper(store).revoked(None) == [own]
    table.revoke(own, 0.0)
    table.revoke(heard, 0.0)
    await keeper.save(table, "n")
    assert MemberKeeper(store).revoked(None) == [own, heard]


async def test_a_revocation_is_written_once(store, table, founder):
    signer, keeper, written = founder.signer(), MemberKeeper(store), []
    await keeper.remember_revocations([signer.revocation(A, "")])
    put = store.put_revocations
    store.put_revocations = lambda rows, void: written.append((rows, void)) or put(rows, void)
    again = MemberKeeper(store)
    for revocation in [*again.revoked(None), signer.revocation(B, "")]:
        table.revoke(revocation, 0.0)
    await again.save(table, "n")
    await again.save(table, "n")
    assert [([peer for peer, _ in rows], void) for rows, void in written] == [([B], [])]


async def test_a_revocation_that_a_full_disk_did_not_take_is_written_later(store, table, founder):
    keeper, put = MemberKeeper(store), store.put_revocations

    def full(rows, void):
        raise StoreFull("no space left")

    store.put_revocations = full
    table.revoke(founder.signer().revocation(A, ""), 0.0)
    await keeper.save(table, "n")
    assert store.revocations() == []
    store.put_revocations = put
    await keeper.save(table, "n")
    assert len(store.revocations()) == 1
    store.put_revocations = full
    with pytest.raises(StoreFull):
        await keeper.remember_revocations([founder.signer().revocation(B, "")])


def test_a_revocation_that_cannot_be_read_is_left_out(store, founder):
    good = founder.signer().revocation(A, "")
    rows = [("x", b"\xc1"), ("y", CONTROL.encode(Heartbeat(1)))]
    store.put_revocations([*rows, (A, CONTROL.encode(Revoked((good,))))])
    assert MemberKeeper(store).revoked(None) == [good]


def test_a_row_that_cannot_be_read_is_left_out(store):
    store.put_members([(A, {"state": "alive"}), (B, {"addresses": 3, "state": "x"})], [])
    assert MemberKeeper(store).remembered(None) == []


async def test_a_wrong_clock_deletes_nobody_and_who_is_valid_again_returns(store, monkeypatch):
    """A machine that starts in 1970, or in 2099, until its clock is set."""
    people, clock = SignedNetwork(), [time.time()]
    monkeypatch.setattr(time, "time", lambda: clock[0])
    me, other = people.person("me"), people.person("other")
    signer = MemberSigner(me.key, me.chain, people.authority, clock=lambda: clock[0])
    table = Membership(me.record, signer=signer)
    table.merge(other.record, 0.0)
    await MemberKeeper(store).save(table, "n")
    right = clock[0]
    for wrong in (0.0, right + 1e9):
        clock[0] = wrong
        keeper = MemberKeeper(store)
        assert keeper.remembered(signer) == []
        await keeper.save(alone := Membership(me.record, signer=signer), "n")
        assert keeper.returned(signer) == []
        clock[0] = right
        assert keeper.returned(signer) == [Member(other.record, State.ALIVE)]
        assert keeper.returned(signer) == []
        alone.merge(other.record, 0.0)
        await keeper.save(alone, "n")
        assert len(store.members()) == 1


async def test_who_waits_for_the_clock_is_replaced_by_its_newer_record(store, monkeypatch):
    people, now = SignedNetwork(), time.time()
    me, other = people.person("me"), people.person("other")
    signer = MemberSigner(me.key, me.chain, people.authority, clock=lambda: time.time())
    table = Membership(me.record, signer=signer)
    table.merge(other.record, 0.0)
    await MemberKeeper(store).save(table, "n")
    monkeypatch.setattr(time, "time", lambda: 0.0)
    keeper = MemberKeeper(store)
    assert keeper.remembered(signer) == []
    table = Membership(me.record, signer=signer)
    table.merge(other.says(incarnation=9), 0.0)
    await keeper.save(table, "n")
    monkeypatch.setattr(time, "time", lambda: now)
    assert keeper.returned(signer) == []
    assert [row["incarnation"] for row in store.members()] == [9]


async def test_a_revocation_that_is_over_is_deleted(store, table, founder):
    keeper = MemberKeeper(store)
    revocation = founder.signer().revocation(A, "")
    table.revoke(revocation, 0.0)
    await keeper.save(table, "n")
    table.expire(revocation.end)
    await keeper.save(table, "n")
    assert store.revocations() == []


def test_revocations_of_protocol_version_6_are_read_and_the_founder_signs_those_by_issuers_again(
    store, founder, caplog
):
    def old(peer, subject):
        return msgspec.msgpack.encode(
            ["revoked", [[peer, 5, "why", list(founder.chain), bytes(64), subject]]]
        )

    store.put_revocations([(A, old(A, [])), (B, old(B, [b"a certificate"]))])
    assert [r.peer_id for r in MemberKeeper(store).revoked(None)] == [A]
    assert "does not count any more until the founder's daemon has run" in caplog.text
    found = MemberKeeper(store).revoked(founder.sign_again)
    assert [r.peer_id for r in found] == [A, B]
    assert founder.signer().may_revoke(found[1])
