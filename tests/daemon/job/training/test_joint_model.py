"""A run with secure aggregation begins, goes on and ends with one model at all members."""

import dataclasses
import re

import pytest
import safetensors.torch
import torch
import trio

from daemon.control.errors import RpcError
from daemon.job.exchange.sums.exchange import SumExchange
from daemon.job.processes.learner_process import LearnerDied
from daemon.job.training import first_weights
from gossipd_study.results.comparison.figures import ALONE
from gossipd_study.results.comparison.models import compared
from learner.job.reading import job_from_table
from learner.job.settings import Gossip, Optimizer, Partition, Privacy
from learner.privacy import budget
from learner.protocol.messages import Bootstrap, OfferMerge, RunLocal
from learner.protocol.sums import AddShares, OpenSum
from learner.training import assembly
from overlay.transfer.data_link import FetchFailed
from tests.daemon.test_scripts import script_of

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]


def secure(job, **training):
    training = {"min_peers": 3, "local_steps": 2, "evaluate_every": 100} | training
    return dataclasses.replace(
        job,
        partition=Partition("iid", 6),
        gossip=Gossip(topology="complete", wire="fp32"),
        privacy=dataclasses.replace(job.privacy, secure_aggregation=True),
        training=dataclasses.replace(job.training, **training),
    )


def secure_scripts(**training):
    table = {"model": {"name": "script"}, "privacy": {"secure_aggregation": True}}
    table["training"] = {"rounds": 3, "local_steps": 2, "min_peers": 3} | training
    return job_from_table(table, source="test")


async def member(start, name):
    """With its own part of the data: claiming one would delay some peers by whole runs."""
    return await start(name, data={"part": str(1 + "abcdef".index(name))})


async def members(start, names):
    running = [await member(start, name) for name in names]
    for peer in running:
        await peer.until(lambda peer=peer: len(peer.overlay.links) >= len(names) - 1)
    return running


def bits(peer):
    return peer.model().numpy().tobytes()


async def one_model(running, rounds=None):
    """Wait until all have finished the current run with the same bits, and return these."""

    def have_one():
        ends = {
            (peer.progress.state, peer.progress.run, peer.progress.position.round)
            for peer in running
        }
        is_over = ends == {("finished", running[0].job.run, running[0].progress.position.round)}
        return is_over and len(set(map(bits, running))) == 1

    await running[0].until(have_one, within_s=90)
    assert rounds in (None, running[0].progress.position.round)
    for peer in running:
        assert not sent(peer, OfferMerge)
        assert all(len(command.weights) == 1 for command in sent(peer, Bootstrap))
    return bits(running[0])


def sent(peer, kind):
    return [one for learner in peer.learners for one in learner.commands if isinstance(one, kind)]


def before(peer, kind, action):
    """Call `action(command)` before the peer's learner gets a command of this kind."""
    learner = peer.learner.learner
    answer = learner.answer

    def watched(command, payload):
        if isinstance(command, kind):
            action(command)
        return answer(command, payload)

    learner.answer = watched


async def fetch_model(peer, donor, stream="model"):
    offer, model = await peer.overlay.fetch(donor.id, donor.job.run, stream, -1, check=id)
    return offer.version, bytes(model)


# Joining and returning.


@pytest.mark.quick
async def test_the_model_that_a_member_gets_within_a_round_is_the_last_sum(peers, small_job):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        c.work_s = 3.0
        await a.job.submit(secure(small_job))
        await a.until(lambda: len(sent(a, RunLocal)) == 2)
        await trio.sleep(0.5)
        assert len(sent(c, RunLocal)) == 1  # it has not trained on, and a has
        assert await fetch_model(b, a) == (1, bits(c))


@pytest.mark.quick
async def test_a_joiner_takes_one_donors_model_before_it_trains_and_is_summed(peers, small_job):
    async with peers() as start:
        running = await members(start, "abc")
        await running[0].job.submit(secure(small_job, rounds=6))
        for peer in running:
            peer.work_s = 1.0
        await running[0].until(lambda: running[0].progress.position.round >= 1)
        late = await member(start, "d")
        await one_model([*running, late], 6)
        commands = [type(command) for command in late.learner.commands]
        assert commands.index(Bootstrap) < commands.index(RunLocal)
        assert running[0].saw("train.round")[-1]["mixed"] == 3


