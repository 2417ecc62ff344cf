"""All owners change over to fixed BatchNorm statistics in one round."""

import dataclasses

import pytest

from cli.control.training import progress
from daemon.job.training.defaults import Defaults
from tests.daemon.test_healing import befall, end, no_relays, reach  # noqa: F401 (a fixture)
from tests.daemon.test_plans import STEPS, lines_of, small_model  # noqa: F401 (a fixture)
from tests.daemon.test_streaming import Network
from tests.daemon.unreliable_peers import begin, finish

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

ROUNDS = 48


def watch_modes(network):
    """Return, for each owner, whether BatchNorm was in training mode, by the run's step."""
    modes = {owner.name: {} for owner in network.owners}
    for owner in network.owners:

        def note(model, inputs, owner=owner):
            if model.training:
                modes[owner.name][owner.script.peer.steps_done] = model.norm.training

        owner.on_model = lambda model, note=note: model.register_forward_pre_hook(note)
    return modes


@pytest.mark.parametrize(
    "sections",
    [
        {"plan": {"bits": 3.0, "rounds": 2, "fragments": 4}},
        {"plan": {"bits": 3.0, "rounds": 2}},
        {"privacy": {"secure_aggregation": True}, "gossip": {"topology": "complete"}},
    ],
    ids=["streamed", "whole", "secure"],
)
async def test_all_change_with_the_same_step_and_share_the_statistics(peers, sections):
    network = Network(lines_of("abc", 0.3), rounds=ROUNDS, **sections)
    modes = watch_modes(network)
    async with peers() as start:
        await network.train(start)
        first, *others = (script.model.with_statistics() for script in network.final_scripts())
        assert all(model.equal(first) for model in others)
        for owner in network.owners:
            assert modes[owner.name] == {step: step < 24 * STEPS for step in range(ROUNDS * STEPS)}
            assert {row.get("joint_statistics_from") for row in owner.all_rows} == {None, 25}
            shown = dict(progress(owner.peer.progress.to_json() | {"untrained_parts": []}))
            assert shown["BatchNorm"] == "trained with the joint statistics since round 25"


@pytest.mark.parametrize("event", ["join", "restart"])
async def test_an_owner_that_comes_after_the_change_has_it_at_once(peers, event):
    network = Network(lines_of("abc", 0.3), rounds=40, training={"min_peers": 2})
    owners = network.owners
    modes = watch_modes(network)
    async with peers() as start:
        await begin(start, owners[:2] if event == "join" else owners)
        await reach(owners[0], 22)
        await befall(start, owners, event, 3.0)
        modes["c"].clear()
        await end(owners)
        assert set(modes["c"].values()) == {False}


async def test_a_continued_run_keeps_the_joint_statistics(peers):
    network = Network(lines_of("abc", 0.3), rounds=ROUNDS)
    modes = watch_modes(network)
    longer = Network(lines_of("abc", 0.3), rounds=ROUNDS + 6).job
    async with peers() as start:
        await network.train(start)
        for owner, script in zip(network.owners, network.final_scripts(), strict=True):
            script.kill()
            modes[owner.name].clear()
        leader = network.owners[0].peer
        await leader.job.submit(longer)
        await leader.until(lambda: leader.progress.position.round > ROUNDS)
        await finish(network.owners, 3000)
        assert [set(by_step.values()) for by_step in modes.values()] == [{False}] * 3


async def test_a_run_of_an_earlier_release_keeps_its_own_statistics(peers, monkeypatch):
    announce = Defaults.announce

    def as_earlier(defaults, posted, choice):
        announce(defaults, posted, dataclasses.replace(choice, fixes_statistics=False))

    network = Network(lines_of("ab", 0.3), rounds=12)
    modes = watch_modes(network)
    async with peers() as start:
        with monkeypatch.context() as patch:
            patch.setattr(Defaults, "announce", as_earlier)
            await begin(start, network.owners)
            await reach(network.owners[0], 2)
        network.owners[0].script.kill()  # the leader's next script submits its fit again
        await finish(network.owners, 3000)
        assert all(all(by_step.values()) for by_step in modes.values())
        assert network.owners[0].peer.progress.to_json()["joint_statistics_from"] is None


async def test_owners_with_equal_data_keep_their_own_statistics(peers):
    network = Network(lines_of("abc", 0.3), rounds=ROUNDS)
    modes = watch_modes(network)
    for owner in network.owners:
        owner.has_all_classes = True
    async with peers() as start:
        await network.train(start)
        for owner in network.owners:
            assert set(modes[owner.name].values()) == {True}
            assert not any(row.get("joint_statistics_from") for row in owner.all_rows)


async def test_a_single_owner_keeps_its_own_statistics(peers):
    network = Network(lines_of("a", 0.3), rounds=4)
    modes = watch_modes(network)
    async with peers() as start:
        await network.train(start)
        assert set(modes["a"].values()) == {True}
