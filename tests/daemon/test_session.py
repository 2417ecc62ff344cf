"""Real sessions on a real overlay in memory, with the real learner inline, in virtual time."""

import dataclasses

import numpy as np
import pytest
import torch
import trio
import trio.testing

from daemon.job.life import BOOTSTRAPPING
from daemon.job.local_job import NotTraining
from daemon.job.posting.spreading import read_offer
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.state.messages import MIX, NOTES, Announce, JobOffer, JobState, Proof, TrainState
from daemon.storage.store import StoreFull
from learner.job.settings import Algorithm, Gossip, Job, Model, Partition, Training
from learner.protocol.messages import (
    Bootstrap,
    Configure,
    Evaluate,
    Evaluated,
    Export,
    Exported,
    Import,
    Mix,
    RunLocal,
    SaveCheckpoint,
    Snapshot,
    SnapshotTaken,
)
from overlay.topology.mixing_matrix import mixing_matrix
from overlay.topology.schedule import graph as schedule_graph
from overlay.transfer.data_link import FetchFailed
from overlay.wire.codec import WireError
from overlay.wire.messages import Want

pytestmark = pytest.mark.gate

A, B, C, D = (letter * 52 for letter in "abcd")


def training(job, **changes):
    return dataclasses.replace(job, training=dataclasses.replace(job.training, **changes))


def gossip(job, **changes):
    return dataclasses.replace(job, gossip=dataclasses.replace(job.gossip, **changes))


def distance(one, other):
    """Relative Euclidean distance of two models."""
    return float((one.model() - other.model()).norm() / one.model().norm())


async def start_all(start, count, job, *, together=True):
    """Peers a, b, … that train `job`; `together`: all from the first round on."""
    job = training(job, min_peers=count if together else 1)
    peers = [await start(name) for name in "abcde"[:count]]
    await linked(*peers)
    await peers[0].job.spreader.submit(job)
    return peers


async def linked(*peers):
    for peer in peers:
        others = {other.id for other in peers} - {peer.id}
        await peer.until(lambda peer=peer, others=others: others <= peer.overlay.links.keys())


# Training together.


async def test_peers_train_in_lockstep_and_end_with_nearly_equal_models(peers, small_job):
    async with peers() as start:
        three = await start_all(start, 3, training(small_job, rounds=12))
        for peer in three:
            await peer.until_state("finished")
            assert peer.progress.position.round == 12
            assert peer.progress.results.metrics["accuracy_after"] > 0.85
            assert not peer.saw("train.behind")
            rows = peer.store.rounds(peer.job.board.posted.run, since=0, limit=99)
            assert [row["round"] for row in rows] == list(range(1, 13))
            assert all((row["neighbours"], row["missing"]) == (2, 0) for row in rows)
        assert distance(three[0], three[1]) < 1e-5
        assert distance(three[0], three[2]) < 1e-5


@pytest.mark.quick
async def test_lockstep_waits_for_the_slowest_peer(peers, small_job):
    async with peers() as start:
        two = await start_all(start, 2, small_job)
        two[1].work_s = 1.5
        for peer in two:
            await peer.until_state("finished")
        assert distance(*two) < 1e-5
        rows = two[0].store.rounds(two[0].job.board.posted.run, since=2, limit=99)
        assert all(row["missing"] == 0 and row["wait_s"] > 1 for row in rows)


async def test_async_training_does_not_wait(peers, small_job):
    async with peers() as start:
        job = training(small_job, mode="async", rounds=8)
        quick, slow = await start_all(start, 2, job)
        slow.work_s = 20.0
        await quick.until_state("finished", within_s=30)
        assert slow.progress.position.round < 3
        await slow.until_state("finished")
        assert quick.id in slow.overlay.links
        mixes = [c for c in slow.learner.commands if isinstance(c, Mix)]
        assert any(mix.others for mix in mixes)


STATIC = ("{a} {b} 0.5", "{b} {c} 0.25", "{c} -> {d} 0.75", "{d} -> {a} 0.5")
# Round 1 of each on four peers a to d; entries are exact, rows and columns in their order on the
# first ring of the network of these tests.
WEIGHTS = {
    "complete": [[1 / 4] * 4] * 4,
    "ring": np.array([[1, 1, 0, 1], [1, 1, 1, 0], [0, 1, 1, 1], [1, 0, 1, 1]]) / 3,
    "star": [[1 / 4] * 4, [1 / 4, 3 / 4, 0, 0], [1 / 4, 0, 3 / 4, 0], [1 / 4, 0, 0, 3 / 4]],
    "one-peer-exponential": np.array([[1, 0, 0, 1], [1, 1, 0, 0], [0, 1, 1, 0], [0, 0, 1, 1]]) / 2,
}


