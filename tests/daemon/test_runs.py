"""Several jobs at the same peer: what the next run continues, and which checkpoints are kept."""

import dataclasses

import pytest

from daemon.control.errors import RpcError
from learner.job.settings import Algorithm, Model, Optimizer
from learner.protocol.messages import RunLocal
from tests.daemon.test_session import distance, linked, start_all, training


async def submitted(peer, job):
    """Submit a job and wait until it is finished; returns the rounds trained for it."""
    before = len(peer.learners)
    await peer.job.spreader.submit(job)
    await peer.until(lambda: len(peer.learners) > before and peer.progress.state.is_finished)
    return [c.round for c in peer.learner.commands if isinstance(c, RunLocal)]


def watched_model(peer):
    """Collects (round, model) of the next learner when it is configured."""
    seen = []
    peer.on_configured = lambda learner: seen.append((learner._session.round, peer.model()))
    return seen


async def test_the_same_training_with_more_rounds_continues(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=6))
        await one.until_state("finished")
        first, model = one.job.board.posted.run, one.model()
        seen = watched_model(one)
        assert await submitted(one, training(small_job, rounds=12)) == list(range(7, 13))
        ((round, begun),) = seen
        assert round == 6
        assert begun.equal(model)
        told = {"run": first, "round": 6, "trained": 6}
        assert one.saw("train.continued") == [told]


async def test_continuing_is_bit_identical_to_an_uninterrupted_run(peers, small_job):
    """The states of the optimizer, the batches and the algorithm continue too."""
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=12))
        await one.until_state("finished")
        straight = one.model()
    async with peers() as start:
        two = await start("b", job=training(small_job, rounds=6))
        await two.until_state("finished")
        job = training(small_job, rounds=12, evaluate_every=3)
        assert await submitted(two, job) == list(range(7, 13))
        assert two.model().equal(straight)


async def test_a_finished_job_submitted_again_is_finished_and_says_how_to_continue(
    peers, small_job
):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        first, model = one.job.board.posted.run, one.model()
        assert await submitted(one, small_job) == []
        assert one.model().equal(model)
        assert one.progress.position.round == 6
        for word in (first, "training.rounds", "--fresh"):
            assert word in str(one.progress.reason)
        assert one.saw("train.finished")[-1] == {"round": 6, "reason": str(one.progress.reason)}


async def test_if_the_earlier_runs_newest_checkpoint_is_damaged_its_spare_is_used(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=7))
        await one.until_state("finished")
        newest = max((one.config.data_dir / "checkpoints").glob("*/*"))
        data = newest.read_bytes()
        newest.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
        assert await submitted(one, training(small_job, rounds=9)) == [8, 9]