async def test_a_peer_that_joins_after_the_end_gets_the_last_model(peers, small_job):
    async with peers() as start:
        running = await members(start, "abc")
        await running[0].job.submit(secure(small_job, rounds=2))
        last = await one_model(running, 2)
        late = await member(start, "d")
        assert await one_model([*running, late], 2) == last
        assert not sent(late, RunLocal)


@pytest.mark.parametrize("away", ["cut off", "stopped"])
async def test_a_returning_peer_does_not_keep_its_model(peers, small_job, away):
    async with peers() as start:
        a, *_, d = running = await members(start, "abcd")
        await a.job.submit(secure(small_job, rounds=8))
        await d.until(lambda: d.progress.position.round >= 1)
        start.cut_off("d") if away == "cut off" else await d.job.stop(True)
        await a.until(lambda: a.progress.position.round >= 3)
        for peer in running:
            peer.work_s = 5.0
        start.cut_off() if away == "cut off" else await d.job.stop(False)
        await a.until(lambda: a.saw("train.round")[-1]["mixed"] == 3)
        for peer in running:
            peer.work_s = 0.01
        await one_model(running, 8)
        assert d.saw("train.bootstrapped")[0]["round"] >= 3
        assert not d.saw("train.rejoined")


async def test_a_donor_that_gives_nothing_is_passed_over(peers, small_job, monkeypatch):
    async with peers() as start:
        running = await members(start, "abc")
        await running[0].job.submit(secure(small_job, rounds=2))
        await one_model(running, 2)
        asked, provide = [], SumExchange.provide

        async def seldom(self, peer, want):
            asked.append(trio.current_time())
            if len(asked) <= 7:
                raise FetchFailed("not now")
            return await provide(self, peer, want)

        monkeypatch.setattr(SumExchange, "provide", seldom)
        await one_model([*running, await member(start, "d")], 2)
        assert asked[-1] - asked[0] > 1  # with pauses


# The first model.


@pytest.mark.quick
async def test_initial_models_that_differ_between_machines_become_one(
    peers, small_job, monkeypatch
):
    one_peer, count = assembly.one_peer, iter(range(9))

    def on_another_machine(*arguments, **options):
        trainer = one_peer(*arguments, **options)
        trainer.x[0, 0] += 1e-6 * next(count)
        return trainer

    monkeypatch.setattr(assembly, "one_peer", on_another_machine)
    async with peers() as start:
        running = await members(start, "abcd")
        await running[0].job.submit(secure(small_job, rounds=2))
        await one_model(running, 2)
        for peer in running:
            assert [row["mixed"] for row in peer.saw("train.round")] == [3, 3]


async def test_of_all_scripts_only_one_gives_its_weights_and_only_to_enough(peers, monkeypatch):
    monkeypatch.setattr(first_weights, "LOWEST_ID_S", 1.0)
    async with peers() as start:
        first, second, late = running = sorted(await members(start, "abc"), key=lambda p: p.id)
        late.configure_s = 20.0
        scripts = [script_of(peer, 100 * (1 + n)) for n, peer in enumerate(running)]
        await first.job.submit(secure_scripts())
        await first.until(lambda: "2 of at least 3 scripts" in str(first.progress.reason))
        for asking, asked in ((first, second), (second, first)):
            with pytest.raises(FetchFailed, match="this peer is starting"):
                await fetch_model(asking, asked)
        await one_model(running, 3)
        assert [script.ended().model["w"].tolist() for script in scripts] == [[100 - 6] * 4] * 3
        assert first.config.node.name in late.progress.start.first_weights


# The end.


@pytest.mark.quick
async def test_a_member_that_misses_the_last_sum_gets_it_from_finished_peers(peers, small_job):
    async with peers() as start:
        a, b, c = await members(start, "abc")
        await a.job.submit(secure(small_job, rounds=3))
        await c.until(lambda: c.progress.position.round == 1)
        before(c, OpenSum, lambda command: command.round == 3 and c.vanish())
        for peer in (a, b):
            await peer.until_state("finished")
        b.vanish()  # so that too few are left to train
        again = await member(start, "c")
        await one_model([a, again], 3)
        assert not sent(again, RunLocal)
        assert again.progress.checkpoint.round == 3
        assert again.progress.results.last["round"] == again.progress.results.best["round"] == 3