@pytest.mark.parametrize("topology", [*WEIGHTS, "static", "base-k", "random-matching"])
async def test_one_sync_round_equals_w_times_x(peers, small_job, topology):
    """With learning rate 0 a round only mixes: X ← W X."""
    ids = {i: i * 52 for i in "abcd"}
    starts = {}

    def prepare(peer):
        def scramble(learner):
            session = learner._session
            seed = torch.Generator().manual_seed(ord(peer.id[0]))
            vector = torch.randn(session._layout.dimension, generator=seed)
            session._trainer.put(vector[None])
            starts[peer.id] = vector.numpy()

        peer.on_configured = scramble

    edges = tuple(edge.format(**ids) for edge in STATIC) if topology == "static" else ()
    job = dataclasses.replace(
        gossip(small_job, topology=topology, degree=2, edges=edges),
        optimizer=dataclasses.replace(small_job.optimizer, lr=0.0),
        training=Training(rounds=1, local_steps=1, min_peers=4),
        partition=Partition("iid", 4),
    )
    async with peers() as start:
        all_of_them = [await start(i, peer_id=ids[i], prepare=prepare) for i in "abcd"]
        await linked(*all_of_them)
        await all_of_them[0].job.spreader.submit(job)
        for peer in all_of_them:
            await peer.until_state("finished")
        graph = all_of_them[0].overlay.graph
        order = graph.learners()
        x = np.stack([starts[peer_id] for peer_id in order])
        by_id = {peer.id: peer.model().numpy() for peer in all_of_them}
        mixed = np.stack([by_id[peer_id] for peer_id in order])
        if topology in WEIGHTS:
            weights = np.array(WEIGHTS[topology], dtype=float)
        elif topology == "static":
            at = {i: order.index(ids[i]) for i in "abcd"}
            weights = np.zeros((4, 4))
            weights[at["a"], at["b"]] = weights[at["b"], at["a"]] = 0.5
            weights[at["b"], at["c"]] = weights[at["c"], at["b"]] = 0.25
            weights[at["d"], at["c"]], weights[at["a"], at["d"]] = 0.75, 0.5
            weights += np.diag(1 - weights.sum(axis=1))
        else:
            weights = mixing_matrix(schedule_graph(graph.topology.schedule, 0, order), "explicit")
            assert (weights > 0).sum() > 4
        np.testing.assert_allclose(mixed, weights @ x, atol=1e-5)


# Joining.


@pytest.mark.quick
async def test_a_joining_peer_starts_from_its_neighbours_and_is_not_mixed_before(peers, small_job):
    async with peers() as start:
        job = training(small_job, rounds=40)
        old = [await start("a", job=job), await start("b")]
        await old[1].until(lambda: old[1].progress.position.round >= 12)
        joiner = await start("c")
        await joiner.until(lambda: joiner.saw("train.bootstrapped"))
        (told,) = joiner.saw("train.bootstrapped")
        assert told["round"] >= 12
        assert told["neighbours"] == sorted(peer.id for peer in old)
        assert told["accuracy"] > 0.85
        assert abs(told["accuracy"] - old[0].progress.results.metrics["accuracy_after"]) < 0.05
        assert joiner.job.board.posted == dataclasses.replace(old[0].job.board.posted)
        for peer in [*old, joiner]:
            await peer.until_state("finished")
        assert distance(old[0], joiner) < 1e-4
        kinds = [type(command) for command in joiner.learner.commands]
        assert kinds[:2] == [Configure, Bootstrap]
        first = next(c for c in joiner.learner.commands if isinstance(c, RunLocal))
        assert first.round > told["round"]
        # No peer may mix with the joining peer before that has a model.
        early = [e for e in old[0].events.since(0) if e.kind == "train.round"
                 and e.data["round"] <= told["round"]]  # fmt: skip
        assert all(event.data["neighbours"] <= 1 for event in early)