async def test_a_checkpoint_folder_that_was_moved_away_is_not_continued(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        (folder,) = (one.config.data_dir / "checkpoints").iterdir()
        folder.rename(folder.with_name("away"))
        assert await submitted(one, training(small_job, rounds=7)) == list(range(1, 8))


async def test_a_job_with_fewer_rounds_than_were_trained_is_finished(peers, small_job):
    async with peers() as start:
        one, two = await start_all(start, 2, small_job)
        for peer in (one, two):
            await peer.until_state("finished")
        assert await submitted(one, training(small_job, rounds=3)) == []
        await two.until(
            lambda: two.progress.position.rounds == 3 and two.progress.state.is_finished
        )
        assert (one.progress.position.round, two.progress.position.round) == (3, 3)
        assert not one.saw("link.down")


@pytest.mark.parametrize(
    "change", [{"optimizer": Optimizer(lr=0.0)}, {"seed": 7, "optimizer": Optimizer(lr=0.0)}]
)
async def test_another_job_with_the_same_model_starts_with_its_weights(peers, small_job, change):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        model, seen = one.model(), watched_model(one)
        rounds = await submitted(one, dataclasses.replace(small_job, **change))
        assert rounds == [1, 2, 3, 4, 5, 6]
        assert seen[0][0] == 0
        assert seen[0][1].equal(model)
        assert one.model().equal(model)  # the rate is 0: also no momentum of before moved it
        assert one.saw("train.continued")[0]["round"] == 0


async def test_another_model_starts_from_its_initial_weights_and_later_finds_its_own(
    peers, small_job
):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        other = dataclasses.replace(small_job, model=Model("mlp", {"hidden": [8]}))
        assert await submitted(one, other) == [1, 2, 3, 4, 5, 6]
        assert one.saw("train.continued") == []
        assert await submitted(one, training(small_job, rounds=8)) == [7, 8]


async def test_a_job_can_request_a_fresh_start(peers, small_job):
    async with peers() as start:
        one = await start("a")
        seen = watched_model(one)
        await submitted(one, small_job)
        assert await submitted(one, training(small_job, start="fresh")) == [1, 2, 3, 4, 5, 6]
        assert one.saw("train.continued") == []
        assert seen[1][1].equal(seen[0][1])


async def test_every_run_keeps_its_last_checkpoint(peers, small_job, tmp_path):
    folder = tmp_path / "a" / "checkpoints"
    async with peers() as start:
        one = await start("a")
        runs = []
        for job in (small_job, training(small_job, rounds=8), small_job, small_job):
            await submitted(one, job)
            runs.append(one.job.board.posted.run)
        assert sorted(path.name for path in folder.iterdir()) == sorted(runs)
        counts = [len(list((folder / run).glob("checkpoint-*.safetensors"))) for run in runs]
        assert counts[:-1] == [1, 1, 1]


# What the owner sees of them, and does with them.


async def test_runs_are_listed_imported_and_deleted(peers, small_job):
    async with peers() as start:
        one = await start("a", job=dataclasses.replace(small_job, name="first"))
        await one.until_state("finished")
        first, model = one.job.board.posted.run, one.model()
        await submitted(one, dataclasses.replace(small_job, name="second", seed=2))
        second = one.job.board.posted.run
        answer = await one.call("model.list")
        shown = [(r["run"], r["name"], r["round"], r["in_force"]) for r in answer["runs"]]
        assert shown == [(second, "second", 6, True), (first, "first", 6, False)]
        folder = one.config.data_dir / "checkpoints"
        on_disk = sum(path.stat().st_size for path in folder.glob("*/*"))
        assert answer["size_bytes"] == sum(r["size_bytes"] for r in answer["runs"]) == on_disk

        assert not one.model().equal(model)
        assert (await one.call("model.import", path=first))["trained"] == 12
        assert one.model().equal(model)

        for runs, kind in (([first, second], "run_in_force"), ([first, "../.."], "unknown_run")):
            with pytest.raises(RpcError) as refused:
                await one.call("model.delete", runs=runs)
            assert refused.value.data["kind"] == kind
        assert len((await one.call("model.list"))["runs"]) == 2
        assert (await one.call("model.delete", runs=[first]))["deleted"] == [first]
        assert [path.name for path in folder.iterdir()] == [second]
        with pytest.raises(RpcError, match="gossipctl model list shows them"):
            await one.call("model.import", path=first)


async def test_whoever_asks_for_the_model_too_early_waits_for_it(peers, small_job, tmp_path):
    async with peers() as start:
        one = await start("a", job=small_job)
        assert not one.progress.is_ready
        await one.call("model.gather", folder=str(tmp_path), moments=1, neighbours=False)
        assert (tmp_path / "own.000").stat().st_size > 0


async def test_a_damaged_checkpoint_is_listed_and_can_be_deleted(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        damaged = one.config.data_dir / "checkpoints" / "1-0123456789abcdef"
        damaged.mkdir()
        (damaged / "checkpoint-00000001.safetensors").write_bytes(b"nonsense")
        *_, last = (await one.call("model.list"))["runs"]
        assert (last["run"], last["round"], last["size_bytes"]) == (damaged.name, None, 8)
        with pytest.raises(RpcError, match="no checkpoint that can be read"):
            await one.call("model.import", path=damaged.name)
        await one.call("model.delete", runs=[damaged.name])
        assert not damaged.exists()


# Beside others.


async def test_a_joining_peer_takes_a_trained_model_at_round_0(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        model = one.model()
        slow = dataclasses.replace(
            training(small_job, min_peers=2, rounds=4), optimizer=Optimizer(lr=0.0)
        )
        await one.job.spreader.submit(slow)
        await one.until_state("waiting")
        assert one.progress.position.round == 0
        two = await start("b")
        await two.until_state("finished")
        assert two.saw("train.bootstrapped")[0]["round"] <= 1
        assert float((two.model() - model).norm()) < 1e-5
        assert float((one.model() - model).norm()) < 1e-5
        # What stands behind the model counts at the next newcomer, too.
        assert two.local.train_state().trained == one.local.train_state().trained == 10


@pytest.mark.parametrize("algorithm", ["qg-dsgdm", "gt-atc"])
async def test_peers_continue_together_when_a_running_job_gets_more_rounds(
    peers, small_job, algorithm
):
    job = dataclasses.replace(small_job, algorithm=Algorithm(algorithm))
    async with peers() as start:
        three = await start_all(start, 3, training(job, rounds=1000))
        for peer in three:
            await peer.until(lambda peer=peer: peer.progress.position.round >= 9)
        await three[1].job.spreader.submit(training(job, rounds=16, min_peers=3))
        for peer in three:
            await peer.until(lambda peer=peer: peer.progress.position.rounds == 16)
            await peer.until_state("finished")
            (told,) = peer.saw("train.continued")
            assert 8 <= told["round"] <= 12
            assert not peer.saw("train.bootstrapped")
        assert distance(three[0], three[1]) < 1e-4
        assert distance(three[0], three[2]) < 1e-4


async def test_a_peer_without_a_checkpoint_waits_for_neighbours_that_load_theirs(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        model = one.model()
        two = await start("b")
        await linked(one, two)
        await two.until_state("finished")
        for path in (two.config.data_dir / "checkpoints").glob("*/*"):
            path.unlink()
        one.configure_s = 20.0
        other = dataclasses.replace(training(small_job, rounds=4), optimizer=Optimizer(lr=0.0))
        await two.job.spreader.submit(other)
        for peer in (one, two):
            await peer.until(lambda peer=peer: peer.progress.position.rounds == 4)
            await peer.until_state("finished")
            assert float((peer.model() - model).norm()) < 1e-5


async def test_a_trained_model_is_not_replaced_by_a_less_trained_one(peers, small_job):
    """The peer was away when the others started the job from initial weights."""
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=60))
        await one.until_state("finished")
        one.vanish()
    long = training(small_job, rounds=100, evaluate_every=100)
    job = dataclasses.replace(long, optimizer=Optimizer(lr=0.0))
    async with peers() as start:
        two = await start("b")
        await two.job.spreader.submit(small_job)
        await two.job.spreader.submit(job)
        await two.until(lambda: two.progress.position.round >= 5)
        again = await start("a")
        await again.until(lambda: again.job.board.posted.job == job)
        await again.until(lambda: again.progress.position.round >= 5)
        assert not again.saw("train.bootstrapped")
        await again.until_state("finished")
        await two.until_state("finished")
        assert distance(again, two) < 1e-4
        assert again.progress.results.metrics["accuracy_after"] > 0.85


async def test_the_best_model_is_kept_and_exported(peers, small_job, tmp_path):
    """From round 4 on, the peer learns nothing but wrong labels."""
    job = dataclasses.replace(
        small_job, training=dataclasses.replace(small_job.training, rounds=9, local_steps=20)
    )

    def spoil(learner):
        trainer = learner._session._trainer
        begin = trainer.begin

        def spoiled(number, *, rests):
            begin(number, rests=rests)
            if number == 4:
                trainer.compute._targets = (trainer.compute._targets + 1) % 10

        trainer.begin = spoiled

    async with peers() as start:
        one = await start("a", prepare=lambda peer: setattr(peer, "on_configured", spoil))
        await one.job.spreader.submit(job)
        await one.until_state("finished")
        best, last = one.progress.results.best, one.saw("train.round")[-1]
        assert best["round"] < 5
        assert best["accuracy"] > last["accuracy_after"] + 0.3
        (kept,) = tmp_path.glob("a/checkpoints/*/best.safetensors")
        assert kept.stat().st_size > 2000
