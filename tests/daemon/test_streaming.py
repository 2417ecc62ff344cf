"""Whole nodes stream a model while their scripts train on. Real scripts, in virtual time."""

import math
import random

import pytest
import torch
import trio

from learner.script import needs
from tests.daemon import streaming_script, test_plans
from tests.daemon.streaming_script import BOUND
from tests.daemon.test_healing import (
    ABSENCES,
    befall,
    downloads,
    end,
    no_relays,  # noqa: F401 (a fixture)
    reach,
    run_of,
    warnings,
    whole_exchanges,
)
from tests.daemon.test_plans import (
    STEP_S,
    STEPS,
    UPLOAD_S,
    lines_of,
    small_model,  # noqa: F401 (a fixture)
)
from tests.daemon.unreliable_peers import begin, finish
from tests.daemon.worlds import seeds

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

FIXED = {"bits": 3.0, "rounds": 2, "fragments": 4}
GOOD_ACCURACY = 0.5  # an owner alone has a quarter of the classes


class Network(test_plans.Network):
    def __init__(self, upload_s, *, rounds, **sections):
        super().__init__(
            upload_s, rounds=rounds, algorithm=sections.pop("algorithm", "scaffold"), **sections
        )

    def new_owner(self, name):
        owner = super().new_owner(name)
        owner.script_class = streaming_script.Script
        owner.spoilt = {}
        owner.has_all_classes = False
        owner.on_model = lambda model: None
        owner.after_step = lambda model, optimizer, step: None
        owner.after_loop = lambda model: None
        return owner

    def final_scripts(self):
        for owner in self.owners:
            owner.script.join(60)
        return [owner.script for owner in self.owners]


def check_final_model(network):
    """All scripts end with the daemons' model, and that has learnt all owners' classes."""
    joint = network.owners[0].peer.model()
    for script in network.final_scripts():
        weights = script.model.shared()
        assert weights.equal(joint[: len(weights)])
        assert script.accuracy() > GOOD_ACCURACY


def streams(owner):
    return [row["round"] for row in owner.rows if "fragments" in (row.get("plan") or {})]