@pytest.mark.quick
async def test_a_peer_that_joins_a_finished_network_takes_its_model_and_is_finished(
    peers, small_job
):
    async with peers() as start:
        old = await start("a", job=small_job)
        await old.until_state("finished")
        joiner = await start("b")
        await joiner.until_state("finished")
        assert joiner.progress.position.round == 6
        assert not any(isinstance(c, RunLocal) for c in joiner.learner.commands)
        assert distance(old, joiner) < 1e-6


async def test_the_networks_job_replaces_a_joining_peers_own_job(peers, small_job, caplog):
    async with peers() as start:
        old = await start("a", job=training(small_job, rounds=2))
        joiner = await start("b")
        joiner.job.spreader.defer(Job(name="mine"))
        await joiner.until(lambda: joiner.job.board.posted)
        assert joiner.job.spreader.take_deferred() is None
        assert joiner.saw("job.ignored")
        assert joiner.job.spreader.take_deferred() is None
        assert len(joiner.saw("job.ignored")) == 1
        (logged,) = (record for record in caplog.records if "job.ignored" in record.getMessage())
        assert logged.levelname == "WARNING"
        assert "another --data-dir" in logged.getMessage()
        assert old.job.board.posted.job.name == "digits"


@pytest.mark.quick
async def test_a_peer_that_is_far_behind_starts_again_from_its_neighbours(peers, small_job):
    async with peers() as start:
        quick, slow = await start_all(
            start, 2, training(small_job, rounds=4000, evaluate_every=20), together=False
        )
        await slow.until(lambda: slow.progress.position.round >= 2)
        slow.job.pause(True)
        await slow.until_state("paused")
        behind = slow.progress.position.round
        await quick.until(lambda: quick.progress.position.round > behind + 10)
        slow.job.pause(False)
        await slow.until(lambda: slow.saw("train.behind"))
        assert slow.saw("train.behind") == [{"round": behind}]
        await slow.until_state("training")
        assert slow.saw("train.bootstrapped")[-1]["round"] > behind + 9
        await slow.until(lambda: slow.progress.position.round > behind + 20)


# Below min_peers, paused, stopped.


async def test_below_min_peers_training_waits_and_continues_automatically(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, min_peers=2))
        await one.until_state("waiting")
        assert str(one.progress.reason) == "1 of at least 2 peers are here"
        await trio.sleep(60)
        assert one.progress.position.round == 0
        two = await start("b")
        for peer in (one, two):
            await peer.until_state("finished")


async def test_a_peer_that_leaves_stops_the_others_only_below_min_peers(peers, small_job):
    async with peers() as start:
        job = training(small_job, rounds=100_000)
        one, two = await start_all(start, 2, job)
        await two.until(lambda: two.progress.position.round >= 3)
        two.vanish()
        await one.until_state("waiting")
        kept = one.progress.position.round
        await trio.sleep(30)
        assert one.progress.position.round == kept
        three = await start("c")
        await one.until(lambda: one.progress.position.round > kept)
        assert three.saw("train.bootstrapped")


@pytest.mark.quick
async def test_a_peer_that_leaves_during_training_does_not_delay_the_others(peers, small_job):
    async with peers() as start:
        job = training(small_job, rounds=100_000, checkpoint_every=10_000, evaluate_every=20)
        three = await start_all(start, 3, job, together=False)
        for peer in three:
            await peer.until(lambda peer=peer: peer.progress.position.round >= 3)
        three[2].vanish()
        at = three[0].progress.position.round
        began = trio.current_time()
        await three[0].until(lambda: three[0].progress.position.round >= at + 20)
        assert trio.current_time() - began < 20 * three[0].work_s + 4
        assert three[0].progress.results.metrics["neighbours"] == 1


async def test_pause_keeps_the_state_and_resume_continues(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=200))
        await one.until(lambda: one.progress.position.round >= 2)
        one.job.pause(True)
        await one.until_state("paused")
        kept = one.progress.position.round
        await trio.sleep(60)
        assert (one.progress.position.round, str(one.progress.reason)) == (
            kept,
            "by this peer's owner",
        )
        one.job.pause(False)
        await one.until(lambda: one.progress.position.round > kept)
        assert len(one.learners) == 1


