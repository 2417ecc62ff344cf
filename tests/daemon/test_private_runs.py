"""Approval of jobs, private training with its ledger, and the record of what was sent."""

import dataclasses
import json
import threading

import numpy
import pytest
import safetensors.torch
import torch

import gossipd
from cli.control.privacy import privacy
from daemon.catalogue import Terms
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import UNCOUNTED
from daemon.job.processes.learner_process import LearnerFailed
from daemon.storage.stale_state import EPSILON_UNKNOWN
from daemon.storage.store import PrivateSteps
from gossipd.script.hooks.private_steps import PrivateTraining
from learner.job.reading import job_from_table
from learner.job.settings import Model, Optimizer, Privacy, Robust, Training
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.privacy import budget
from learner.protocol.messages import RunLocal
from tests.daemon.method_table import method_table
from tests.gossipd.conftest import Script

pytestmark = pytest.mark.gate


@pytest.fixture
def private_job(small_job, monkeypatch):
    """Two rounds more than 100 steps' budget would not fit. ε is rate / noise a step."""
    monkeypatch.setattr(
        budget, "_epsilon", lambda history, delta: sum(r / n * count for n, r, count in history)
    )
    return dataclasses.replace(
        small_job,
        privacy=Privacy("records", epsilon=2.0),
        training=Training(rounds=8, local_steps=5, batch_size=32, min_peers=2),
    )


@pytest.fixture
def own_data(tmp_path):
    generator = numpy.random.default_rng(1)
    x, y = generator.random((200, 8, 8), dtype=numpy.float32), generator.integers(0, 10, 200)
    numpy.savez(tmp_path / "own.npz", x=x, y=y)
    return f"npz:{tmp_path / 'own.npz'}"


def steps(peer):
    return sum(one.steps for one in peer.store.private_steps())


def methods_of(peer):
    return method_table(peer.node, peer.job)


def rested(peer):
    return [command.rests for command in peer.learner.commands if isinstance(command, RunLocal)]


async def test_a_job_for_private_data_waits_for_the_owner(peers, small_job, own_data):
    async with peers() as start:
        a = await start("a", job=small_job)
        b = await start("b", data={"source": own_data})
        await b.until(lambda: "would train on your data" in str(b.progress.reason))
        assert not b.learners
        assert b.progress.state == "stopped"
        methods = method_table(b.node, b.job)
        shown = await methods["job.show"].handler()
        assert (shown["private_data"], bool(shown["unapproved"])) == (own_data, True)
        await methods["job.approve"].handler(run=shown["run"])
        await b.until_state("finished")
        await a.until_state("finished")
    async with peers() as start:
        b = await start("b", data={"source": own_data})
        await b.until(lambda: b.learners)  # the approval is remembered


@pytest.mark.parametrize(
    ("approve", "source", "waits"),
    [("never", True, False), ("private-data", False, False), ("always", False, True)],
)
async def test_the_owner_chooses_what_to_approve(
    peers, small_job, own_data, approve, source, waits
):
    async with peers() as start:
        await start("a", job=small_job)
        data = {"source": own_data} if source else {}
        b = await start("b", data=data, learner={"approve": approve})
        await b.until(lambda: b.learners or b.job.board.unapproved)
        assert bool(b.learners) != waits


async def test_the_steps_are_counted_before_they_are_taken(peers, private_job):
    async with peers() as start:
        seen = []

        def prepare(peer):
            peer.on_configured = lambda learner: seen.append(steps(peer))

        a = await start("a", job=private_job, prepare=prepare)
        b = await start("b")
        for peer in (a, b):
            await peer.until_state("finished")
            assert steps(peer) == 40
            assert not any(rested(peer))
            assert budget.epsilon(as_steps(peer), 1e-5) <= 2.0
        assert a.local.view.states()[b.id].samples == 0  # not even roughly
        assert a.local.view.shared(b.id) == {"accuracy": None, "loss": None}


def as_steps(peer):
    return [budget.Steps(t.noise, t.rate, t.steps) for t in peer.store.private_steps()]


