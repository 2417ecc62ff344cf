"""Peers in memory whose data directory is set back, without `gossipd restore`."""

import shutil
import time
from dataclasses import replace

import msgspec
import pytest
import trio

from daemon.catalogue import STORED, Terms
from daemon.job.posting import notices
from daemon.job.state.topics import MARK, TOTALS, WITHDRAWAL
from daemon.storage.stale_state import EPSILON_UNKNOWN
from overlay.enrolment.messages import Denied
from overlay.wire.codec import WireError
from tests.daemon.job.posting.test_notice_signatures import unbound

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

NEVER = {"approve": "never"}
NO_LEARNER = {"enabled": False}


def take_snapshot(peer):
    folder = peer.config.data_dir
    shutil.copytree(folder, folder.with_suffix(".snapshot"))


async def restarted(start, peer, *, is_set_back=False, **arguments):
    """End a peer, and start it again; from its snapshot if it `is_set_back`."""
    folder = peer.config.data_dir
    peer.vanish()
    await trio.sleep(1)
    if is_set_back:
        shutil.rmtree(folder)
        folder.with_suffix(".snapshot").rename(folder)
    return await start(peer.config.node.name, **arguments)


def endless(job):
    return replace(job, training=replace(job.training, rounds=100_000))


@pytest.mark.parametrize("has_slow_notices", [False, True])
async def test_a_withdrawal_holds_again_before_anything_is_sent(
    peers, small_job, monkeypatch, has_slow_notices
):
    monkeypatch.setattr(notices, "MAX_FLOODED", 0)  # as in a large network
    async with peers() as start:
        a = await start("a", job=endless(small_job), work_s=2)
        b = await start("b", learner=NEVER, work_s=2)
        await b.until(lambda: b.progress.position.round > 1)
        take_snapshot(b)
        await b.call("job.withdraw")
        await trio.sleep(2)
        delayed = []

        def delay_notes(peer):
            monkeypatch.setattr(peer.catalogue, "note", lambda *note: delayed.append(note))

        prepare = delay_notes if has_slow_notices else None
        b = await restarted(start, b, is_set_back=True, learner=NEVER, prepare=prepare)
        await trio.sleep(5)
        for note in delayed:
            type(b.catalogue).note(b.catalogue, *note)
        await trio.sleep(10)
        assert b.job.board.withdrawal == "withdrawn"
        assert b.id in a.progress.withdrawals
        assert not b.local.bytes_sent
        (event,) = b.saw("store.set_back")
        assert "deleted may be back" in event["reason"]
        assert "job approve" not in event["reason"]


async def test_a_used_ticket_is_cancelled_and_a_new_one_stays(peers):
    async with peers(certified=True) as start:
        founder = await start("founder")
        ticket = (await founder.call("network.invite"))["ticket"]
        take_snapshot(founder)
        member = await start("member", ticket=ticket)
        await trio.sleep(5)
        founder = await restarted(start, founder, is_set_back=True, by=member)
        await founder.until(lambda: founder.saw("store.set_back"))
        with pytest.raises(Denied, match="cancelled"):
            await start("second", ticket=ticket, by=founder)
        await founder.call("network.invite")
        await trio.sleep(5)
        founder = await restarted(start, founder, by=member)
        await trio.sleep(5)
        assert len(await founder.call("network.tickets")) == 1


@pytest.mark.parametrize("change", ["block", "token", "allow"])
async def test_a_lost_decision_shows_even_after_a_newer_mark(peers, change):
    async with peers() as start:
        a = await start("a")
        b = await start("b")
        await b.call("token.issue", name="ann")
        await b.job.spreader.permit(["own.csv"], allowed=True)
        await b.until(lambda: b.overlay.links)
        take_snapshot(b)
        if change == "block":
            await b.job.block("another peer", True)
        elif change == "token":
            await b.call("token.revoke", name="ann")
        else:
            await b.job.spreader.permit(["own.csv"], allowed=False)
        await trio.sleep(5)
        lost = a.job.notices.table.get((b.id, MARK.name))

        def sign_newer_mark(peer):
            peer.job.notices.post(MARK.name, "newer", after=lost.proof.at)

        b = await restarted(start, b, is_set_back=True, prepare=sign_newer_mark)
        await b.until(lambda: b.job.board.is_restored)
        assert await b.call("token.list") == []
        assert not b.job.board.limits.allowed
        assert b.store.get(EPSILON_UNKNOWN)