@pytest.mark.quick
async def test_stop_saves_and_start_continues_from_the_checkpoint(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=200, checkpoint_every=1000))
        await one.until(lambda: one.progress.position.round >= 3)
        await one.job.stop(True)
        assert one.progress.learner_pid is None  # at once: privacy.reset may be the next call
        await one.until_state("stopped")
        kept = one.progress.checkpoint.round
        assert kept >= 3
        assert one.store.get("stopped") == "yes"
        with pytest.raises(NotTraining, match="stopped: by this peer's owner"):
            one.job.running()
        await one.job.stop(False)
        await one.until(lambda: one.saw("train.resumed") and one.progress.position.round > kept)
        assert one.saw("train.resumed") == [{"round": kept}]
        assert len(one.learners) == 2


@pytest.mark.quick
async def test_a_restarted_peer_keeps_its_job_part_and_round(peers, small_job):
    async with peers() as start:
        one = await start("a", peer_id=A, job=training(small_job, rounds=5))
        await one.until_state("finished")
        run = one.job.board.posted.run
        one.vanish()
    async with peers() as start:
        again = await start("a", peer_id=A)
        await again.until_state("finished")
        assert again.job.board.posted.run == run
        assert again.saw("train.resumed") == [{"round": 5}]
        assert again.progress.part == 0


# Failing.


@pytest.mark.quick
async def test_a_dead_learner_restarts_from_its_checkpoint_and_links_stay(peers, small_job):
    async with peers() as start:
        two = await start_all(start, 2, training(small_job, rounds=30))
        one = two[0]
        await one.until(lambda: one.progress.position.round >= 5)
        one.faults[RunLocal] = LearnerDied("killed by SIGKILL")
        await one.until(lambda: one.saw("learner.died"))
        assert one.saw("learner.died")[0]["reason"] == "killed by SIGKILL"
        for peer in two:
            await peer.until_state("finished")
        assert len(one.saw("learner.started")) == 2
        assert one.saw("train.resumed")[0]["round"] >= 4
        assert not any(peer.saw("link.down") for peer in two)
        assert distance(*two) < 1e-4


async def test_the_death_of_an_idle_learner_is_noticed(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        one.learner.die("killed by SIGSEGV")
        await one.until(lambda: len(one.learners) == 2 and one.progress.state == "finished")
        assert one.saw("learner.died")[0]["reason"] == "killed by SIGSEGV"


async def test_a_learner_that_dies_repeatedly_is_restarted_after_growing_delays(peers, small_job):
    async with peers() as start:
        one = await start("a")

        def die(learner):
            one.faults[RunLocal] = LearnerDied("exit code 1")

        one.on_configured = die
        await one.job.spreader.submit(small_job)
        await one.until(lambda: len(one.saw("learner.died")) == 4)
        waits = [told["restart_in_s"] for told in one.saw("learner.died")]
        assert waits == [0.5, 1.0, 2.0, 4.0]


async def test_a_learner_that_ends_together_with_the_daemon_does_not_prevent_leaving(
    peers, small_job
):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=100))
        await one.until(lambda: one.progress.position.round >= 1)
        one.faults[SaveCheckpoint] = LearnerDied("killed by SIGTERM")
        await one.job.save()


async def test_with_a_full_disk_a_checkpoint_is_skipped_and_training_continues(peers, small_job):
    async with peers() as start:
        one = await start("a")
        one.faults[SaveCheckpoint] = LearnerFailed("disk", "no space left on device")
        await one.job.spreader.submit(small_job)
        await one.until(lambda: one.saw("checkpoint.failed"))
        assert one.saw("checkpoint.failed") == [{"reason": "no space left on device"}]
        await one.until_state("finished")
        assert (one.progress.checkpoint.round, str(one.progress.checkpoint.error)) == (6, "")


async def test_with_a_full_database_claiming_a_part_and_training_continue(peers, small_job):
    async with peers() as start:
        one = await start("a")
        await one.job.spreader.submit(small_job)
        put = one.store.put

        def full(values):
            raise StoreFull("no space left for the database")

        one.store.put = full
        await one.until_state("finished")
        assert one.saw("disk.full")
        assert one.progress.part == 0
        one.store.put = put


