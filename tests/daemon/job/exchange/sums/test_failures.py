"""A whole member is lost in each step of a secure round: peers in memory, in virtual time.

ALL_STEPS=1 python -m pytest tests/daemon/job/exchange/sums/test_failures.py  # not only the worst
"""

import os
import shutil

import pytest
import trio

from daemon.job.state.waiting import MIN_PATIENCE_S, SILENT_S
from learner.protocol.messages import Mix, RunLocal
from learner.protocol.sums import AddShares, Mask, OfferSum, OpenSum
from tests.daemon.job.exchange.sums import test_exchange
from tests.daemon.job.exchange.sums.test_exchange import (
    ALL_ROUNDS,
    ROUNDS,
    begin,
    finish,
    on_command,
    reach,
    sums_of,
)
from tests.daemon.test_slow_lines import rows_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
WORK_S = 5.0
job = test_exchange.job


def steps(usual):
    return (
        [RunLocal, OfferSum, Mask, AddShares, OpenSum, Mix]
        if "ALL_STEPS" in os.environ
        else [usual]
    )


async def in_step(peer, step, number, action):
    """Wait until the peer begins a step of round `number`, and let something happen there."""
    happened = trio.Event()

    async def happen():
        happened.set()
        await action()

    await peer.until(lambda: peer.learners)
    on_command(peer, step, number, happen)
    with trio.fail_after(SILENT_S + 2 * ROUNDS * WORK_S):
        await happened.wait()


async def crash(peer, step, number):
    async def vanish():
        peer.vanish()

    await in_step(peer, step, number, vanish)


def check_cost(others, *, most=1):
    """The others have done every round, and have trained at most `most` of them twice."""
    for peer in others:
        assert sum(isinstance(one, RunLocal) for one in peer.learner.commands) <= ROUNDS + most
        assert peer.progress.sums.discarded <= most
        assert {row["round"] for row in rows_of(peer)} >= {*ALL_ROUNDS[-2:]}
        assert not peer.saw("train.failed")
        assert not peer.saw("peer.refused")


def check_keys(*lives):
    """No key of a member is in two of its sums."""
    masks = [mask for peer in lives for mask in sums_of(peer)]
    keys = [term.key for mask in masks for term in mask.group if term.member == lives[0].id]
    assert len(set(keys)) == len(keys) > 0


@pytest.mark.parametrize("step", steps(AddShares))
async def test_a_daemon_that_crashes_costs_one_round_and_returns(peers, job, step):
    async with peers() as start:
        *others, d = await begin(start, "abcd", job, work_s=WORK_S)
        await crash(d, step, 2)
        await others[0].until(lambda: others[0].progress.position.round == 3, SILENT_S + 3 * WORK_S)
        again = await start("d", work_s=WORK_S)
        await finish([*others, again])
        assert d.id in others[0].progress.sums.group
        check_cost(others)
        check_keys(d, again)


@pytest.mark.parametrize("step", steps(Mask))
async def test_a_member_that_is_cut_off_costs_one_round_and_returns(peers, job, step):
    async with peers() as start:
        *others, d = four = await begin(start, "abcd", job, work_s=WORK_S)

        async def cut():
            start.cut_off("d")

        await in_step(d, step, 2, cut)
        await others[0].until(lambda: others[0].progress.position.round == 3, SILENT_S + 3 * WORK_S)
        assert d.progress.position.round <= 2  # it does not train on alone
        start.cut_off()
        await finish(four)
        assert d.id in others[0].progress.sums.group
        check_cost(others)
        check_keys(d)


@pytest.mark.parametrize("step", steps(AddShares))
async def test_a_learner_that_hangs_costs_one_round_and_follows_later(peers, job, step):
    async with peers() as start:
        *others, d = four = await begin(start, "abcd", job)
        wakes = trio.Event()
        await in_step(d, step, 2, wakes.wait)
        await others[0].until(
            lambda: others[0].progress.position.round >= 3, MIN_PATIENCE_S + 3 * SILENT_S
        )
        wakes.set()
        await finish(four)
        check_cost(others)
        check_keys(d)


async def test_a_member_restored_from_an_old_copy_takes_the_joint_model(peers, job, tmp_path):
    async with peers() as start:
        *others, d = await begin(start, "abcd", job, work_s=WORK_S)
        await reach(d, 2)
        await trio.sleep(WORK_S / 2)
        shutil.copytree(tmp_path / "d", tmp_path / "backup")
        await crash(d, AddShares, 4)
        await trio.sleep(1)
        shutil.rmtree(tmp_path / "d")
        shutil.move(tmp_path / "backup", tmp_path / "d")
        again = await start("d", work_s=WORK_S)
        await finish([*others, again])
        assert min(mask.round for mask in sums_of(again)) >= 4
        check_cost(others)
        check_keys(d, again)


async def test_a_member_that_fails_twice_sits_out_two_rounds(peers, job):
    async with peers() as start:
        *others, d = await begin(start, "abcd", job, work_s=WORK_S)
        for _ in range(2):
            await crash(d, AddShares, 2)
            await trio.sleep(0.1)
            d = await start("d", work_s=WORK_S)
        await reach(others[0], 2)
        await d.until(lambda: "sits out" in str(d.progress.reason), WORK_S)
        await finish([*others, d])
        assert [row["mixed"] for row in rows_of(others[0])] == [3, 2, 2, 3, 3, 3]
        check_cost(others, most=2)


async def test_two_halves_end_with_one_model(peers, job):
    async with peers() as start:
        six = await begin(start, "abcdef", job)
        await reach(six[0], 2)
        start.cut_off(*"def")
        await finish(six[:3])
        await finish(six[3:])
        assert not six[0].model().equal(six[3].model())
        start.cut_off()
        await six[0].until(lambda: all(one.model().equal(six[0].model()) for one in six))
        await finish(six)
