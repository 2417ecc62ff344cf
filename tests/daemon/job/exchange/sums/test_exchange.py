"""Rounds of masked sums through whole daemons: peers in memory, in virtual time."""

import dataclasses

import pytest
import torch
import trio

from daemon.catalogue import Terms
from daemon.job.exchange.sums.transfers import SHARE, SLICE, stream_of
from daemon.job.state.sum_notes import Joint, Ready, SumState
from daemon.job.state.waiting import SILENT_S
from learner.job.settings import Algorithm, Gossip, Partition, Privacy
from learner.protocol.messages import Mix, RunLocal, Snapshot, SnapshotTaken
from learner.protocol.sums import AddShares, DescribeJoint, Mask, OfferSum, OpenSum, slice_bytes
from overlay.transfer.data_link import Blob, FetchFailed
from tests.daemon.test_session import linked, training
from tests.daemon.test_slow_lines import Lines, rows_of

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]
ROUNDS, MODEL_BYTES = 6, 2600
WORDS_BYTES = 2 * MODEL_BYTES  # all its tensors are small, so each value has a remainder
ALL_ROUNDS = list(range(1, ROUNDS + 1))


@pytest.fixture
def job(small_job):
    secure = dataclasses.replace(
        small_job,
        algorithm=Algorithm("dpsgd"),
        gossip=Gossip("complete", wire="fp32"),
        privacy=Privacy(secure_aggregation=True),
    )
    return training(secure, min_peers=3, local_steps=2, evaluate_every=1000)


async def begin(start, names, job, *, work_s=1.0):
    started = [await start(name, work_s=work_s) for name in names]
    await linked(*started)
    job = dataclasses.replace(job, partition=Partition("iid", len(names)))
    await started[0].job.spreader.submit(job)
    return started


async def reach(peer, number):
    await peer.until(lambda: peer.progress.position.round >= number)


async def finish(started):
    """All end with the same bits, after all rounds, and not alone."""
    for peer in started:
        await peer.until(lambda peer=peer: peer.progress.position.round == ROUNDS)
        await peer.until_state("finished")
    for peer in started:
        assert peer.progress.state == "finished"
        assert torch.equal(peer.model(), started[0].model())
        assert not any("ALONE" in warning for warning in peer.progress.to_json()["warnings"])


def on_command(peer, kind, number, action):
    """Call `action` once, when the peer's learner gets this command in round `number`."""
    learner, call = peer.learner, peer.learner.call

    async def watched(command, *arguments, **options):
        if isinstance(command, kind) and peer.progress.position.round + 1 == number:
            learner.call = call
            await action()
        return await call(command, *arguments, **options)

    learner.call = watched


def sums_of(peer):
    return [command for command in peer.learner.commands if isinstance(command, Mask)]


async def test_all_members_have_the_same_bits_after_each_round_and_true_metrics(peers, job):
    async with peers() as start:
        three = await begin(start, "abc", job)
        for number in ALL_ROUNDS:
            for peer in three:
                await reach(peer, number)
            assert all(torch.equal(peer.model(), three[0].model()) for peer in three)
        await finish(three)
        a, b, c = three
        size = 2 * 2 * slice_bytes(WORDS_BYTES, 3)
        assert size < 2 * WORDS_BYTES
        for number, row in zip(ALL_ROUNDS, rows_of(a), strict=True):
            assert (row["round"], row["mixed"], row["missing"]) == (number, 2, 0)
            assert row["weights"] == pytest.approx({b.id: 1 / 3, c.id: 1 / 3}, abs=1e-5)
            assert row["bytes_received"] == size
        assert a.local.bytes_sent == ROUNDS * size
        sums = a.progress.sums
        assert (set(sums.group), sums.counting, sums.discarded) == ({a.id, b.id, c.id}, 3, 0)
        await a.local.sent.write()
        sent = {one.what for one in a.store.sent(0, 100)}
        assert {SHARE, SLICE} <= sent <= {SHARE, SLICE, "job", "statement"}


async def test_an_undisturbed_round_waits_for_key_share_and_slice(peers, job):
    async with peers() as start:
        start.network.one_way_s = 0.1
        three = await begin(start, "abc", job, work_s=0.001)
        await finish(three)
        waits_s = [row["wait_s"] for peer in three for row in rows_of(peer)[-3:]]
        assert sum(waits_s) / len(waits_s) == pytest.approx(0.3, abs=0.01)