async def test_a_job_that_cannot_be_stored_is_not_sent(peers, small_job):
    async with peers() as start:
        one, two = await start("a", job=small_job), await start("b")
        await two.until(lambda: two.job.board.posted)
        before = one.job.board.posted
        put = one.store.put

        def full(values, *, durable=False):
            raise StoreFull("no space left for the database")

        one.store.put = full
        with pytest.raises(StoreFull):
            await one.job.spreader.submit(Job(name="another"))
        one.store.put = put
        await trio.sleep(5)
        assert one.job.board.posted == before == two.job.board.posted


async def test_metrics_are_kept_until_the_disk_has_space(peers, small_job):
    async with peers() as start:
        one = await start("a")
        await one.job.spreader.submit(small_job)
        one.store._db.execute("PRAGMA max_page_count = 1")  # no page more than there are
        large = "INSERT INTO meta VALUES (new.id, hex(zeroblob(1000000)))"
        one.store._db.execute(f"CREATE TRIGGER full AFTER INSERT ON rounds BEGIN {large}; END")
        await one.until_state("finished")
        await trio.sleep(1)
        assert (told := len(one.saw("disk.full")))  # of the metrics, the best model and the record
        await trio.sleep(600)
        assert len(one.saw("disk.full")) == told
        assert not one.saw("store.recovered")
        one.store._db.execute("DROP TRIGGER full")
        one.store._db.execute("PRAGMA max_page_count = 10000")
        run = one.job.board.posted.run
        await one.until(lambda: len(one.store.rounds(run, since=0, limit=9)) == 6)
        await one.until(lambda: one.saw("store.recovered"))
        assert len(one.saw("disk.full")) == told


async def test_a_peer_with_another_layout_gets_an_error_and_the_others_continue(peers, small_job):
    async with peers() as start:
        job = training(small_job, rounds=2000, checkpoint_every=10_000)
        two = await start_all(start, 2, job, together=False)
        await two[0].until(lambda: two[0].progress.position.round >= 3)
        odd = await start("c", prepare=odd_layout)
        await odd.until_state("failed")
        (told,) = odd.saw("train.failed")
        assert told["kind"] == "layout"
        assert "1.weight is [4, 64] here and [10, 64] at b" in str(odd.progress.reason)
        assert "same model code" in str(odd.progress.reason)
        at = two[0].progress.position.round
        await two[0].until(lambda: two[0].progress.position.round > at + 3)
        assert two[0].progress.results.metrics["neighbours"] == 1


def odd_layout(peer):
    """Let this peer's learner build an MLP instead of the job's model."""
    configuration = peer.job._supervisor._configuration
    usual = configuration.command

    async def another(posted, runs, preparation, **options):
        command = await usual(posted, runs, preparation, **options)
        job = dataclasses.replace(posted.job, model=Model("mlp", {"hidden": [4]}))
        return dataclasses.replace(command, job=job.to_json())

    configuration.command = another


# Jobs.


async def test_a_submitted_job_replaces_the_job_everywhere(peers, small_job):
    async with peers() as start:
        three = await start_all(start, 3, training(small_job, rounds=100_000))
        for peer in three:
            await peer.until(lambda peer=peer: peer.progress.position.round >= 2)
        other = dataclasses.replace(
            training(small_job, rounds=3, min_peers=3), name="other",
            model=Model("mlp", {"hidden": [8]}), gossip=Gossip(topology="ring"),
        )  # fmt: skip
        posted = await three[1].job.spreader.submit(other)
        for peer in three:
            await peer.until_state("finished")
            assert peer.job.board.posted.run == posted.run
            assert read_offer(peer.store.get("job_offer")).text == other.to_json()
            assert peer.progress.model.layout_text == "4 tensors, 610 values"
            assert peer.overlay.graph.choice.name == "ring"
        assert three[1].store.get("job_own") == "yes"
        assert three[0].store.get("job_own") == ""
        assert distance(three[0], three[2]) < 1e-4


