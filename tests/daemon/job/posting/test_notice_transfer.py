"""Offers, requests and pages of notices, between whole nodes in memory."""

import time
from dataclasses import replace

import pytest
import trio

from daemon.catalogue import Terms
from daemon.job.posting import notices
from daemon.job.posting.notice_signatures import NOTICE_IN_JOB
from daemon.job.posting.notice_table import notice_id
from daemon.job.posting.notice_transfer import PAGE_BYTES, PATIENCE_S, REPEAT_S
from daemon.job.provenance.statements import NOTICE
from daemon.job.state.messages import (
    MAX_OFFERED,
    NOTES,
    SKIP,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
    Proof,
)
from daemon.job.state.topics import FIGURES, RECORDS, SLOW
from learner.job.settings import Study
from overlay.identity.keys import key_id, new_key
from overlay.membership.signatures import MemberSigner
from overlay.wire.codec import WireError
from tests.daemon.test_session import linked

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
NO_LEARNER = {"learner": {"enabled": False}}


@pytest.fixture(autouse=True)
def no_flooding(monkeypatch):
    monkeypatch.setattr(notices, "MAX_FLOODED", 0)


def give(job, numbers, text="x", run=""):
    """Hand a job a notice from each of some absent members."""
    for number in numbers:
        job.notices.on_note("", Notice(f"member {number}", FIGURES.name, run, text, Proof(1)))


def held(job):
    return len(list(job.notices.newest(FIGURES.name)))


def listen(peer):
    """Collect in `peer.heard` what arrives about the first job."""
    peer.heard = []
    handle = peer.job.dispatcher.on_note

    def on_note(sender, note):
        peer.heard.append(note)
        handle(sender, note)

    peer.job.dispatcher.on_note = on_note


def heard(peer, kind):
    return [note for note in peer.heard if isinstance(note, kind)]


def paged(peer):
    return [notice for page in heard(peer, NoticePage) for notice in page.notices if notice]


async def test_a_link_to_a_node_with_ten_thousand_notices_stays_up(peers):
    async with peers() as start:
        a = await start("a")
        give(a.job, range(10_000))
        b = await start("b", prepare=listen)
        await trio.sleep(35)
        assert held(b.job) == 10_000
        assert not a.saw("link.down") + b.saw("link.down")
        assert heard(b, NoticeOffer)


async def test_a_notice_arrives_once_from_several_neighbours_and_over_new_links(peers):
    async with peers() as start:
        start.network.one_way_s = 0.05
        a, b, c = [await start(name, prepare=listen) for name in "abc"]
        await linked(a, b, c)
        for peer in (a, b):
            give(peer.job, range(300))
        await c.until(lambda: held(c.job) == 300)
        start.cut_off("c")
        await c.until(lambda: not c.overlay.links)
        give(a.job, [300])
        start.cut_off()
        await linked(a, b, c)
        await trio.sleep(3)
        assert sum(notice.topic == FIGURES.name for notice in paged(c)) == held(c.job) == 301


async def test_a_certificate_is_passed_on_once_and_each_notice_is_kept_whole(peers):
    async with peers(certified=True) as start:
        a, author = await start("a"), await start("author")
        await linked(a, author)
        signed = [
            author.job.notices.signed(topic, "1")
            for topic in (FIGURES.name, SLOW.name, RECORDS.name)
        ]
        author.vanish()
        for notice in signed[:2]:
            a.job.notices.on_note("", notice)
        b = await start("b", prepare=listen)
        await b.until(lambda: held(b.job))
        a.job.notices.on_note("", signed[2])
        await trio.sleep(1)
        assert [b.job.notices.table.get(notice.key) for notice in signed] == signed
        assert sum(bool(n.proof.chain) for n in paged(b) if n.peer == author.id) == 1


