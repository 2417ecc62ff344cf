"""A model holds the steps that its count and the record say. Real scripts, in virtual time."""

import numpy as np
import pytest
import trio
from safetensors.numpy import save_file

from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.round.counter import training_in
from daemon.job.state.round_result import RoundResult
from learner.protocol.messages import TellScript
from tests.daemon import unreliable_peers
from tests.daemon.test_healing import befall, end, reach, run_of
from tests.daemon.test_plans import (
    STEPS,
    VALUES,
    Network,
    lines_of,
    small_model,  # noqa: F401 (a fixture)
)
from tests.daemon.unreliable_peers import begin, finish, owners_of

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]

SLICED = {"plan": {"bits": 3.0, "rounds": 1}}
WHOLE = {"plan": {"auto": False}}
EXCHANGES = pytest.mark.parametrize("sections", [SLICED, WHOLE], ids=["sliced", "whole"])


def count_at(owner):
    return owner.peer.progress.position.training


def restart_learners(owners):
    for owner in owners:
        owner.peer.learner.die()


# The count.


@EXCHANGES
async def test_the_count_has_each_owners_rounds_also_at_a_joiner(peers, sections):
    network = Network(lines_of("abc", 0.05), rounds=30, training={"min_peers": 2}, **sections)
    first, _, joiner = network.owners
    async with peers() as start:
        await begin(start, network.owners[:2])
        await reach(first, 10)
        await joiner.start(start)
        await joiner.peer.until(lambda: joiner.peer.saw("train.bootstrapped"))
        assert count_at(joiner) >= 2 * 9
        await end(network.owners)
        rounds = sum(1 + sum(map(bool, row["weights"].values())) for row in first.rows)
        assert 2 * 30 < rounds < 3 * 30
        assert [count_at(owner) for owner in network.owners] == [rounds] * 3


@EXCHANGES
async def test_the_count_comes_back_with_a_checkpoint(peers, sections, monkeypatch):
    monkeypatch.setattr("daemon.job.round.counter.training_in", lambda history, round: 0)
    network = Network(lines_of("ab", 0.05), rounds=12, training={"checkpoint_every": 2}, **sections)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(network.owners[0], 7)
        await trio.sleep(0.5)
        restart_learners(network.owners)
        await end(network.owners)
        assert [count_at(owner) for owner in network.owners] == [2 * 12] * 2


@pytest.mark.parametrize(
    ("rows", "count"),
    [
        ([], 10),
        ([(number, 2 if number <= 6 else 1) for number in range(1, 13)], 3 * 6 + 2 * 4),
        ([(4, 1), (8, 3), (10, 0)], 2 * 4 + 4 * 4 + 2),  # turns of several rounds
        ([(9, 2), (10, 0), (10, 0), (10, 1)], 3 * 9 + 2),  # a joiner, which has repeated a round
    ],
)
def test_a_checkpoint_without_a_count_gets_that_of_the_stored_rounds(rows, count):
    history = [RoundResult(number, mixed=mixed) for number, mixed in rows]
    merge = RoundResult(10, mixed=9, merged=1)
    assert training_in([*history, merge], round=10) == count


@pytest.mark.parametrize(("names", "away"), [("abc", 1), ("abcde", 2)])
async def test_owners_that_return_do_not_take_a_restarted_majority_back(peers, names, away):
    training = {"min_peers": len(names) - away, "checkpoint_every": 1}
    network = Network(lines_of(names, 0.05), rounds=44, training=training, **SLICED)
    majority = network.owners[:-away]
    first = majority[0]
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 30)
        for owner in network.owners[-away:]:
            owner.peer.job.pause(True)
        await reach(first, 33)
        restart_learners(majority)
        await reach(first, 39)
        for owner in network.owners[-away:]:
            owner.peer.job.pause(False)
        await end(network.owners)
        for owner in majority:
            rounds = [row["round"] for row in owner.rows]
            later = rounds[rounds.index(39) :]
            assert later == list(range(39, 45))


# The last round.


@pytest.mark.parametrize(("after_s", "down_s"), [(0.3, 0.5), (0.3, 90.0), (1.6, 0.5), (1.6, 90.0)])
@EXCHANGES
async def test_the_last_round_waits_for_a_needed_owner_like_any_other(
    peers, sections, after_s, down_s
):
    """It crashes while its partner takes steps, or while that waits in the exchange."""
    network = Network(lines_of("ab", 0.05), rounds=12, **sections)
    first, last = network.owners
    last.hangs[12] = 3.0
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 11)
        await trio.sleep(after_s)
        await befall(start, network.owners, "restart", down_s)
        await end(network.owners)
        for owner in network.owners:
            progress = owner.peer.progress
            assert (progress.state, progress.position.round) == ("finished", 12)


# The record.