async def test_a_starting_learner_does_not_announce_the_last_jobs_layout(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        assert one.local.train_state().layout
        heard = []
        one.on_configured = lambda learner: heard.append(one.local.train_state())
        await one.job.spreader.submit(dataclasses.replace(small_job, model=Model("mlp")))
        await one.until(lambda: heard)
        assert (heard[0].state, heard[0].layout, heard[0].layout_text) == ("starting", "", "")


async def test_a_job_with_code_is_refused_unless_the_owner_allows_it(peers, small_job):
    code = "sklearn.datasets:load_digits"
    job = dataclasses.replace(small_job, model=Model(code))
    async with peers() as start:
        one = await start("a")
        wary = await start("b")
        open_minded = await start("c", learner={"allow": (code,)})
        await linked(one, wary, open_minded)
        one.faults[Configure] = LearnerFailed("model", "not today")
        open_minded.faults[Configure] = LearnerFailed("model", "not today")
        await one.job.spreader.submit(job)
        await wary.until(lambda: wary.job.board.posted)
        await wary.until_state("failed")
        assert code in str(wary.progress.reason)
        assert "gossipctl allow" in str(wary.progress.reason)
        assert not wary.learners
        await open_minded.until(lambda: open_minded.saw("train.failed"))
        assert open_minded.saw("train.failed")[0]["reason"] == "not today"
        await one.until(lambda: one.saw("train.failed"))
        # Another job works at all peers.
        await wary.job.spreader.submit(training(small_job, rounds=2))
        for peer in (one, wary, open_minded):
            await peer.until_state("finished")


# A model from a file.


async def export_of(peer, path):
    await peer.job.running().ask(Export(str(path)), Exported)
    return path


def weights_in(path):
    """What follows the header."""
    data = path.read_bytes()
    return data[8 + int.from_bytes(data[:8], "little") :]


async def test_an_imported_model_replaces_the_model_between_two_rounds(peers, small_job, tmp_path):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=12))
        await one.until(lambda: one.progress.position.round >= 2)
        path = await export_of(one, tmp_path / "model.safetensors")
        await one.until(lambda: one.progress.position.round >= 5)
        one.job.pause(True)
        await one.until_state("paused")
        imported = await one.job.running().import_model(str(path))
        assert imported.round == one.progress.position.round
        (told,) = one.saw("model.imported")
        assert told == {
            "path": str(path), "round": imported.round, "accuracy": imported.accuracy,
            "test_loss": imported.test_loss,
        }  # fmt: skip
        assert one.progress.results.metrics["accuracy_after"] == imported.accuracy
        again = await export_of(one, tmp_path / "again.safetensors")
        assert weights_in(again) == weights_in(path)
        # It survives a crash, because it was saved before the reply.
        assert one.progress.checkpoint.round == imported.round
        one.learner.die()
        await one.until(lambda: len(one.saw("learner.started")) == 2)
        again = await export_of(one, tmp_path / "again.safetensors")
        assert weights_in(again) == weights_in(path)
        one.job.pause(False)
        await one.until_state("finished")


async def test_an_import_waits_for_the_end_of_the_round(peers, small_job, tmp_path):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=8))
        await one.until(lambda: one.progress.position.round >= 1)
        path = await export_of(one, tmp_path / "model.safetensors")
        await one.job.running().import_model(str(path))
        await one.until_state("finished")
        kinds = [type(c) for c in one.learner.commands]
        assert kinds[kinds.index(Import) - 1] is not RunLocal


async def test_a_model_of_another_layout_is_refused_and_training_continues(
    peers, small_job, tmp_path
):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=8))
        await one.until(lambda: one.progress.position.round >= 1)
        path = tmp_path / "model.safetensors"
        path.write_bytes(b"nonsense")
        with pytest.raises(LearnerFailed, match="no whole safetensors file"):
            await one.job.running().import_model(str(path))
        await one.until_state("finished")
        assert not one.saw("model.imported")


async def test_a_joining_peer_refuses_an_import_until_it_has_its_first_model(
    peers, small_job, tmp_path
):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=8))
        await one.until_state("finished")
        run = one.job.running()
        with one.local.doing(BOOTSTRAPPING), pytest.raises(LearnerFailed, match="once it trains"):
            await run.import_model(str(tmp_path / "model.safetensors"))


async def test_an_import_restarts_the_sums_over_all_peers(peers, small_job, tmp_path):
    job = dataclasses.replace(training(small_job, rounds=20), algorithm=Algorithm("gt"))
    async with peers() as start:
        two = [await start("a", job=job), await start("b")]
        await two[1].until(lambda: two[1].progress.position.round >= 4)
        path = await export_of(two[0], tmp_path / "model.safetensors")
        seen = [len(peer.learner.commands) for peer in two]
        await two[0].job.running().import_model(str(path))
        for peer in two:
            await peer.until_state("finished")
        for peer, before in zip(two, seen, strict=True):
            later = [c for c in peer.learner.commands[before:] if isinstance(c, RunLocal)]
            assert any(command.restart for command in later)


