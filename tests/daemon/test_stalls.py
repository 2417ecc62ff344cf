"""Peers that make no progress or are slow: how long the others wait, and what the owners read."""

import math

import pytest
import trio

from cli.control.training import status as status_text
from daemon.job.state import waiting
from tests.daemon.unreliable_peers import STEPS, VALUES, begin, finish, owners_of


def missed(owners):
    return sum(row["missing"] for owner in owners for row in owner.peer.saw("train.round"))


@pytest.mark.quick
async def test_the_others_go_on_and_the_stalled_peer_returns_without_setting_them_back(peers):
    a, b = owners = owners_of("ab", rounds=30)
    b.hangs[4] = 14
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: b.hung_s > 10)
        assert a.peer.progress.position.round > 6
        assert "no progress at b. The others go on" in await a.headline()
        assert "The training script has made no progress for 10 s" in await b.headline()
        await a.peer.until(lambda: not b.hung_s)
        learnt = a.peer.model()[a.number]
        await finish(owners)
        assert b.peer.model()[a.number] > learnt
        assert len(b.peer.saw("train.stalled")) == len(b.peer.saw("train.stall_ended")) == 1
        assert b.peer.saw("train.round")[-2]["mixed"] == 1


@pytest.mark.parametrize("is_secure", [False, True])
async def test_a_peer_that_the_job_needs_is_named_and_awaited(peers, is_secure):
    privacy = {"secure_aggregation": is_secure}
    a, _, c = owners = owners_of("abc", {"privacy": privacy}, rounds=10, min_peers=3)
    c.hangs[4] = 100
    async with peers() as start:
        await begin(start, owners)
        for hung_s in (7, 90):
            await a.peer.until(lambda hung_s=hung_s: c.hung_s > hung_s)
            assert "no progress at c" in await a.headline()
            assert "limited time" not in await a.headline()
            assert "no progress at c" in str(await a.peer.call("node.doctor"))
            assert (await a.peer.call("train.status"))["waiting"]["stalled"] == ["c"]
            assert a.peer.progress.position.round <= 4
        await finish(owners)


async def test_scripts_that_all_validate_after_the_same_step_miss_no_round(peers):
    owners = owners_of("abc", rounds=8)
    for owner, validation_s in zip(owners, (70, 80, 100), strict=True):
        owner.hangs[4] = validation_s
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        assert missed(owners) == 0
        assert owners[0].peer.model()[:3].tolist() == pytest.approx([8 * STEPS / 3] * 3)


@pytest.mark.parametrize(("stall_s", "hang_s", "is_skipped"), [(40, 30, False), (2, 4, True)])
async def test_a_job_sets_the_limit(peers, stall_s, hang_s, is_skipped):
    owners = owners_of("ab", rounds=20, stall_s=stall_s)
    owners[1].hangs[4] = hang_s
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        assert bool(missed(owners)) == is_skipped


async def test_slow_steps_are_no_stall_and_the_status_names_the_setting(peers):
    a, b = owners = owners_of("ab", rounds=6)
    a.work_s = 2
    b.work_s = 20
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: a.peer.progress.position.round == 4)
        assert "waits 90 % of its time, mostly for b" in await a.headline()
        text = status_text(await a.peer.call("train.status"))
        assert "90 % of the last rounds, 90 % for b" in text
        assert "training.round_s" in text
        await finish(owners)
        assert missed(owners) == 0
        assert not b.peer.saw("train.stalled")


async def test_the_others_do_not_return_to_the_round_of_a_peer_that_paused_long(peers):
    a, _, c = owners = owners_of("abc", rounds=50)
    for owner in owners:
        owner.work_s = 4
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: a.peer.progress.position.round == 3)
        c.peer.job.pause(True)
        await trio.sleep(150)
        c.peer.job.pause(False)
        await finish(owners)
        assert [row["round"] for row in a.peer.saw("train.round")] == [*range(1, 51), 50]


async def test_peers_whose_scripts_have_ended_leave_the_rounds_to_one_that_validates(peers):
    a, b, c = owners = owners_of("abc", rounds=20)
    a.steps_left = b.steps_left = 3
    c.steps_left = 100
    c.hangs[5] = 40
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        assert 100 - c.steps_left >= 19 * STEPS


async def test_the_run_ends_without_a_script_that_hangs_for_ever_and_says_so(peers):
    a, b, c = owners = owners_of("abc", rounds=1000, min_peers=3)
    a.steps_left = b.steps_left = 3
    c.hangs[5] = math.inf
    async with peers() as start:
        await begin(start, owners)
        await finish([a, b], within_s=80)
        assert "not confirmed by c" in a.last_reason()
        assert "not confirmed by c" in await a.headline()
        assert not (await a.peer.call("train.status"))["merged"]["equal"]


async def test_a_peer_that_returns_does_not_wait_for_one_that_has_ended_and_left(peers):
    a, b = owners = owners_of("ab", rounds=20, min_peers=2, checkpoint_every=1)
    a.steps_left = 3
    async with peers() as start:
        await begin(start, owners)
        await b.peer.until(lambda: b.peer.progress.position.round == 6)
        b.crash()
        await trio.sleep(30)
        assert not a.is_finished
        await finish([a])
        assert "without b" in a.last_reason()
        a.crash()
        await b.start(start)
        await finish([b])
        assert b.peer.model()[b.number] > 30


@pytest.mark.parametrize(("hang_s", "stalls"), [(150, 0), (200, 1)])
async def test_the_time_to_copy_a_large_model_is_no_stall(peers, monkeypatch, hang_s, stalls):
    """Here the model takes as long as one of a billion weights may: 160 s."""
    monkeypatch.setattr(waiting, "MIN_COPY_RATE", 4 * VALUES / 160)
    _, b = owners = owners_of("ab", rounds=8)
    b.hangs[4] = hang_s
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        assert len(b.peer.saw("train.stalled")) == stalls
        assert (await b.peer.call("node.info"))["saving_s"] == pytest.approx(640, abs=1)
