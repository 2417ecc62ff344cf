"""How peers agree on the end of a run, and what they say about their final models."""

import pytest
import torch
import trio

from tests.daemon.unreliable_peers import begin, finish, owners_of

pytestmark = pytest.mark.gate

SAME = "All peers have the same model"
LINEAR = {"model": {"name": "linear"}, "partition": {"kind": "iid", "parts": 5}}


async def check_one_model(owners):
    await trio.sleep(2)
    for owner in owners:
        assert torch.equal(owner.peer.model(), owners[0].peer.model())
        assert SAME in await owner.headline()


@pytest.mark.quick
@pytest.mark.parametrize("mode", ["sync", "async"])
async def test_scripts_that_end_apart_get_one_model_at_once(peers, mode):
    owners = owners_of("abcd", {"gossip": {"topology": "ring"}}, rounds=99, mode=mode, merge="end")
    for owner, steps in zip(owners, (13, 5, 3, 8), strict=True):
        owner.steps_left = steps
    async with peers() as start:
        await begin(start, owners)
        await finish(owners, within_s=8)
        await check_one_model(owners)
        for owner in owners:
            assert owner.last_reason().endswith("rounds")
            assert owner.script.weights["w"].tolist() == owners[0].peer.model().tolist()


async def test_the_merge_of_an_async_job_waits_for_a_much_slower_peer(peers):
    a, _, c = owners = owners_of("abc", LINEAR, rounds=12, mode="async", merge="end")
    c.work_s = 10
    async with peers() as start:
        await begin(start, owners)
        await trio.sleep(100)
        assert "the rounds are done here, but not at c" in await a.headline()
        assert not c.peer.saw("train.warning")
        await finish(owners)
        assert c.peer.progress.results.merged["models"]
        await check_one_model(owners)


@pytest.mark.quick
async def test_a_smaller_group_takes_the_model_of_the_larger_when_the_network_heals(peers):
    a, *_, e = owners = owners_of("abcde", LINEAR, rounds=10)
    async with peers() as start:
        await begin(start, owners)
        await a.peer.until(lambda: a.peer.progress.position.round == 3)
        start.cut_off("d", "e")
        await finish(owners)
        assert "d, e" in await a.headline()
        prevailing = a.peer.model()
        assert not torch.equal(prevailing, e.peer.model())
        start.cut_off()
        await a.peer.until(lambda: len(a.peer.job.final_models.compare().same) == 4)
        await check_one_model(owners)
        assert torch.equal(prevailing, e.peer.model())


async def test_a_model_that_is_imported_after_the_end_replaces_no_other(peers, tmp_path):
    a, b, c = owners = owners_of("abc", LINEAR, rounds=10)
    early = tmp_path / "early.safetensors"
    async with peers() as start:
        await begin(start, owners)
        await c.peer.until(lambda: c.peer.progress.position.round == 1)
        await c.peer.job.running().export_model(early)
        await finish(owners)
        for owner in (b, c):
            await owner.peer.job.running().import_model(str(early))
        await a.peer.job.load_again()
        await trio.sleep(10)
        assert "The model is another one at b, c" in await a.headline()
        assert not torch.equal(a.peer.model(), c.peer.model())


@pytest.mark.parametrize("cut_s", [4, 100])
async def test_idle_peers_do_not_cost_a_peer_that_is_cut_off_its_training(peers, cut_s):
    a, b, c = owners = owners_of("abc", rounds=30)
    a.steps_left = b.steps_left = 3
    async with peers() as start:
        await begin(start, owners)
        await c.peer.until(lambda: c.peer.progress.position.round == 5)
        start.cut_off("c")
        await trio.sleep(cut_s)
        start.cut_off()
        await finish(owners)
        await a.peer.until(lambda: len(a.peer.overlay.links) == 2)
        await trio.sleep(5)
        await check_one_model(owners)
        assert a.peer.model()[c.number] > 50  # of its 60 steps


@pytest.mark.quick
@pytest.mark.parametrize(
    ("sections", "merge", "expected"),
    [
        ({"gossip": {"topology": "ring"}}, "never", "differ, because the job has no merge"),
        ({"gossip": {"wire": "topk"}}, "end", "differ, because a merge with gossip.wire topk"),
        ({"model": {"name": "mlp", "personal": ["head"]}}, "end", "the same shared weights"),
    ],
)
async def test_unequal_models_are_not_called_the_same(peers, sections, merge, expected):
    owners = owners_of("abcd", LINEAR | sections, rounds=3, merge=merge, min_peers=4)
    async with peers() as start:
        await begin(start, owners)
        await finish(owners)
        await trio.sleep(2)
        assert expected in await owners[0].headline()
