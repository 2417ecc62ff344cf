"""Notices that are copied between two jobs, and notices in the form of older releases."""

import hashlib
from itertools import permutations

import pytest
import trio

from daemon.catalogue import Terms
from daemon.job.posting import notices
from daemon.job.posting.notice_forms import GO_ON, PAUSE, REMOVE, STOP, unbound
from daemon.job.posting.notice_table import notice_id
from daemon.job.posting.overruled_notices import STORE_KEY
from daemon.job.state.messages import BOUND_SINCE, NOTES, Notice, Proof
from daemon.job.state.topics import ORDER, REASON, TOPICS, WITHDRAWAL
from learner.job.reasons import DECLINED, WITHDRAWN
from learner.job.settings import Job
from overlay.wire.codec import WireError

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]
NO_LEARNER = {"learner": {"enabled": False}}
LATER_RUN = "9-f"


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


async def test_an_unbound_notice_of_a_later_run_erases_nothing_and_counts_in_that_run(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        table = notices.Notices(b.local)
        later = []
        for topic in TOPICS:
            true = a.job.notices.signed(topic, STOP, run=a.job.run)
            copied = added(a).notices.signed(topic, "", run=LATER_RUN, after=true.proof.at)
            later.append(unbound(copied))
            table.on_note(a.id, true)
            table.on_note(a.id, later[-1])
            assert table.of_all(topic, a.job.run) == [true]
        table.begin_run(LATER_RUN)
        assert list(table.table) == later


# A history has the texts in the order of signing. Those in a list are unbound.
@pytest.mark.parametrize(
    ("topic", "history", "counts"),
    [
        (WITHDRAWAL, (WITHDRAWN, [""]), WITHDRAWN),
        (WITHDRAWAL, (DECLINED, [WITHDRAWN], [""]), DECLINED),
        (WITHDRAWAL, (WITHDRAWN, "", [WITHDRAWN]), WITHDRAWN),
        (WITHDRAWAL, (WITHDRAWN, "", [WITHDRAWN], [""]), ""),
        (WITHDRAWAL, ([WITHDRAWN], ""), ""),
        (ORDER, (STOP, [GO_ON], [PAUSE]), STOP),
        (ORDER, (STOP, [REMOVE]), REMOVE),
        (ORDER, (STOP, [REMOVE], [GO_ON]), STOP),
        (ORDER, (STOP, GO_ON, [STOP]), STOP),
        (ORDER, (PAUSE, [GO_ON]), GO_ON),
        (REASON, ("before a downgrade", ["after it"]), "after it"),
    ],
    ids=lambda value: getattr(value, "name", str(value)),
)
async def test_the_same_notice_counts_in_every_order_of_arrival(peers, topic, history, counts):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        run = "" if topic is WITHDRAWAL else a.job.run
        signed = []
        for text in history:
            after = signed[-1].proof.at if signed else 0
            notice = a.job.notices.signed(topic.name, "".join(text), run=run, after=after)
            signed.append(unbound(notice) if isinstance(text, list) else notice)
        for order in permutations(signed):
            b.store.delete(STORE_KEY)
            table = notices.Notices(b.local)
            for notice in order:
                table.on_note(a.id, notice)
                if topic.is_stored:  # a restart
                    table = notices.Notices(b.local)
                    table.restore()
            assert [notice.text for notice in table.of_all(topic.name, run)] == [counts]


async def test_a_copy_that_does_not_count_erases_no_stop_in_the_old_form(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        sign = a.job.notices.signed
        go_on = sign(ORDER.name, GO_ON, run=a.job.run)
        stop = unbound(sign(ORDER.name, STOP, run=a.job.run, after=go_on.proof.at))
        copied = unbound(sign(ORDER.name, GO_ON, run=LATER_RUN, after=stop.proof.at))
        for order in permutations([go_on, stop, copied]):
            table = notices.Notices(b.local)
            for notice in order:
                table.on_note(a.id, notice)
            assert list(table.table) == [stop]


async def test_another_authors_order_lifts_a_stop_only_if_it_is_bound(peers, caplog):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        a.job.authors.take_from("member")
        a.job.orders.give(STOP)
        after = a.job.notices.own(ORDER.name).proof.at
        go_on = b.job.notices.signed(ORDER.name, GO_ON, run=a.job.run, after=after)
        for _ in range(2):
            a.job.dispatcher.on_note(b.id, unbound(go_on))
        assert a.local.stopped_for_all
        assert caplog.text.count("would lift 'stop'") == 1
        a.job.dispatcher.on_note(b.id, go_on)
        assert not a.local.stopped_for_all


async def test_an_author_corrects_a_copied_withdrawal(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        added(b).withdrawals.begin(WITHDRAWN)
        a.job.notices.on_note("", unbound(added(b).notices.own(WITHDRAWAL.name)))
        assert a.job.notices.read_newest(WITHDRAWAL) == {b.id: WITHDRAWN}
        await trio.sleep(5)
        assert a.progress.withdrawals == b.progress.withdrawals == {}
        assert added(a).local.progress.withdrawals == {b.id: WITHDRAWN}


async def test_an_author_repeats_its_withdrawal_for_a_peer_that_has_only_the_old_form(peers):
    async with peers(certified=True) as start:
        a, b = await with_two_jobs(start)
        a.overlay.version_of = b.overlay.version_of = lambda peer: BOUND_SINCE - 1
        a.job.withdrawals.begin(WITHDRAWN)
        await trio.sleep(2)
        after = a.job.notices.own(WITHDRAWAL.name).proof.at
        added(a).notices.post(WITHDRAWAL.name, "", after=after)
        b.job.notices.on_note("", unbound(added(a).notices.own(WITHDRAWAL.name)))
        assert b.job.notices.read_newest(WITHDRAWAL) == {}
        await trio.sleep(2)
        assert b.job.notices.read_newest(WITHDRAWAL) == {a.id: WITHDRAWN}


async def test_an_offer_has_the_form_of_its_link_and_the_bound_one_follows(peers, monkeypatch):
    monkeypatch.setattr(notices, "MAX_FLOODED", 0)
    async with peers(certified=True) as start:
        a, b, c = [await start(name, **NO_LEARNER) for name in "abc"]
        await trio.sleep(5)
        notice = c.job.notices.signed(WITHDRAWAL.name, WITHDRAWN)
        c.vanish()
        as_released = hashlib.sha256(NOTES.encode(notice, BOUND_SINCE - 1)).digest()
        assert notice_id(unbound(notice))[:12] == as_released[:12]
        a.job.notices.on_note("", notice)
        for version, form in ((BOUND_SINCE - 1, unbound(notice)), (BOUND_SINCE, notice)):
            a.overlay.version_of = b.overlay.version_of = lambda peer, version=version: version
            b.job.notices.on_linked(a.id)
            a.job.notices.on_linked(b.id)
            await trio.sleep(5)
            assert b.job.notices.table.get(notice.key) == form


async def test_an_older_peers_notice_that_could_not_be_forwarded_is_ignored(peers):
    def of_length(count):
        return Notice("older", WITHDRAWAL.name, "", "é" * 20_000 + "x" * count, Proof(1))

    largest = of_length(NOTES.max_bytes - len(NOTES.encode(of_length(0), BOUND_SINCE - 1)))
    async with peers() as start:
        a, _ = await with_two_jobs(start)
        a.job.notices.on_note("", largest)
        await trio.sleep(2)
        assert a.job.notices.table.get(largest.key) is None