@pytest.mark.parametrize("weighting", ["equal", "samples"])
async def test_whole_batches_give_the_result_of_unmasked_averaging(peers, job, weighting):
    job = dataclasses.replace(
        training(job, batch_size=2000, local_steps=1),
        algorithm=Algorithm("dpsgd", weighting=weighting),
        partition=Partition("dirichlet", 3, alpha=0.3),
    )
    found = []
    for names, privacy in (("abc", job.privacy), ("xyz", Privacy())):
        async with peers() as start:
            three = [await start(name) for name in names]
            await linked(*three)
            await three[0].job.spreader.submit(dataclasses.replace(job, privacy=privacy))
            for peer in three:
                await peer.until_state("finished")
            three.sort(key=lambda peer: peer.progress.part)
            found.append((three[0].model(), [rows_of(peer)[0]["own_weight"] for peer in three]))
    (masked, weights), (unmasked, usual) = found
    torch.testing.assert_close(masked, unmasked)
    assert weights == pytest.approx(usual)
    assert (max(weights) > min(weights) + 0.05) == (weighting == "samples")


@pytest.mark.parametrize("step", [RunLocal, OfferSum, Mask, AddShares, OpenSum, Mix, DescribeJoint])
async def test_a_learner_that_dies_costs_the_others_one_round_at_most(peers, job, step):
    async with peers() as start:
        four = await begin(start, "abcd", job)
        *others, d = four
        await reach(d, 1)

        async def die():
            d.learner.die()

        on_command(d, step, 3, die)
        await finish(four)
        assert len(d.learners) == 2
        for peer in others:
            assert [row["round"] for row in rows_of(peer)] == ALL_ROUNDS
            assert peer.progress.sums.discarded == len(peer.saw("sum.failed")) <= 1
            assert peer.progress.sums.discarded or step not in (Mask, AddShares)
            keys = [t.key for one in sums_of(peer) for t in one.group if t.member == peer.id]
            assert len(set(keys)) == len(keys)
        if step is AddShares:
            assert any(d.id in one["peers"] for peer in others for one in peer.saw("sum.failed"))


async def test_below_the_smallest_group_members_wait_and_say_for_whom(peers, job):
    async with peers() as start:
        a, b, c = three = await begin(start, "abc", job)
        await reach(c, 2)
        await trio.sleep(0.3)
        c.job.pause(True)
        await trio.sleep(20)
        assert [peer.progress.state for peer in three] == ["waiting", "waiting", "paused"]
        assert str(a.progress.reason).endswith("it waits for c")
        assert [peer.progress.position.round for peer in three] == [2, 2, 2]
        assert sum(isinstance(command, RunLocal) for command in a.learner.commands) == 3
        b.job.pause(True)  # in the middle of its wait
        await b.until_state("paused", within_s=1)
        b.job.pause(False)
        await trio.sleep(2)
        assert str(b.progress.reason) == str(a.progress.reason)
        assert sum(isinstance(command, RunLocal) for command in b.learner.commands) == 3
        c.job.pause(False)
        await finish(three)
        assert not any(peer.saw("sum.failed") for peer in three)
        assert [row["round"] for row in rows_of(b)] == ALL_ROUNDS
        assert rows_of(a)[2]["round_s"] < 5


async def test_a_pause_in_the_middle_of_a_sum_takes_effect_after_it(peers, job):
    async with peers() as start:
        *others, d = four = await begin(start, "abcd", job)
        await reach(d, 1)

        async def pause():
            d.job.pause(True)
            await trio.sleep(0.5)

        on_command(d, Mask, 3, pause)
        await finish(others)
        assert (d.progress.state, d.progress.position.round) == ("paused", 3)
        assert [row["mixed"] for row in rows_of(others[0])][2:] == [3, 2, 2, 2]
        d.job.pause(False)
        await finish(four)
        assert not any(peer.progress.sums.discarded for peer in others)


async def test_a_slow_line_is_waited_for_and_named(peers, job):
    async with peers() as start:
        *fast, d = four = await begin(start, "abcd", job)
        a = fast[0]
        await reach(a, 1)
        lines = Lines(dict.fromkeys(fast, 0.01) | {d: 6.0})
        await a.until(lambda: a.progress.sums.awaited)
        assert a.progress.sums.awaited == {d.id: "is still sending"}
        assert str(a.progress.reason) == "the sum waits: d is still sending"
        await reach(a, a.progress.position.round + 1)
        await a.until(lambda: len(rows_of(a)) == a.progress.position.round)
        assert a.progress.sums.slow == (d.id,)
        assert rows_of(a)[-1]["wait_s"] > SILENT_S
        lines.seconds[d.id] = 0.01
        await finish(four)
        assert not any(peer.progress.sums.discarded for peer in four)
        assert (a.progress.sums.awaited, str(a.progress.reason)) == ({}, "")


async def test_a_sum_goes_on_after_a_lost_link(peers, job):
    async with peers() as start:
        *_, c = three = await begin(start, "abc", job)
        await reach(c, 1)

        async def cut():
            start.cut_off("c")
            await trio.sleep(0.5)
            start.cut_off()

        on_command(c, AddShares, 3, cut)
        await finish(three)
        assert c.saw("link.down")
        assert not any(peer.progress.sums.discarded for peer in three)