async def test_two_groups_that_have_finished_apart_end_with_one_model(peers, small_job):
    async with peers() as start:
        running = await members(start, "abcdef")
        await running[0].job.submit(secure(small_job, rounds=4))
        await running[0].until(lambda: running[0].progress.position.round == 1)
        start.cut_off("a", "b", "c")
        apart = {await one_model(running[:3], 4), await one_model(running[3:], 4)}
        assert len(apart) == 2
        start.cut_off()
        assert await one_model(running, 4) in apart
        assert sum(len(sent(peer, Bootstrap)) for peer in running) >= 3
        for peer in running:  # what a restart or an export would give
            await peer.job.load_again()
        await trio.sleep(1)
        assert await one_model(running, 4) in apart


@pytest.mark.parametrize(
    ("training", "lr"),
    [
        ({"patience": 2, "evaluate_every": 1}, 1e-30),
        ({"converged_change": 0.01, "converged_rounds": 2, "on_converged": "stop"}, 1e-5),
    ],
)
async def test_all_end_early_with_the_same_bits(peers, small_job, training, lr):
    job = dataclasses.replace(secure(small_job, rounds=90, **training), optimizer=Optimizer(lr=lr))
    async with peers() as start:
        running = await members(start, "abcd")
        for peer in running:
            peer.work_s = 1.0
        await running[0].job.submit(job)
        await one_model(running)
        assert 2 <= running[0].progress.position.round < 20
        assert len({str(peer.progress.reason) for peer in running}) == 1


@pytest.mark.parametrize(
    ("steps", "rounds", "reason"),
    [
        ((4, 4, 4, 4), 2, "all training scripts have ended|fewer than 3"),
        ((2, 6, 99, 99), 3, "after 3 rounds, fewer than 3 members could still add an update"),
        ((2, 99, 99, 99), 5, "^$"),
    ],
)
async def test_a_run_ends_when_too_few_scripts_go_on(peers, steps, rounds, reason):
    async with peers() as start:
        running = await members(start, "abcd")
        scripts = [
            script_of(peer, 100, steps=count, ends=True)
            for peer, count in zip(running, steps, strict=True)
        ]
        await running[0].job.submit(secure_scripts(rounds=5))
        await one_model(running, rounds)
        for peer, script in zip(running, scripts, strict=True):
            assert script.ended().error is None
            if script.taken < script.steps:  # one that ends by itself leaves at once
                assert script.model["w"].tolist() == peer.model().tolist()
            assert re.search(reason, str(peer.progress.reason))


async def test_a_private_run_ends_when_a_discarded_round_has_used_up_the_budget(
    peers, small_job, monkeypatch
):
    monkeypatch.setattr(
        budget, "_epsilon", lambda history, delta: sum(r / n * count for n, r, count in history)
    )
    job = dataclasses.replace(small_job, privacy=Privacy("records", epsilon=2.0))
    async with peers() as start:
        a, _, c = running = await members(start, "abc")
        await a.job.submit(secure(job, rounds=5))
        await c.until(lambda: c.progress.position.round == 1)
        c.faults[AddShares] = LearnerDied("killed by SIGKILL")
        await one_model(running, 4)
        assert "privacy budgets are spent" in str(a.progress.reason)
        assert sum(one.steps for one in a.store.private_steps()) == 5 * 2


# What the owner does with the model.


@pytest.mark.quick
async def test_exports_are_the_joint_model_and_an_import_is_refused(peers, small_job, tmp_path):
    async with peers() as start:
        a, b, _ = running = await members(start, "abc")
        await a.job.submit(secure(small_job, rounds=2, merge="end"))
        last = await one_model(running, 2)
        files = [tmp_path / "a.safetensors", tmp_path / "b.safetensors"]
        for peer, file in zip((a, b), files, strict=True):
            await peer.call("model.export", path=str(file))
        torch.testing.assert_close(*map(safetensors.torch.load_file, files), rtol=0, atol=0)
        assert a.progress.results.best["round"] == 2
        await a.call("model.export", path=str(files[0]), best=True)
        torch.testing.assert_close(*map(safetensors.torch.load_file, files), rtol=0, atol=0)
        assert not a.local.influence

        await a.call("model.gather", folder=str(tmp_path), moments=1, neighbours=False)
        assert (tmp_path / "own.000").read_bytes() == last
        found = compared(tmp_path, 60, train=(ALONE,), only=("accuracy",))
        assert found["partners"]
        assert found["models"]["last"]["figures"]["accuracy"]["value"] == pytest.approx(
            a.progress.results.last["figures"]["accuracy"]
        )

        with pytest.raises(RpcError, match="would go to the others unmasked"):
            await a.call("model.import", path=str(files[1]))