async def test_after_crashes_the_budget_ends_and_mixing_goes_on(peers, private_job):
    async with peers() as start:
        a = await start("a", job=private_job, work_s=5.0)
        b = await start("b", work_s=5.0)
        for round in (2, 4):
            await b.until(lambda least=round: steps(b) >= 5 * least)
            b.learner.die()
            await b.until(lambda: b.progress.state == "training" and not b.learner._gone.is_set())
        for peer in (a, b):
            await peer.until_state("finished")
        assert steps(a) == steps(b) == 40
        assert rested(b)[-1]
        (spent,) = b.saw("privacy.spent")
        assert "trains no more, and goes on to mix" in spent["reason"]
        assert a.store.rounds(a.progress.run, since=8, limit=1)[0]["mixed"] == 1
        noises = {one.noise for one in b.store.private_steps()}
        assert len(noises) == 1


async def test_a_restored_directory_trains_nothing_private_until_the_owner_speaks(
    peers, private_job
):
    async with peers() as start:
        await start("a", job=private_job)
        b = await start("b", prepare=lambda peer: peer.store.put({EPSILON_UNKNOWN: "yes"}))
        await b.until_state("failed")
        assert "gossipctl privacy confirm" in str(b.progress.reason)
        assert not steps(b)
        methods = methods_of(b)
        await methods["privacy.confirm"].handler(epsilon=0.5)
        await b.until(lambda: steps(b))
        shown = await methods["privacy.show"].handler()
        assert (shown["declared"], shown["restored"]) == (0.5, False)


@pytest.mark.parametrize("limit", [{"require": True}, {"epsilon": 8.0}])
async def test_an_owner_who_requires_privacy_refuses_other_jobs(
    peers, small_job, private_job, limit
):
    async with peers() as start:
        a = await start("a", job=small_job)
        b = await start("b", privacy=limit)
        await b.until_state("failed")
        assert "privacy.require" in str(b.progress.reason)
        with pytest.raises(Exception, match=r"privacy\.require"):
            await b.job.spreader.submit(small_job)
        await a.job.spreader.submit(private_job)
        await b.until_state("finished")


async def test_what_was_sent_is_recorded_and_leaks_are_measured(peers, small_job):
    job = dataclasses.replace(small_job, training=Training(rounds=20, local_steps=4, min_peers=2))
    async with peers() as start:
        a = await start("a", job=job)
        b = await start("b")
        for peer in (a, b):
            await peer.until_state("finished")
        await a.local.sent.write()
        rows = {one.what: one for one in a.store.sent(0, 100)}
        size = 4 * 650
        assert {one.peer for one in rows.values()} == {b.id}
        assert (rows["round"].first_round, rows["round"].last_round) == (1, 20)
        assert rows["round"].bytes == size * rows["round"].messages >= 20 * size
        meter = json.loads(a.store.get(RESULT))
        assert (meter["round"], meter["messages"]) == (20, 2)
        assert 0.3 < meter["right"] < 0.9


async def test_a_private_script_gets_the_noise_and_its_steps_are_counted(
    peers, private_job, capsys
):
    job = job_from_table(
        {
            "model": {"name": "script"},
            "training": {"rounds": 4, "local_steps": 3, "min_peers": 1},
            "privacy": {"mechanism": "records", "epsilon": 2.0},
        }, source="test",
    )  # fmt: skip
    turns = []
    async with peers() as start:
        one = await start("a")
        model = {"w": torch.zeros(4)}
        privately = PrivateTraining(0.25, turns.append)
        script = Script(one.config.data_dir, model, privately=privately)
        await one.job.spreader.submit(job)
        await one.until_state("finished")
        script.ended()
        (taken,) = one.store.private_steps()
        assert (taken.rate, taken.steps) == (0.25, 12)
        assert {turn["noise"] for turn in turns} == {taken.noise}
        assert taken.noise == pytest.approx(12 * 0.25 / 2, rel=0.01)
        assert "without noise" not in capsys.readouterr().err