async def test_allowing_code_while_running_starts_the_refused_job(peers, small_job):
    code = "sklearn.datasets:load_digits"
    async with peers() as start:
        one = await start("a")
        one.faults[Configure] = LearnerFailed("model", "not today")
        two = await start("b")
        await linked(one, two)
        await one.job.spreader.submit(dataclasses.replace(small_job, model=Model(code)))
        await two.until_state("failed")
        two.faults[Configure] = LearnerFailed("model", "not today")
        allowing = dataclasses.replace(two.config.learner, allow=(code,))
        two.job.reconfigure(dataclasses.replace(two.config, learner=allowing))
        await two.until(lambda: two.saw("train.failed"))
        assert str(two.progress.reason) == "not today"


async def test_an_invalid_note_is_an_error_of_its_sender(peers):
    async with peers() as start:
        one = await start("a")
        with pytest.raises(WireError):
            one.catalogue.note(B, b"nonsense")
        assert one.job.board.posted is None


async def test_the_jobs_author_is_checked_when_a_member_is_revoked(peers, monkeypatch):
    async with peers() as start:
        one = await start("a")
        reviews = []
        monkeypatch.setattr(one.job.spreader, "check_author", lambda: reviews.append("job"))
        one.catalogue.report("member.revoked", {"peer": B})
        assert reviews == ["job"]


async def test_an_unreadable_job_is_reported_and_ignored(peers):
    async with peers() as start:
        one = await start("a")
        for text in ("{}}", '{"nam": "a key of a later version"}'):
            one.catalogue.note(B, NOTES.encode(JobOffer(3, text, Proof())))
        assert [told["from"] for told in one.saw("job.unreadable")] == [B[:8], B[:8]]
        assert "did you mean 'name'" in one.saw("job.unreadable")[1]["reason"]
        assert one.job.board.posted is None


