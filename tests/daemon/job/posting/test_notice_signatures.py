"""Notices that are copied between two jobs, and stored notices that name no job."""

from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from daemon.catalogue import Terms
from daemon.job.posting import notices
from daemon.job.posting.notice_table import stored_text
from daemon.job.posting.orders import Orders
from daemon.job.state.messages import NOTES, Notice, Proof
from daemon.job.state.topics import GO_ON, ORDER, PAUSE, REMOVE, STOP, TOPICS, WITHDRAWAL
from learner.job.reasons import WITHDRAWN
from learner.job.settings import Job
from overlay.wire.codec import WireError

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]
NO_LEARNER = {"learner": {"enabled": False}}


def unbound(notice):
    """The notice as releases up to 0.6.0 have signed it."""
    return replace(notice, job_signature=b"")


def restored(peer, *stored):
    """The notices of a peer that starts with these in its store."""
    peer.local.store.put_notices({notice.key: stored_text(notice) for notice in stored})
    table = notices.Notices(peer.local)
    table.restore()
    return table


def counting_order(peer, table, refused=None):
    authors = SimpleNamespace(objection_to=lambda chain: "revoked" if chain == refused else "")
    return Orders(peer.local, table, authors)._newest_valid().text


async def with_two_jobs(start):
    a, b = [await start(name, **NO_LEARNER) for name in "ab"]
    await a.job.submit(Job())
    await a.catalogue.add(Job(name="added"), Terms())
    await trio.sleep(5)
    return a, b


def added(peer):
    return peer.catalogue.jobs()[1]


async def test_no_notice_counts_in_another_job(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        for topic in TOPICS:
            # An outdated notice is dropped unverified, and the jobs may have begun a second apart.
            after = max(job.notices.signed(topic, "").proof.at for job in (a.job, added(a)))
            for source, same, other in ((a.job, b.job, added(b)), (added(a), added(b), b.job)):
                notice = source.notices.signed(topic, "", after=after)
                after = notice.proof.at
                with pytest.raises(WireError, match="did not sign"):
                    other.notices.on_note(a.id, notice)
                assert other.notices.table.get(notice.key) != notice
                same.notices.on_note(a.id, notice)
                assert same.notices.table.get(notice.key) == notice


async def test_a_notice_without_its_job_signature_is_dropped_in_every_job(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        for topic in TOPICS:
            notice = unbound(a.job.notices.signed(topic, WITHDRAWN))
            for job in (b.job, added(b)):
                job.notices.on_note(a.id, notice)  # no WireError: it may be a stored one
                assert job.notices.table.get(notice.key) != notice


async def test_a_stored_unbound_notice_counts_until_its_author_replaces_it(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        withdrawal = a.job.notices.signed(WITHDRAWAL.name, WITHDRAWN)
        table = restored(b, unbound(withdrawal))
        assert table.read_newest(WITHDRAWAL) == {a.id: WITHDRAWN}

        assert restored(a, unbound(withdrawal)).own(WITHDRAWAL.name) == withdrawal
        table.on_note(a.id, withdrawal)
        assert table.table.get(withdrawal.key) == withdrawal
        table.on_note(a.id, a.job.notices.signed(WITHDRAWAL.name, "", after=withdrawal.proof.at))
        assert table.read_newest(WITHDRAWAL) == {}


@pytest.mark.parametrize(
    ("bound", "later", "counts"),
    [
        (STOP, GO_ON, STOP),
        (STOP, PAUSE, STOP),
        (STOP, REMOVE, REMOVE),
        (REMOVE, STOP, REMOVE),
        (PAUSE, GO_ON, GO_ON),
        (GO_ON, STOP, STOP),
    ],
)
async def test_a_stored_unbound_order_still_lifts_no_bound_stop(peers, bound, later, counts):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        first = a.job.notices.signed(ORDER.name, bound, run=a.job.run)
        second = b.job.notices.signed(ORDER.name, later, run=a.job.run, after=first.proof.at)
        for peer in (a, b):
            table = restored(peer, first, unbound(second))
            assert counting_order(peer, table) == counts


async def test_the_stop_of_a_member_without_the_right_to_it_overrules_no_stored_order(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        stop = b.job.notices.signed(ORDER.name, STOP, run=a.job.run)
        pause = a.job.notices.signed(ORDER.name, PAUSE, run=a.job.run, after=stop.proof.at)
        for peer in (a, b):
            table = restored(peer, stop, unbound(pause))
            assert counting_order(peer, table, refused=stop.proof.chain) == PAUSE


async def test_a_notice_that_could_not_be_forwarded_in_an_added_job_is_ignored(peers):
    def of_length(count):
        return Notice("other", WITHDRAWAL.name, "", "é" * 20_000 + "x" * count, Proof(1))

    largest = of_length(NOTES.max_bytes - len(NOTES.encode(of_length(0))))
    async with peers() as start:
        a, _ = await with_two_jobs(start)
        a.job.notices.on_note("", largest)
        await trio.sleep(2)
        assert a.job.notices.table.get(largest.key) is None
