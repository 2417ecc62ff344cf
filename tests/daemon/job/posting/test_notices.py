"""Notices and orders between real sessions in memory."""

import dataclasses

import pytest
import trio

from daemon.job.posting.left_out import LeftOut
from daemon.job.posting.notice_table import MAX_TOPICS
from daemon.job.posting.notices import PASS_S, Notices
from daemon.job.state.closed_group import ClosedGroup
from daemon.job.state.messages import NOTES, Notice, Proof
from daemon.job.state.topics import FIGURES, GO_ON, PAUSE, REASON, STOP
from overlay.identity.certificates import certify, found_authority
from overlay.identity.keys import key_id, new_key
from overlay.membership.signatures import MemberSigner, NoSigner
from overlay.wire.codec import WireError
from tests.daemon.test_session import linked, training


def texts(peer, topic, run):
    return {notice.peer: notice.text for notice in peer.job.notices.about(topic, run)}


async def a_line(start, names, job):
    """Peers that train, each linked to all others."""
    found = [await start(name) for name in names]
    await linked(*found)
    await found[0].job.spreader.submit(training(job, rounds=10_000))
    for peer in found:
        await peer.until_state("training")
    return found


async def test_a_notice_waits_for_the_last_one_on_its_topic_and_for_no_other(peers):
    async with peers() as start:
        a, b = await start("a"), await start("b")
        await linked(a, b)
        a.job.notices.post(FIGURES.name, "first")
        await trio.sleep(PASS_S / 4)
        a.job.notices.post(FIGURES.name, "second")
        a.job.notices.post(REASON.name, "at once")
        await trio.sleep(PASS_S / 2)
        assert texts(b, REASON.name, "") == {a.id: "at once"}
        assert texts(b, FIGURES.name, "") == {a.id: "first"}
        await trio.sleep(PASS_S)
        assert texts(b, FIGURES.name, "") == {a.id: "second"}


async def test_an_order_reaches_all_peers_and_survives_a_restart(peers, small_job):
    async with peers() as start:
        a, b, c = await a_line(start, "abc", small_job)
        a.job.orders.give(PAUSE)
        for peer in (a, b, c):
            await peer.until(lambda peer=peer: peer.progress.state == "paused")
            assert str(peer.progress.reason) == "for everybody, by a"
        b.vanish()
        await a.until(lambda: b.id not in a.overlay.links)
        b = await start("b")
        await b.until(lambda: b.progress.state == "paused")
        b.job.orders.give(GO_ON)  # in a plain network, everybody may submit jobs
        for peer in (a, b, c):
            await peer.until_state("training")


async def test_stopping_for_all_saves_and_ends_the_learners_until_it_goes_on(peers, small_job):
    async with peers() as start:
        a, b = await a_line(start, "ab", small_job)
        a.job.orders.give(STOP)
        for peer in (a, b):
            await peer.until(lambda peer=peer: peer.progress.state == "stopped")
            assert str(peer.progress.reason) == "for everybody, by a"
            assert peer.progress.checkpoint.round == peer.progress.position.round > 0
        assert a.job.left_out.members() == {}
        a.job.orders.give(GO_ON)
        for peer in (a, b):
            await peer.until_state("training")


async def test_an_owners_own_pause_holds_beside_an_order(peers, small_job):
    async with peers() as start:
        a, b = await a_line(start, "ab", small_job)
        b.job.pause(True)
        a.job.orders.give(PAUSE)
        await a.until(lambda: a.progress.state == "paused")
        a.job.orders.give(GO_ON)
        await a.until(lambda: a.job.left_out.members() == {b.id: "its owner has paused training"})
        assert str(b.progress.reason) == "by this peer's owner"
        b.job.pause(False)
        await b.until_state("training")
        await a.until(lambda: a.job.left_out.members() == {})


async def test_a_reason_reaches_later_members_too_and_is_withdrawn(peers, small_job):
    async with peers() as start:
        a, b = await a_line(start, "ab", small_job)
        await b.job.stop(True)
        why = {b.id: "its owner has stopped training"}
        await a.until(lambda: a.job.left_out.members() == why)
        c = await start("c")
        await c.until(lambda: c.job.left_out.members() == why)
        await b.job.stop(False)
        for peer in (a, c):
            await peer.until(lambda peer=peer: peer.job.left_out.members() == {})