@pytest.mark.parametrize(
    ("upload_s", "min_share"), [(lines_of("abcd"), 0.9), (lines_of("abcd", d=3 * UPLOAD_S), 0.8)]
)
async def test_the_automatic_plan_streams_and_rounds_keep_their_meaning(peers, upload_s, min_share):
    network = Network(upload_s, rounds=60)
    async with peers() as start:
        await network.train(start)
        check_final_model(network)
        for owner in network.owners:
            assert owner.share_in_steps() > min_share
            assert streams(owner) == [row["round"] for row in owner.rows]
            assert [row["round"] for row in owner.all_rows] == list(range(1, 61))
            assert {(row["mixed"], row["own_weight"]) for row in owner.rows} == {(3, 0.25)}
            assert sum(row["steps_s"] for row in owner.all_rows) == pytest.approx(600 * STEP_S)
            assert owner.script.seen.positions == [(step // STEPS + 1, step) for step in range(600)]
            assert not warnings(owner)
        assert (await run_of(network.owners[0]))["is_complete"]


@pytest.mark.parametrize(("max_partners", "is_streamed"), [(1, True), (2, False)])
async def test_quick_lines_stream_if_an_owner_has_no_memory_for_whole_models(
    peers, monkeypatch, max_partners, is_streamed
):
    limits = [9, max_partners, 9]
    monkeypatch.setattr(needs, "MIN_WEIGHTS", 0)
    monkeypatch.setattr(needs, "max_partners", lambda weights, costs, room: limits.pop())
    network = Network(lines_of("abc", 0.01), rounds=6)
    async with peers() as start:
        await network.train(start)
        for owner in network.owners:
            assert streams(owner) == ([1, 2, 3, 4, 5, 6] if is_streamed else [])


@pytest.mark.gate
async def test_a_fixed_plan_gives_the_same_bits_on_any_line(peers, tmp_path):
    models = []
    for upload_s in (0.05, 2 * UPLOAD_S):
        network = Network(lines_of("abc", upload_s), rounds=8, plan=FIXED)
        async with peers() as start:
            await network.train(start)
            assert streams(network.owners[0]) == [1, 3, 5, 7, 8]
            models.append(network.owners[0].peer.model())
        for name in "abc":
            (tmp_path / name).rename(tmp_path / f"{name} {upload_s}")
    assert models[0].equal(models[1])


@pytest.mark.parametrize("algorithm", [pytest.param("scaffold", marks=pytest.mark.gate), "dpsgd"])
async def test_all_scripts_see_the_same_joint_model_after_each_turn(peers, algorithm):
    training = {"evaluate_every": 1}
    network = Network(lines_of("abc"), rounds=9, plan=FIXED, training=training, algorithm=algorithm)
    async with peers() as start:
        await network.train(start)
        first, *others = (script.seen for script in network.final_scripts())
        # A leg after each turn, and at the end. The first turn leaves own statistics.
        assert list(first.joint) == [35, 55, 75, 90]
        for seen in others:
            for own, of_first in ((seen.joint, first.joint), (seen.evaluated, first.evaluated)):
                assert own.keys() == of_first.keys()
                assert all(own[step].equal(of_first[step]) for step in own)


@pytest.mark.gate
async def test_zeros_clamps_and_weights_that_are_frozen_tied_or_personal_stay(peers):
    """The script prunes once, while a part of that layer is in flight, and masks its gradients."""
    pruned = torch.arange(96 * 64).view(96, 64) % 3 == 0

    def prune(model, optimizer, step):
        if step == 37:
            model.first.weight.data[pruned] = 0
            model.first.weight.register_hook(lambda gradient: gradient * ~pruned)
            optimizer.state[model.first.weight]["momentum_buffer"][pruned] = 0

    network = Network(lines_of("abc"), rounds=7, plan=FIXED)

    for owner in network.owners:
        owner.after_step = prune
    async with peers() as start:
        await network.train(start)
        scripts = network.final_scripts()
        for script in scripts:
            model = script.model
            assert not model.first.weight[pruned].any()
            assert model.first.weight[~pruned].all()
            for joint in script.seen.joint.values():
                assert joint[: pruned.numel()].abs().max() <= BOUND
            assert model.first.weight.abs().max() == BOUND
            assert model.still.weight.equal(script.first_weights)
            assert model.again.weight is model.twice.weight
            assert model.calls.item() == 70  # a buffer keeps what it has counted in flight
        assert not scripts[0].model.offset.equal(scripts[1].model.offset)


@pytest.mark.parametrize("step", [32, 35, 36])
async def test_a_layer_that_is_unfrozen_within_a_turn_takes_part(peers, monkeypatch, step):
    monkeypatch.setattr(streaming_script.Script, "kill", lambda script: None)  # with its learner

    def unfreeze(model, optimizer, steps_done):
        if steps_done == step:
            model.frozen.requires_grad_(True)

    network = Network(lines_of("abc"), rounds=13, plan=FIXED)
    for owner in network.owners:
        owner.after_step = unfreeze
    async with peers() as start:
        await network.train(start)
        scripts = network.final_scripts()
        for script in scripts:
            assert script.model.frozen.any()
            assert script.model.frozen.equal(scripts[0].model.frozen)
            assert script.model.shared().equal(scripts[0].model.shared())
            assert script.seen.positions[-1] == (13, 129)
        assert streams(network.owners[0])[-1] == 13
        assert not any(map(warnings, network.owners))


@pytest.mark.parametrize(
    ("factor", "step"),
    [
        pytest.param(1e5, 33, marks=pytest.mark.gate),
        (1e5, 35),  # the last step of a leg
        (1e5, 36),  # the first step of a leg
        (1e5, 70),
        (math.nan, 43),
        (math.nan, 70),
    ],
)
async def test_the_guard_undoes_a_bad_batch_before_a_fragment_leaves(peers, factor, step):
    network = Network(lines_of("abc"), rounds=7, plan=FIXED, training={"guard": True})
    network.owners[-1].spoilt = {step: factor}
    async with peers() as start:
        await network.train(start)
        for script in network.final_scripts():
            weights = len(script.model.shared())
            assert max(model[:weights].abs().max() for model in script.seen.joint.values()) < 3
        kinds = [[kind for kind, _ in warnings(owner)] for owner in network.owners]
        assert kinds == [[], [], ["outlier"]]


@pytest.mark.parametrize("steps", [pytest.param(32, marks=pytest.mark.gate), 35, 50])
async def test_scripts_that_end_early_leave_all_their_fragments(peers, steps):
    """Their last edit arrives as it is, like best weights that they have loaded."""

    def load_best(model):
        for weight in model.parameters():
            weight.data.fill_(0.125)

    network = Network(lines_of("abc"), rounds=40, plan=FIXED, algorithm="dpsgd")
    for owner in network.owners:
        owner.steps_left = steps
        owner.after_loop = load_best
    async with peers() as start:
        await network.train(start)
        scripts = network.final_scripts()
        assert network.owners[0].rows[-1]["round"] <= 9
        assert (scripts[0].model.shared() == 0.125).all()
        assert {row["mixed"] for row in network.owners[0].rows if row.get("steps_s")} == {2}


async def test_the_plan_follows_a_line_that_changes(peers):
    network = Network(lines_of("abcd", 0.05), rounds=70)
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        for round, upload_s in [(10, UPLOAD_S), (35, 0.05)]:
            await reach(first, round)
            network.lines.seconds = dict.fromkeys(network.lines.seconds, upload_s)
        await end(network.owners)
        check_final_model(network)
        assert 11 <= min(streams(first)) <= 17
        assert 35 <= max(streams(first)) <= 50
        assert first.script.seen.positions == [(step // STEPS + 1, step) for step in range(700)]


async def test_all_wait_with_compression_while_one_script_cannot_stream(peers, monkeypatch):
    network = Network(lines_of("abcd"), rounds=40, plan=FIXED)
    first, *_, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 10)
        with monkeypatch.context() as patch:
            hello = "learner.script.attachment.AttachedScript.can_stream"
            part = str(last.peer.config.data_dir)
            patch.setattr(hello, property(lambda script: part not in str(script._run)))
            await reach(first, 24)
        await end(network.owners)
        check_final_model(network)
        assert not whole_exchanges(first)
        assert not set(streams(first)) & set(range(15, 24))
        assert streams(first)[-1] == 40


@pytest.mark.parametrize(("event", "lasts_s", "fetched"), [*ABSENCES, ("flap", 20.0, [])], ids=str)
async def test_only_a_new_or_long_absent_owner_downloads(peers, event, lasts_s, fetched):
    network = Network(lines_of("abcd"), rounds=30 + int(lasts_s), training={"min_peers": 2})
    owners = network.owners
    async with peers() as start:
        await begin(start, owners[:3] if event == "join" else owners)
        await reach(owners[0], 5)
        await trio.sleep(1.5)
        network.lines.fetched.clear()
        await befall(start, owners, event, lasts_s)
        await end(owners)
        check_final_model(network)
        assert downloads(network) == fetched
        for owner in owners[:3]:
            assert streams(owner) == [row["round"] for row in owner.rows]
            assert min(row["mixed"] for row in owner.rows) >= 2
            assert not warnings(owner)
        assert owners[0].rows[-3]["mixed"] == 3


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("count", [2, 4])
async def test_a_world_ends_with_one_model(peers, count, seed):
    draw = random.Random(seed)
    events = draw.sample(["restart", "sleep", "pause", "hang", "split", "flap", "script"], 4)
    plan = {"bits": 3.0, "rounds": draw.choice([1, 3]), "fragments": draw.choice([3, 4, 8])}
    training = {"min_peers": min(2, count - 1), "guard": True}
    network = Network(lines_of("abcd"[:count]), rounds=160, plan=plan, training=training)
    first, *others = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 2)
        for event in events:
            await trio.sleep(draw.uniform(5, 15))
            if event == "script":
                others[-1].script.kill()
            else:
                await befall(start, [first, *others], event, draw.choice([2.0, 30.0]))
            draw.shuffle(others)
        await finish(network.owners, 5000)
        await end(network.owners)
        assert first.rows[-3]["mixed"] == count - 1
        assert streams(first)[-1] == 160
        scripts = network.final_scripts()
        assert all(script.model.shared().equal(scripts[0].model.shared()) for script in scripts)
        assert scripts[0].accuracy() > GOOD_ACCURACY * count / 4