async def test_a_submitted_job_starts_the_learner_once(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        assert len(one.learners) == 1


async def test_a_job_with_a_lower_rank_is_not_requested(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        sent = []
        one.overlay.send_note = lambda peer, body: sent.append(body)
        one.catalogue.note(B, NOTES.encode(JobState(1, "")))
        assert sent == []
        one.catalogue.note(B, NOTES.encode(JobState(2, "")))
        assert len(sent) == 1


# Parts.


async def test_peers_claim_different_parts(peers, small_job):
    async with peers() as start:
        five = await start_all(
            start, 5, dataclasses.replace(small_job, partition=Partition("iid", 5))
        )
        for peer in five:
            await peer.until_state("finished")
        assert sorted(peer.progress.part for peer in five) == [0, 1, 2, 3, 4]
        assert sorted(int(peer.store.get("part")) for peer in five) == [0, 1, 2, 3, 4]


async def test_if_all_parts_are_taken_the_reason_says_what_to_do(peers, small_job):
    job = dataclasses.replace(training(small_job, rounds=100_000), partition=Partition("iid", 1))
    async with peers() as start:
        one = await start("a", job=job)
        await one.until_state("training")
        two = await start("b")
        await two.until_state("failed")
        assert "all 1 parts of the data set are taken" in str(two.progress.reason)
        assert "partition.parts" in str(two.progress.reason)
        assert two.saw("train.failed")[0]["kind"] == "data"


async def test_a_configured_part_is_used_and_an_invalid_one_refused(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job, data={"part": "3/3"})
        two = await start("b", data={"part": "1/7"})
        await one.until_state("finished")
        assert one.progress.part == 2
        await two.until_state("failed")
        assert "write 1/3" in str(two.progress.reason)


async def test_a_peers_own_data_set_is_not_partitioned(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job, data={"source": "digits"})
        await one.until_state("finished")
        assert one.progress.part is None
        assert one.progress.data.samples == 1437


# Requests from neighbours and owners.


async def test_requests_for_other_runs_and_unknown_streams_are_refused(peers, small_job):
    async with peers() as start:
        one = await start("a")
        with pytest.raises(FetchFailed, match="no learner is running"):
            await one.job.provide(B, Want(1, "x", "round", 1))
        await one.job.spreader.submit(small_job)
        await one.until_state("finished")
        run = one.job.board.posted.run
        for want, reason in [
            (Want(1, "9-other", "round", 1), "another job"),
            (Want(1, run, "secrets", -1), "there is no stream"),
            *((Want(1, run, "round", n), "only for its partners") for n in (1, 6, 99, -1)),
        ]:
            with pytest.raises(FetchFailed, match=reason):
                await one.job.provide(B, want)
        blob = await one.job.provide(B, Want(1, run, "model", -1))
        assert (blob.version, len(blob.data)) == (6, 4 * 650)
        assert bytes(blob.data) == one.model().numpy().tobytes()


async def test_clients_may_send_commands_during_a_round_and_disconnect(peers, small_job):
    async with peers() as start:
        one = await start("a")
        with pytest.raises(NotTraining, match="idle"):
            one.job.running()
        await one.job.spreader.submit(training(small_job, rounds=50))
        await one.until(lambda: one.progress.position.round >= 1)
        await trio.sleep(0.05)  # half a round
        with trio.move_on_after(0.01) as scope:  # the client disconnects
            await one.job.running().ask(Evaluate(), Evaluated)
        assert scope.cancelled_caught
        reply, _ = await one.job.running().ask(Evaluate(), Evaluated)
        assert reply.samples == 360
        one.faults[Snapshot] = LearnerFailed("bug", "sorry")
        with pytest.raises(LearnerFailed, match="sorry"):
            await one.job.running().ask(Snapshot(), SnapshotTaken)
        await one.until_state("finished")
        assert len(one.learners) == 1


async def test_a_daemon_without_a_learner_does_not_train(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=3))
        observer = await start("b", learner={"enabled": False})
        await one.until_state("finished")
        await observer.until(lambda: observer.job.board.posted)
        assert (observer.progress.state, observer.learners) == ("off", [])


async def test_after_a_lost_link_the_states_are_sent_again(peers, small_job):
    async with peers() as start:
        one, two = await start("a", job=small_job), await start("b")
        await one.until(lambda: one.local.view.state(two.id) is not None)
        two.vanish()
        await one.until(lambda: one.local.view.state(two.id) is None)


async def test_only_a_peer_without_members_and_job_may_change_its_network(peers, small_job):
    async with peers() as start:
        one = await start("a")
        assert one.catalogue.may_change_network()
        two = await start("b")
        await linked(one, two)
        assert not two.catalogue.may_change_network()
        assert two.saw("network.joined") == [{"network": one.overlay.network_id}]
        assert two.store.get("network") == one.overlay.network_id
    async with peers() as start:
        alone = await start("c", job=small_job)
        assert not alone.catalogue.may_change_network()


async def test_neighbours_without_a_ready_learner_do_not_count(peers):
    async with peers() as start:
        one, two = await start("a"), await start("b")
        await linked(one, two)
        for state, count in [("training", 2), ("waiting", 2), ("failed", 1), ("paused", 1)]:
            one.local.view.on_state(two.id, TrainState("1-x", state, 0, "", "", 0))
            assert one.local.trainers.count() == count


async def test_a_command_at_the_end_of_a_run_is_answered(peers, small_job):
    async with peers() as start:
        one = await start("a", job=training(small_job, rounds=1000))
        await one.until(lambda: one.progress.position.round >= 2)
        run, answers = one.job.running(), []

        async def ask():
            with pytest.raises(LearnerDied, match="training ended meanwhile"):
                await run.ask(Evaluate(), Evaluated)
            answers.append("told")

        # The learner is held as by a batch that takes its time.
        async with trio.open_nursery() as nursery, one.learner._lock:
            nursery.start_soon(ask)
            await trio.testing.wait_all_tasks_blocked()
            one.job._supervisor.restart()
            await one.until(lambda: answers)
        assert answers == ["told"]


async def test_a_round_beyond_the_last_one_is_invalid(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        run, last = one.job.board.posted.run, small_job.training.rounds
        one.catalogue.note(B, NOTES.encode(TrainState(run, "training", last, "l", "t", 1)))
        for note in (
            TrainState(run, "training", last + 1, "l", "t", 1),
            Announce(run, last + 1, MIX, 1),
        ):
            with pytest.raises(WireError, match=f"round {last + 1} of {last}"):
                one.catalogue.note(B, NOTES.encode(note))