async def test_another_job_forgets_what_was_said_of_the_last_one(peers, small_job):
    async with peers() as start:
        a, b = await a_line(start, "ab", small_job)
        run = a.progress.run
        b.job.notices.post(FIGURES.name, "{}", run=run)
        await a.until(lambda: texts(a, FIGURES.name, run) == {b.id: "{}"})
        await a.job.spreader.submit(dataclasses.replace(small_job, name="another"))
        await b.until(lambda: b.progress.run != run)
        for peer in (a, b):
            assert texts(peer, FIGURES.name, run) == {}


# Who has signed what.


class Overlay:
    """One member with its key, and nobody else."""

    links, my_id = (), ""

    def __init__(self, signer):
        self.signer = signer
        self.members = type("Members", (), {"revocations": {}})()


@pytest.fixture
def members():
    """Two members of one network, as notice boards."""
    authority_key = new_key()
    authority = found_authority(authority_key)

    def member():
        key = new_key()
        chain = certify(
            key.public_key(), "member", issuer_key=authority_key, issuer=(), authority=authority
        )
        return board(MemberSigner(key, chain, authority), key_id(key))

    return member(), member()


def board(signer, me):
    local = type("Local", (), {})()
    local.overlay, local.touch = Overlay(signer), lambda: None
    local.closed_group = ClosedGroup(local.overlay, frozenset)
    local.overlay.my_id = me
    local.progress = type("Progress", (), {"run": "3-b"})()
    local.trust = type("Trust", (), {"blocks": staticmethod(lambda peer: False)})()
    local.store = None  # the topics of these tests are not stored
    return Notices(local)


def posted(notices, text="x", run="3-b"):
    notices.post(FIGURES.name, text, run=run)
    return notices.own(FIGURES.name)


def changed(notice, **fields):
    return Notice(
        **{name: fields.get(name, getattr(notice, name)) for name in notice.__struct_fields__}
    )


def test_a_notice_counts_only_as_its_author_signed_it(members):
    one, other = members
    notice = posted(one)
    other.on_note("n", notice)
    assert [n.text for n in other.about(FIGURES.name, "3-b")] == ["x"]
    later = Proof(notice.proof.at + 1, notice.proof.chain, notice.proof.signature)
    for forged in (
        changed(notice, text="y", proof=later),
        changed(notice, topic=REASON.name),
        changed(notice, peer="a" * 52),
        changed(notice, topic="order", proof=Proof()),
    ):
        with pytest.raises(WireError):
            other.on_note("n", forged)


def test_a_member_cannot_sign_a_notice_in_the_name_of_another(members):
    """The signature is valid and covers the false name."""
    liar, victim = members
    true = posted(victim, "true")
    words = (true.peer, "figures", "3-b", "false", true.proof.at + 1)
    proof = Proof(words[-1], *liar._local.overlay.signer.word("notice", words))
    _, job_signature = liar._local.overlay.signer.word("notice in a job", ("", *words))
    with pytest.raises(WireError, match="in the name of another member"):
        victim.on_note("n", Notice(*words[:-1], proof, job_signature))
    assert list(victim.about("figures", "3-b")) == [true]


def test_the_newest_notice_wins_whatever_the_order_of_arrival(members):
    one, other = members
    first, second = posted(one, "1"), posted(one, "2")
    assert second.proof.at > first.proof.at
    for notice in (second, first):
        other.on_note("n", notice)
    assert [n.text for n in other.about(FIGURES.name, "3-b")] == ["2"]


@pytest.mark.parametrize(
    ("run", "is_kept"), [("3-a", False), ("2-f", False), ("3-c", True), ("4-a", True), ("", True)]
)
def test_notices_of_earlier_runs_are_ignored_and_of_later_ones_kept(members, run, is_kept):
    one, other = members
    one._local.progress.run = run
    other.on_note("n", posted(one, run=run))
    assert bool(list(other.about(FIGURES.name, run))) == is_kept


def test_a_member_has_few_topics():
    notices = board(NoSigner("a"), "a")
    for number in range(3 * MAX_TOPICS):
        notices.on_note("n", Notice("b", f"topic {number}", "", "x", Proof(1)))
    assert len(list(notices.table)) == MAX_TOPICS


def test_a_notice_fits_a_message():
    notice = Notice(
        "b" * 52, FIGURES.name, "3-b", "x" * 32_768, Proof(1, (b"x" * 600,) * 2, b"x" * 64)
    )
    assert NOTES.decode(NOTES.encode(notice)) == notice


def test_without_a_job_nobody_is_left_out():
    empty = type("Board", (), {"posted": None})()
    local = type("Local", (), {"store": {}})()
    assert LeftOut(local, None, empty).members() == {}