PRIVATE_SCRIPT_JOB = {
    "model": {"name": "script"},
    "training": {"rounds": 2, "local_steps": 3, "min_peers": 1},
    "privacy": {"mechanism": "records"},
}


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({}, "Attach it with gossipd.private.attach"),
        ({"in_trainer": True}, "A Trainer's callback"),
        ({"whole_turns": True}, "a Flower app"),
        ({"privately": PrivateTraining(0.25, lambda turn: None), "has_trained": True}, "new model"),
    ],
)
async def test_a_script_that_would_send_weights_without_noise_is_refused(
    peers, private_job, options, remedy
):
    async with peers() as start:
        one = await start("a")
        scripts = [Script(one.config.data_dir, {"w": torch.zeros(4)}, **options)]

        def start_private_script():
            # In a thread, because virtual time stands still while a learner waits for a script.
            scripts[0].join()
            privately = PrivateTraining(0.25, lambda turn: None)
            scripts.append(Script(one.config.data_dir, {"w": torch.zeros(4)}, privately=privately))

        threading.Thread(target=start_private_script, daemon=True).start()
        await one.job.spreader.submit(job_from_table(PRIVATE_SCRIPT_JOB, source="test"))
        await one.until_state("finished")
        refused, private = (script.ended() for script in scripts)
        assert isinstance(refused.error, gossipd.Refused)
        assert "without noise" in str(refused.error)
        assert remedy in str(refused.error)
        assert (refused.taken, private.taken) == (0, 6)
        assert [taken.steps for taken in one.store.private_steps()] == [6]


async def test_steps_without_noise_that_an_earlier_release_has_recorded_are_shown(peers):
    async with peers() as start:
        one = await start("a", learner={"enabled": False})
        posted = await one.job.spreader.submit(job_from_table(PRIVATE_SCRIPT_JOB, source="test"))
        one.store.put({UNCOUNTED + posted.run: "script"})
        shown = await methods_of(one)["privacy.show"].handler()
        assert (shown["declared_by_script"], shown["uncounted"]) == (True, ["script"])


async def test_a_private_job_goes_on_from_private_models_only(peers, small_job, private_job):
    alone = dataclasses.replace(private_job.training, min_peers=1)
    private_job = dataclasses.replace(private_job, training=alone)
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        for rounds, continues in ((3, 0), (4, 1)):
            training = dataclasses.replace(alone, rounds=rounds)
            await one.job.spreader.submit(dataclasses.replace(private_job, training=training))
            await one.until(lambda: one.progress.state == "idle" or not one.progress.is_ready)
            await one.until_state("finished")
            assert len(one.saw("train.continued")) == continues


async def test_a_job_without_approval_gets_no_model_of_private_data(peers, small_job, own_data):
    own = dataclasses.replace(
        small_job,
        data=dataclasses.replace(small_job.data, source=own_data),
        partition=dataclasses.replace(small_job.partition, kind="none"),
    )
    longer = dataclasses.replace(small_job, training=Training(rounds=9, local_steps=4))
    async with peers() as start:
        b = await start("b", job=own)  # the owner's own job
        await b.until_state("finished")
        a = await start("a")
        await a.until(lambda: a.job.board.posted)
        await a.job.spreader.submit(longer)
        await b.until(lambda: b.progress.run == a.progress.run)
        await b.until_state("finished")
        assert not b.saw("train.continued")


async def test_what_the_owner_declares_counts_for_the_run_too(peers, private_job):
    alone = dataclasses.replace(private_job.training, min_peers=1)
    async with peers() as start:
        one = await start("a", work_s=5.0)
        await one.job.spreader.submit(dataclasses.replace(private_job, training=alone))
        await one.until(lambda: steps(one) >= 10)
        methods = methods_of(one)
        with pytest.raises(Exception, match="the learner still has the old data"):
            await methods["privacy.reset"].handler()
        await methods["privacy.confirm"].handler(epsilon=1.0)
        await one.until_state("finished")
        assert budget.epsilon(as_steps(one), 1e-5) <= 1.0 + 1e-6
        assert steps(one) < 40
        assert one.saw("privacy.spent")


async def test_what_the_owner_declares_is_taken_from_the_limit_for_all_jobs(peers, private_job):
    alone = dataclasses.replace(private_job.training, rounds=2, min_peers=1)
    async with peers() as start:
        one = await start("a", privacy={"epsilon": 3.0})
        await one.call("privacy.confirm", epsilon=2.5)  # before this job, whose own limit is 2
        await one.job.spreader.submit(dataclasses.replace(private_job, training=alone))
        await one.until_state("finished")
        assert 0.49 < budget.epsilon(as_steps(one), 1e-5) <= 0.5