async def test_a_relays_notice_is_dropped(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        key = new_key()
        chain = a.credentials.certify(key.public_key(), "member", is_relay=True)
        signer = MemberSigner(key, chain, a.credentials.authority)
        fields = (key_id(key), FIGURES.name, "", "x")
        at = int(time.time())
        proof = Proof(at, *signer.word(NOTICE, (*fields, at)))
        _, job_signature = signer.word(NOTICE_IN_JOB, ("", *fields, at))
        a.job.notices.on_note("", Notice(*fields, proof, job_signature))
        assert not held(a.job)


async def test_a_forged_notice_in_a_page_ends_the_link(peers):
    async with peers(certified=True) as start:
        a = await start("a")
        true = a.job.notices.signed(FIGURES.name, "x")
        forged = Notice("another", FIGURES.name, "", "x", true.proof, true.job_signature)
        a.job.notices.table.add(forged)
        b = await start("b")
        await b.until(lambda: b.saw("peer.misbehaved"))
        assert not held(b.job)


async def test_a_neighbour_that_sends_no_page_delays_a_notice_only_briefly(peers):
    async with peers() as start:
        a, b, c = [await start(name) for name in "abc"]
        await linked(a, b, c)
        await trio.sleep(1)
        a.job.notices.on_request = lambda sender, request: None
        give(a.job, [0])
        await trio.sleep(0.2)
        give(b.job, [0])
        await trio.sleep(PATIENCE_S)
        assert held(c.job) == 1


async def test_a_blocked_neighbour_has_one_open_offer_and_delivers_after_the_block(peers):
    async with peers() as start:
        a, b = await start("a"), await start("b", prepare=listen)
        await linked(a, b)
        await trio.sleep(1)
        await b.job.block(a.id, True)
        b.heard.clear()
        give(a.job, range(3 * MAX_OFFERED))
        await trio.sleep(1.5 * REPEAT_S)
        first, repeated = heard(b, NoticeOffer)
        assert (repeated, held(b.job)) == (first, 0)
        await b.job.block(a.id, False)
        await trio.sleep(REPEAT_S)
        assert held(b.job) == 3 * MAX_OFFERED


async def test_a_member_outside_a_closed_study_gets_no_id_and_cannot_test_a_guess(peers, small_job):
    job = replace(small_job, study=Study(sites=("North", "South"), closed=True))
    async with peers() as start:
        north = await start("North", job=job, **NO_LEARNER)
        give(north.job, [0], run=north.job.run)
        give(north.job, [1], run="9-0123456789abcdef")  # it has overtaken its job
        secret_ids = [notice_id(notice) for notice in north.job.notices.newest(FIGURES.name)]
        south = await start("South", **NO_LEARNER)
        other = await start("other", prepare=listen, **NO_LEARNER)
        await linked(north, south, other)
        await trio.sleep(3)
        assert (held(south.job), held(other.job)) == (1, 0)
        offered = {part for offer in heard(other, NoticeOffer) for part in offer.split()}
        assert offered
        assert offered.isdisjoint(secret_ids)
        other.heard.clear()
        other.local.send(north.id, NoticeOffer(b"".join(secret_ids)))
        await trio.sleep(1)
        [request] = heard(other, NoticeRequest)
        assert SKIP not in request.wishes


async def test_a_joiner_gets_the_notices_of_an_added_job_also_the_largest(peers, small_job):
    async with peers() as start:
        a = await start("a", **NO_LEARNER)
        added = await a.catalogue.add(small_job, Terms())
        give(added, range(200), text="x" * 500)
        give(added, [200], text="ä" * (PAGE_BYTES // 2))
        b = await start("b", **NO_LEARNER)
        await trio.sleep(REPEAT_S / 2)
        assert [held(job) for job in b.catalogue.jobs()] == [0, 201]


async def test_tasks_in_the_background_wake_once_for_many_notices(peers):
    async with peers() as start:
        a = await start("a")
        give(a.job, range(500))
        await trio.sleep(2)
        reads = []
        a.job.withdrawals._collect = lambda: reads.append(trio.current_time())
        for number in range(500, 600):
            give(a.job, [number])
            await trio.sleep(0.005)
        await trio.sleep(2)
        assert len(reads) == 1


@pytest.mark.parametrize(
    "data",
    [b"\x92\xa7notices\xc4\x00", b"\x92\xa7notices\xc4\x01x", b"\x93\xa8notices?\x01\xc4\x01\x03"],
)
def test_malformed_offers_and_requests_are_refused(data):
    with pytest.raises(WireError, match=r"wrong form|unknown wish"):
        NOTES.decode(data)