async def test_only_its_members_get_a_part_of_a_sum_also_after_the_run(peers, job):
    async with peers() as start:
        a, b, c = three = await begin(start, "abc", training(job, rounds=1), work_s=0.01)
        for peer in three:
            await peer.until_state("finished")
        keys = {term.member: term.key for term in sums_of(a)[-1].group}

        async def fetch(peer, stream):
            run = a.progress.run
            return await peer.overlay.fetch(a.id, run, stream, 1, check=lambda offer: None)

        offer, _ = await fetch(b, stream_of(SLICE, keys[b.id]))
        assert offer.size_bytes == slice_bytes(WORDS_BYTES, 3)
        for peer, stream in (
            (c, stream_of(SLICE, keys[b.id])),
            (b, stream_of(SHARE, keys[b.id])),
            (b, "round"),
        ):
            with pytest.raises(FetchFailed):
                await fetch(peer, stream)


async def test_figures_that_would_fail_every_sum_are_refused(peers, job):
    async with peers() as start:
        a, b = await begin(start, "ab", job)
        for peer in (a, b):
            await peer.until_state("waiting")
        refused = []
        a.local.trust.refuse = lambda peer, cause, detail: refused.append(peer)
        for weight, exponents in ((0.0, (0, 0)), (1.0, (0,)), (1.0, (65, 0)), (1.0, (64, -64))):
            ready = Ready(bytes(32), weight, exponents)
            b.local.send(a.id, SumState(a.progress.run, Joint(), ready=ready))
        await trio.sleep(1)
        assert refused == [b.id] * 3


async def test_a_blocked_member_is_in_no_sum_with_the_peer_that_blocks_it(peers, job):
    async with peers() as start:
        a, *_, d = four = await begin(start, "abcd", job)
        await reach(a, 2)
        await a.job.block(d.id, True)
        await finish(four)
        for peer in four:
            later = [{term.member for term in one.group} for one in sums_of(peer) if one.round > 2]
            assert not any({a.id, d.id} <= group for group in later)


@pytest.mark.parametrize("damage", ["size", "values", "never"])
async def test_a_bad_share_fails_one_sum_with_its_cause(peers, job, damage):
    async with peers() as start:
        a, b, _ = three = await begin(start, "abc", job)
        await reach(b, 1)
        exchange = b.job.running().exchange
        provide, streams = exchange.provide, []

        async def damaged(peer, want):
            blob = await provide(peer, want)
            if peer != a.id or not want.stream.startswith(SHARE) or blob.version != 3:
                return blob
            streams.append(want.stream)
            if want.stream != streams[0]:
                return blob
            if damage == "never":
                raise FetchFailed("no memory")
            return Blob(3, blob.layout, 0, bytes(len(blob.data) + 4 * (damage == "size")))

        exchange.provide = damaged
        await finish(three)
        (failure,) = a.saw("sum.failed")
        assert failure["round"] == 3
        if damage == "values":
            assert "masks" in failure["reason"]
        else:
            assert failure["reason"] == "the data from b did not arrive"
        assert len(a.saw("peer.refused")) == (damage == "size")
        assert [row["round"] for row in rows_of(a)] == ALL_ROUNDS
        assert sum(row["bytes_received"] for row in rows_of(a)) == a.local.bytes_received


async def test_an_added_job_sums_beside_the_first_one(peers, job, small_job):
    async with peers() as start:
        three = [await start(name, learner={"jobs_at_once": 2}) for name in "abc"]
        await linked(*three)
        await three[0].job.submit(training(small_job, min_peers=3, evaluate_every=1000))
        await three[0].catalogue.add(dataclasses.replace(job, name="masked"), Terms())
        for peer in three[1:]:
            await peer.until(lambda peer=peer: len(peer.catalogue.shown()) == 2)
            await peer.call("job.join", name="masked")
        models = []
        for peer in three:
            first, added = peer.catalogue.jobs()
            await peer.until(lambda added=added: added.local.progress.state == "finished")
            assert first.local.progress.sums is None
            assert (added.local.progress.position.round, added.local.progress.sums.counting) == (
                ROUNDS,
                3,
            )
            models.append((await added.running().ask(Snapshot(), SnapshotTaken))[1])
        assert models[0] == models[1] == models[2]


async def test_no_update_is_masked_for_a_group_that_has_just_become_too_small(peers, job):
    """A member stops counting after the group is agreed, and before the learner masks."""
    async with peers() as start:
        a, _, c = await begin(start, "abc", job, work_s=0.1)
        approvals, close = a.local.approvals, a.local.approvals.close

        def close_after_a_revocation():
            approvals.named -= {c.id}
            return close()

        approvals.close = close_after_a_revocation
        await a.until(lambda: a.saw("sum.failed") or (a.learners and sums_of(a)))
        assert not sums_of(a)
        assert "the approved members have changed" in a.saw("sum.failed")[0]["reason"]