@EXCHANGES
async def test_the_record_has_the_rounds_that_an_owner_has_trained_alone(peers, sections):
    network = Network(lines_of("ab", 0.05), rounds=60, training={"min_peers": 1}, **sections)
    first, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 5)
        await trio.sleep(0.5)
        last.crash()
        await first.peer.until(lambda: sum(not row["mixed"] for row in first.rows) >= 25)
        await last.start(start)
        await end(network.owners)
        alone = len(first.script.seen) // STEPS - 60
        assert alone >= 24
        for owner in network.owners:
            run = await run_of(owner)
            (entry,) = [entry for entry in run["owners"] if entry["name"] == "a"]
            more = 60 + alone - entry["rounds"]
            assert entry["rounds"] >= 58
            assert entry["missing"] == f"but it has trained {more} more alone"
            assert entry["extra_rounds"] == more
            assert run["is_complete"] is False


@EXCHANGES
async def test_a_scripts_last_lines_agree_on_rounds_that_it_has_trained_alone(peers, sections):
    network = Network(lines_of("ab", 0.05), rounds=30, training={"min_peers": 1}, **sections)
    first, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 8)
        lines = []
        inner_call = first.peer.learner.call

        async def call(command, *arguments, **options):
            if isinstance(command, TellScript):
                lines.append(command.reason)
            return await inner_call(command, *arguments, **options)

        first.peer.learner.call = call
        last.crash()
        await end([first])
        assert len(first.script.seen) == 30 * STEPS
        assert any(line.startswith("who took part in the 30 rounds: a in 30 (") for line in lines)
        assert lines[-1].startswith("30 of 30 rounds are done")


async def test_a_few_rounds_alone_leave_the_run_complete(peers):
    network = Network(lines_of("ab", 0.05), rounds=80, training={"min_peers": 1}, **WHOLE)
    first, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 5)
        await befall(start, network.owners, "pause", 4.0)
        await end(network.owners)
        assert 80 < len(first.script.seen) // STEPS < 88
        assert [(await run_of(owner))["is_complete"] for owner in (first, last)] == [True, True]


# A joiner.


@pytest.mark.parametrize("slow_s", [3.0, 7.0])
async def test_a_joiner_starts_without_the_steps_that_its_donors_have_not_mixed(peers, slow_s):
    """Each owner's steps go into a weight of its own, so a mixed model has them in equal parts."""
    quick, slow, joiner = owners = owners_of("abc", rounds=12, min_peers=2)
    slow.work_s = slow_s
    async with peers() as start:
        await begin(start, [quick, slow])
        await reach(quick, 4)
        await trio.sleep(1)
        await joiner.start(start)
        await finish(owners)
        (joined,) = joiner.peer.saw("train.bootstrapped")
        weights = quick.peer.model().tolist()
        assert 4 <= joined["round"] < 11
        assert weights[0] == pytest.approx(weights[1])
        assert sum(weights) == pytest.approx(12 * unreliable_peers.STEPS)


# An import.

IMPORTED_COUNT = 5000


@pytest.fixture
def model_file(tmp_path):
    path = tmp_path / "imported.safetensors"
    count = np.full(1, IMPORTED_COUNT, np.float32)
    save_file({"count": count, "w": np.zeros(VALUES, np.float32)}, path)
    return str(path)


@pytest.mark.parametrize("moment", ["in the history", "after a restart", "cut off"])
async def test_an_import_that_the_joint_model_would_replace_is_refused(peers, model_file, moment):
    network = Network(lines_of("abc", 0.05), rounds=40, training={"min_peers": 2}, **SLICED)
    first, _, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 12)
        if moment == "after a restart":
            await befall(start, network.owners, "restart", 3.0)
            await last.peer.until(lambda: last.peer.saw("train.bootstrapped"))
            await last.peer.until_state("training")
        elif moment == "cut off":
            start.cut_off("c")
        with pytest.raises(LearnerFailed, match="Import it when the run has ended"):
            await last.peer.job.running().import_model(model_file)
        start.cut_off()
        await end(network.owners)
        assert not last.peer.saw("model.imported")

        await last.peer.job.running().import_model(model_file)
        assert last.peer.model()[0] == IMPORTED_COUNT


async def test_an_import_is_averaged_while_a_plan_sends_whole_models(peers, model_file):
    network = Network(lines_of("ab", 0.05), rounds=12, algorithm="dpsgd", plan={"auto": True})
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 4)
        imported = await first.peer.job.running().import_model(model_file)
        await end(network.owners)
        expected = (IMPORTED_COUNT + imported.round * STEPS) / 2 + (12 - imported.round) * STEPS
        assert first.peer.model()[0] == pytest.approx(expected)


async def test_a_compressed_run_goes_on_from_a_model_that_all_have_imported_after_its_end(
    peers, model_file
):
    network = Network(lines_of("ab", 0.05), rounds=4, **SLICED)
    longer = Network(lines_of("ab", 0.05), rounds=10, **SLICED)
    first = network.owners[0]
    async with peers() as start:
        await network.train(start)
        for owner in network.owners:
            await owner.peer.job.running().import_model(model_file)
            owner.script.kill()
            owner.has_ended = False
        await first.peer.job.submit(longer.job)
        await reach(first, 5)
        await end(network.owners)
        assert first.peer.model()[0] == pytest.approx(IMPORTED_COUNT + 6 * STEPS, abs=1)