async def test_an_added_job_also_waits_after_a_restore_and_keeps_to_what_is_left(
    peers, private_job
):
    alone = dataclasses.replace(private_job.training, rounds=2, min_peers=1)
    async with peers() as start:
        one = await start(
            "a",
            privacy={"epsilon": 3.0},
            prepare=lambda peer: peer.store.put({EPSILON_UNKNOWN: "yes"}),
        )
        added = await one.catalogue.add(dataclasses.replace(private_job, training=alone), Terms())
        assert added is not one.job
        await one.until(lambda: steps(one) or added.local.progress.state == "failed")
        assert not steps(one)
        assert f"--job {added.name} privacy confirm" in str(added.local.progress.reason)
        await one.call("privacy.confirm", about=one.job, epsilon=2.5)
        await one.until(lambda: added.local.progress.state.is_finished)
        assert 0.49 < budget.epsilon(as_steps(one), 1e-5) <= 0.5


@pytest.mark.parametrize("part", ["head", "adapters"])
async def test_another_job_goes_on_with_a_partly_trained_model(peers, small_job, part):
    model = Model("mlp", {"hidden": [8]}, trained=part, freezing=1)
    first = dataclasses.replace(small_job, model=model)
    second = dataclasses.replace(first, optimizer=Optimizer(lr=0.0))
    async with peers() as start:
        one = await start("a", job=first)
        await one.until_state("finished")
        before = one.model()
        await one.job.spreader.submit(second)
        await one.until(lambda: one.saw("train.continued"))
        await one.until_state("finished")
        assert torch.equal(one.model(), before)


async def test_a_spent_budget_does_not_stop_a_robust_job(peers, private_job):
    """The noise would hide liars, but there is none."""
    robust = dataclasses.replace(private_job, robust=Robust(liars=1))
    async with peers() as start:
        one = await start("a", privacy={"epsilon": 1.0}, prepare=spent)
        await one.job.spreader.submit(robust)
        others = [await start(name) for name in "bc"]
        for peer in (one, *others):
            await peer.until_state("finished")
        assert all(rested(one))


def spent(peer):
    peer.store.add_private_steps(PrivateSteps("0-x", 1.0, 0.5, 100))


async def test_jobs_that_train_at_the_same_time_share_the_owners_limit(peers, private_job):
    alone = dataclasses.replace(private_job.training, min_peers=1)
    first = dataclasses.replace(private_job, name="first", training=alone)
    async with peers() as start:
        one = await start(
            "a", job=first, work_s=5.0, privacy={"epsilon": 3.0}, learner={"jobs_at_once": 2}
        )
        added = await one.catalogue.add(dataclasses.replace(first, name="second"), Terms())
        await one.until_state("finished")
        await one.until(lambda: added.local.progress.state.is_finished)
        assert [taken.steps for taken in one.store.private_steps()] == [40, 40]
        assert 2.9 < budget.epsilon(as_steps(one), 1e-5) <= 3.0


async def test_a_private_job_imports_no_model_that_was_trained_without_privacy(
    peers, small_job, private_job, tmp_path
):
    alone = dataclasses.replace(private_job.training, min_peers=1)
    exported, weights = tmp_path / "exported.safetensors", tmp_path / "weights.safetensors"
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        await one.job.running().export_model(exported)
        checkpoint = checkpoint_files(one.config.data_dir / "checkpoints" / one.progress.run)[0]
        await one.job.spreader.submit(dataclasses.replace(private_job, training=alone))
        await one.until(lambda: steps(one))
        await one.until_state("finished")
        before, show = one.model(), methods_of(one)["privacy.show"].handler
        for file in (exported, checkpoint):
            with pytest.raises(LearnerFailed, match="a job without privacy has trained"):
                await one.job.running().import_model(str(file))
        assert torch.equal(one.model(), before)
        assert (await show())["uncounted"] == []

        safetensors.torch.save_file(safetensors.torch.load_file(exported), weights)
        await one.job.running().import_model(str(weights))
        shown = privacy(await show() | {"spent": 2.0, "spent_by_job": 2.0})
        assert "what an imported model had learnt before" in shown