async def test_a_set_back_ends_the_pages_of_named_tokens(peers, monkeypatch):
    holders = []
    monkeypatch.setattr(
        "gossipd_study.application.StudyApplication.on_token_revoked",
        lambda _, holder: holders.append(holder),
    )
    async with peers() as start:
        peer = await start("a")
        await peer.call("token.issue", name="ann")
        peer.catalogue.snapshots.on_unknown_signature(int(time.time()))
        assert holders == ["token ann"]


async def test_a_founder_meets_its_own_later_job(peers, small_job):
    async with peers(certified=True) as start:
        founder = await start("founder", job=small_job, learner=NO_LEARNER)
        member = await start("member", learner=NO_LEARNER)
        await trio.sleep(5)
        take_snapshot(founder)
        await founder.job.submit(small_job)
        await trio.sleep(5)
        founder = await restarted(start, founder, is_set_back=True, by=member, learner=NO_LEARNER)
        await founder.until(lambda: founder.job.run == member.job.run)
        assert "restored from a backup or snapshot" in founder.job.board.unapproved


async def test_a_withdrawal_from_a_further_job_holds_all_jobs(peers, small_job):
    async with peers() as start:
        a = await start("a", job=small_job)
        b = await start("b")
        await a.catalogue.add(replace(small_job, name="second"), Terms())
        await b.until(lambda: len(b.catalogue.shown()) == 2)
        joined = await b.catalogue.join(b.catalogue.shown()[1], Terms(joined=True))
        take_snapshot(b)
        await b.call("job.withdraw", about=joined)
        await trio.sleep(5)
        b = await restarted(start, b, is_set_back=True)
        await trio.sleep(5)
        first, second = b.catalogue.shown()
        assert (first.board.is_restored, second.board.withdrawal) == (True, "withdrawn")
        await b.call("job.approve", run=first.run)
        b = await restarted(start, b)
        await trio.sleep(5)
        assert not b.job.board.unapproved


async def test_a_restart_is_no_restore_even_if_a_neighbour_has_older_words(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        b = await start("b")
        await b.until(lambda: b.overlay.links)
        earlier = []
        for text in ("withdrawn", "", "declined", ""):
            b.job.notices.post(WITHDRAWAL.name, text)
            earlier.append(b.job.notices.own(WITHDRAWAL.name))
        b = await restarted(start, b)
        await trio.sleep(5)
        for notice in earlier:
            b.job.notices.on_note(a.id, notice)
        forged = a.job.notices.signed(MARK.name, "forged")
        with pytest.raises(WireError):
            b.job.notices.on_note(a.id, msgspec.structs.replace(forged, peer=b.id))
        assert not b.saw("store.set_back")


@pytest.mark.parametrize("topic", [MARK, WITHDRAWAL, TOTALS], ids=lambda topic: topic.name)
async def test_a_notice_that_returns_in_another_job_is_no_restore(peers, small_job, topic):
    async with peers(certified=True) as start:
        founder = await start("founder", learner=NO_LEARNER)
        second = await founder.catalogue.add(replace(small_job, name="second"), Terms())
        founder.job.notices.post(topic.name, "a word")
        second.notices.on_note("a Byzantine member", unbound(founder.job.notices.own(topic.name)))
        assert not founder.saw("store.set_back")


async def test_a_crash_while_a_job_is_added_is_no_restore(peers, small_job):
    async with peers(certified=True) as start:
        founder = await start("founder", learner=NO_LEARNER)
        member = await start("member", learner=NO_LEARNER)
        await founder.catalogue.add(replace(small_job, name="second"), Terms())
        await member.until(member.catalogue.shown)
        founder.store.put({STORED: "{}"})  # the list of jobs is written last
        founder = await restarted(start, founder, by=member, learner=NO_LEARNER)
        await founder.until(founder.catalogue.shown)
        assert not founder.saw("store.set_back")
