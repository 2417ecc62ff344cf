"""Peers whose learners let training scripts do the local steps."""

import threading
import time

import pytest
import torch
from torch import nn

from learner.job.reading import job_from_table
from tests.gossipd.conftest import Script

pytestmark = pytest.mark.quick

SHORT = {"rounds": 3, "local_steps": 2}


def script_job(*, liars=0, fragments=1, **training):
    table = {
        "model": {"name": "script"},
        "training": SHORT | {"min_peers": 1} | training,
        "robust": {"liars": liars},
    }
    table["gossip"] = {"fragments": fragments}
    return job_from_table(table, source="test")


def script_of(peer, value, size=4, **options):
    return Script(peer.config.data_dir, {"w": torch.full((size,), float(value))}, **options)


async def linked(one, two):
    await one.until(lambda: two.id in one.overlay.links)


async def test_scripts_start_from_the_weights_of_one_peer_and_stay_together(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        scripts = {one.id: script_of(one, 100), two.id: script_of(two, 200)}
        await one.job.spreader.submit(script_job())
        for peer in (one, two):
            await peer.until_state("finished")
            scripts[peer.id].ended()
        first = 100 if one.id < two.id else 200
        assert one.model().tolist() == two.model().tolist() == [first - 6] * 4
        assert scripts[one.id].model["w"].tolist() == [first - 6] * 4
        assert len(one.saw("train.bootstrapped") + two.saw("train.bootstrapped")) == 1


@pytest.mark.parametrize("delay", [0, 1])
async def test_scripts_train_without_waiting_for_each_other(peers, delay):
    """One may be a round ahead when they exchange the difference."""
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        scripts = [script_of(one, 100), script_of(two, 100)]
        job = script_job(mode="async", rounds=30, delay=delay, min_peers=2)
        await one.job.spreader.submit(job)
        for peer in (one, two):
            await peer.until_state("finished")
        models = [script.ended().model["w"] for script in scripts]
        values = [float(model[0]) for model in models]
        assert values == pytest.approx([100 - 60] * 2, abs=2 + delay)
        assert sum(values) == pytest.approx(2 * (100 - 60), abs=2 * delay)


@pytest.mark.parametrize("fragments", [1, 3])
async def test_a_late_script_starts_from_its_neighbours_model(peers, fragments):
    async with peers() as start:
        one = await start("a", job=script_job(rounds=50, fragments=fragments))
        first = script_of(one, 100)
        await one.until(lambda: one.progress.position.round >= 5)
        two = await start("b")
        late = script_of(two, 0)
        await two.until_state("finished")
        await one.until_state("finished")
        assert two.saw("train.bootstrapped")[0]["round"] >= 5
        assert first.ended().model["w"].tolist() == late.ended().model["w"].tolist()
        assert late.taken < 100


async def test_a_run_goes_on_with_another_script_after_a_crash(peers):
    async with peers() as start:
        one = await start("a")
        again = []
        script_of(one, 100, steps=5, then=lambda: again.append(script_of(one, 0)))
        await one.job.spreader.submit(script_job(rounds=20))
        await one.until_state("finished")
        assert again[0].ended().model["w"].tolist() == [60] * 4
        assert again[0].taken == 36  # the interrupted round again, from its beginning


async def test_of_two_models_that_begin_together_one_has_to_change(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        lower, higher = sorted((one, two), key=lambda peer: peer.id)
        kept, refused = script_of(lower, 100), script_of(higher, 100, size=5)
        right = []

        def correct_it():
            refused.ended()
            until = time.monotonic() + 120
            while len(higher.learners) < 2:  # there is no daemon that a script could ask to wait
                assert time.monotonic() < until, "no second learner was started"
                time.sleep(0.001)
            right.append(script_of(higher, 0))

        threading.Thread(target=correct_it, daemon=True).start()
        await one.job.spreader.submit(script_job(min_peers=2))
        for peer in (one, two):
            await peer.until_state("finished")
        assert "w is [5] here and [4] at" in str(refused.error)
        assert kept.ended().model["w"].tolist() == right[0].ended().model["w"].tolist()


async def test_robust_rules_mix_the_models_of_scripts(peers):
    """Nobody's first weights are taken; the rule then leaves out the model that is far from the
    others."""
    async with peers() as start:
        running = [await start(name) for name in "abcd"]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == 3)
        scripts = [script_of(p, value) for p, value in zip(running, (10, 10, 10, 999), strict=True)]
        await running[0].job.spreader.submit(script_job(liars=1, min_peers=4, rounds=1))
        for peer in running:
            await peer.until_state("finished")
            assert not peer.saw("train.bootstrapped")
        assert [s.ended().model["w"][0].item() for s in scripts[:3]] == [8, 8, 8]


async def test_a_script_with_less_data_ends_early_and_nobody_waits_for_it(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        short = script_of(one, 100, steps=5, ends=True)
        long = script_of(two, 100)
        await one.job.spreader.submit(script_job(rounds=20, min_peers=2))
        await one.until(lambda: "has ended in round 3 of 20" in str(one.progress.reason))
        left_out = two.job.left_out
        await two.until(lambda: "script has ended" in left_out.members().get(one.id, ""))
        for peer in (one, two):
            await peer.until_state("finished")
            assert peer.progress.position.round == 20
        assert short.ended().taken == 5
        assert long.ended().taken == 40
        assert one.model().tolist() == two.model().tolist()


async def test_the_job_ends_when_all_scripts_have_ended(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        scripts = [script_of(one, 100, steps=5, ends=True), script_of(two, 100, steps=9, ends=True)]
        await one.job.spreader.submit(script_job(rounds=100_000, min_peers=2))
        for peer in (one, two):
            await peer.until_state("finished")
            assert "all training scripts have ended" in str(peer.progress.reason)
        assert [script.ended().taken for script in scripts] == [5, 9]
        assert one.model().tolist() == two.model().tolist()


async def test_scripts_that_do_the_same_work_are_told(peers, capsys):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        scripts = script_of(one, 100), script_of(two, 100)
        await one.job.spreader.submit(script_job(min_peers=2))
        for peer, other in ((one, "b"), (two, "a")):
            await peer.until_state("finished")
            (warning,) = peer.saw("train.warning")
            assert warning["reason"] in peer.progress.to_json()["warnings"]
            assert f"this peer and {other} do the same training" in warning["reason"]
        for script in scripts:
            script.ended()
        assert capsys.readouterr().err.count("Give the scripts different data (peer.part") == 2


async def test_scripts_that_disagree_are_not_mixed(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        lower, higher = sorted((one, two), key=lambda peer: peer.id)
        right = script_of(lower, 100, agree={"classes": ["cat", "dog"]})
        wrong = script_of(higher, 100, agree={"classes": ["dog", "cat"]})
        await one.job.spreader.submit(script_job(min_peers=2))
        await higher.until(lambda: not wrong.is_alive())
        assert "classes is dog, cat here and cat, dog at" in str(wrong.error)
        right.steps = 0


def with_frozen_layer():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(3, 1, bias=False), nn.Linear(2, 1, bias=False))
    model[0].requires_grad_(False)
    return model


async def test_layers_that_are_unfrozen_later_take_part_from_then_on(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        scripts = []

        def unfreeze(peer, changed):
            for script in scripts:
                if script.taken == 5:
                    script.model[0].requires_grad_(True)

        for peer, value in ((one, 100), (two, 200)):
            model = with_frozen_layer()
            model[1].weight.data.fill_(value)
            scripts.append(Script(peer.config.data_dir, model, after=unfreeze))
        await one.job.spreader.submit(script_job(rounds=8, min_peers=2))
        for peer in (one, two):
            await peer.until_state("finished")
            assert peer.progress.position.round == 8
            assert len(peer.learners) == 2
        first, second = (script.ended().model for script in scripts)
        assert torch.equal(first[0].weight, second[0].weight)
        assert one.model().tolist() == two.model().tolist()
        assert len(one.model()) == 5


async def test_a_script_that_unfreezes_layers_alone_is_told(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)

        def unfreeze(peer, changed):
            if scripts[0].taken == 5:
                scripts[0].model[0].requires_grad_(True)

        scripts = [
            Script(peer.config.data_dir, with_frozen_layer(), after=after)
            for peer, after in ((one, unfreeze), (two, lambda peer, changed: None))
        ]
        await one.job.spreader.submit(script_job(rounds=50, min_peers=2))
        for peer, other in ((one, "b"), (two, "a")):
            text = f"trains other layers than that of {other}"
            await peer.until(
                lambda peer=peer, text=text: text in " ".join(peer.progress.to_json()["warnings"])
            )
        for script in scripts:
            script.steps = 0
