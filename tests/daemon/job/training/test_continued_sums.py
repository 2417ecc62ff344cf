"""Which earlier model a run with secure aggregation starts from, and what later jobs get."""

import dataclasses

import pytest
import trio

from daemon.job.posting.board import JobRejected
from daemon.job.training.checkpoint_folders import why_exposed
from learner.job.settings import Model
from learner.protocol.messages import RunLocal
from overlay.transfer.data_link import FetchFailed
from tests.daemon.job.training.test_joint_model import (
    bits,
    fetch_model,
    member,
    members,
    one_model,
    secure,
    sent,
)

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


def plain(job, **training):
    job = secure(job, **training)
    return dataclasses.replace(job, privacy=type(job.privacy)())


def personal(job, *layers):
    return dataclasses.replace(job, model=Model("mlp", personal=layers))


async def first_models(running, job):
    """Submit a job that waits for one more member. Returns the models that its run has then."""
    run = (await running[0].job.spreader.submit(job)).run
    for peer in running:
        await peer.until(lambda p=peer: (p.progress.run, p.progress.state) == (run, "waiting"))
    await trio.sleep(2)
    return [bits(peer) for peer in running]


def test_only_a_joint_model_is_continued_and_personal_layers_stay_at_home(small_job):
    summed, gossip = secure(small_job), plain(small_job)
    assert why_exposed(summed, gossip, "1-a")
    assert why_exposed(summed, None, "1-a")
    assert not why_exposed(summed, summed, "1-a")
    assert not why_exposed(gossip, summed, "1-a")
    assert not why_exposed(gossip, None, "1-a")
    assert not why_exposed(gossip, personal(gossip, "head"), "1-a")
    for later in (summed, gossip):
        assert why_exposed(personal(later), personal(summed, "head"), "1-a")
        assert not why_exposed(personal(later, "head"), personal(summed, "head"), "1-a")


async def test_a_members_own_earlier_model_is_never_the_start(peers, small_job):
    async with peers() as start:
        a, *_ = running = await members(start, "abc")
        initial = await first_models(running, plain(small_job, min_peers=4))
        earlier = (await a.job.submit(plain(small_job, rounds=2))).run
        for peer in running:
            await peer.until(
                lambda p=peer: (p.progress.run, p.progress.state) == (earlier, "finished")
            )
        job = secure(small_job, min_peers=4)
        with pytest.raises(JobRejected, match=f"would continue run {earlier}.*--fresh"):
            await a.job.submit(job)
        # An author that has no earlier run is not refused.
        assert await first_models(running, job) == initial
        assert not any(peer.progress.position.earlier for peer in running)
        await a.job.submit(secure(small_job, rounds=1, start="fresh"))
        await one_model_of(running)


async def one_model_of(running):
    for peer in running:
        peer.learners[:] = []  # the merge of an earlier run does not count
    return await one_model(running)


@pytest.mark.parametrize("change", [{}, {"batch_size": 16}], ids=["whole", "weights"])
async def test_of_different_joint_models_all_continue_the_latest(peers, small_job, change):
    async with peers() as start:
        a, b, c, d = await members(start, "abcd")
        await a.job.submit(secure(small_job, rounds=3))
        await d.until(lambda: d.progress.position.round == 1)
        await d.job.stop(True)
        last = await one_model([a, b, c], 3)
        await a.job.submit(secure(small_job, rounds=4, min_peers=5, **change))
        await d.until(lambda: d.job.run == a.job.run)
        await d.job.stop(False)
        await d.until(lambda: d.progress.state == "waiting" and bits(d) == last)
        assert d.progress.position.round + d.progress.position.earlier == 3
        await one_model([a, b, c, d, new := await member(start, "e")], 4)
        assert {peer.progress.position.earlier for peer in (a, d, new)} == {3 if change else 0}


async def test_a_later_job_without_masks_gets_the_last_sum_and_no_update(peers, small_job):
    async with peers() as start:
        a, b, c = running = await members(start, "abc")
        c.work_s = 3.0
        await a.job.submit(secure(small_job))
        await a.until(lambda: len(sent(a, RunLocal)) == 3)
        joint = bits(c)
        for peer in running:
            await peer.job.save()  # a and b have trained on
        assert await first_models(running, plain(small_job, min_peers=4)) == [joint] * 3
        assert await fetch_model(b, a) == (0, joint)


async def test_personal_layers_of_a_secure_run_do_not_leave(peers, small_job):
    async with peers() as start:
        a, b, _ = running = await members(start, "abc")
        await a.job.submit(personal(secure(small_job, rounds=2), "head"))
        for peer in running:
            await peer.until_state("finished")
        with pytest.raises(FetchFailed, match="not sent by fragment 0"):
            await fetch_model(b, a)
        assert bits(a) != bits(b)
        late = await member(start, "d")
        await late.until_state("finished")
        assert await fetch_model(b, a, "model 1") == await fetch_model(a, late, "model 1")
        with pytest.raises(JobRejected, match=r"Keep them in model\.personal"):
            await a.job.submit(personal(plain(small_job)))
        # An author without that run is not refused, and the members start anew.
        first = await first_models(running, personal(plain(small_job, min_peers=5)))
        assert first == [first[0]] * 3
        assert not any(peer.progress.position.earlier for peer in running)
