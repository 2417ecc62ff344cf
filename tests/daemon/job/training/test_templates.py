"""Every new run is planned from the job as its owner wrote it, at any member that begins it."""

import json
import queue
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

from cli.peer.script_job import job_to_submit
from daemon.control.errors import RpcError
from daemon.job.scripts.experiments import EXPERIMENTS_KEY
from daemon.job.training.templates import OLD_TEMPLATE_KEY
from daemon.storage import audit
from daemon.version import VERSION
from gossipd.client import REFUSED, UNREACHABLE, ControlError, Target
from gossipd.script.processes.ranks import current_ranks
from gossipd.script.runs import asking, run_length
from gossipd.script.runs import finding as runs
from gossipd.script.runs.config_values import FRESH
from gossipd.script.transport.handshake import Hello
from learner.job.defaults import as_submitted
from learner.job.reading import job_from_json, job_from_table
from tests.gossipd.conftest import LIMIT_S, Script

NO_LEARNER = {"learner": {"enabled": False}}
_thread = threading.local()


def call(target, method, params=None):
    """Call the peer in memory that `beside` has given this thread."""
    if method == "node.info":
        return {"peer": getattr(_thread, "peer_id", ""), "version": VERSION}
    if not hasattr(_thread, "requests"):
        raise ControlError(UNREACHABLE, "no daemon")
    _thread.requests.put((method, json.loads(json.dumps(params or {}))))
    answer = _thread.answers.get(timeout=LIMIT_S)
    if isinstance(answer, RpcError):
        raise ControlError(REFUSED, str(answer))
    return json.loads(json.dumps(answer))


@pytest.fixture(autouse=True)
def calls_in_memory(monkeypatch):
    monkeypatch.setattr(run_length, "call", call)
    monkeypatch.setattr(runs, "call", call)
    monkeypatch.setattr(asking, "call", call)
    monkeypatch.setattr("gossipd.script.runs.config.NEXT_EXPERIMENT_S", 0.0)
    monkeypatch.setattr("gossipd.script.runs.config._gives_up_at", {})


async def beside(peer, program):
    """Run a blocking `program` that calls a peer. The two take turns, so no time passes."""
    requests, answers = queue.Queue(), queue.Queue()

    def run():
        _thread.requests, _thread.answers, _thread.peer_id = requests, answers, peer.id
        try:
            program()
        finally:
            requests.put(None)

    threading.Thread(target=run, daemon=True).start()
    while (request := requests.get(timeout=LIMIT_S)) is not None:
        try:
            answers.put(await peer.call(request[0], **request[1]))
        except RpcError as error:
            answers.put(error)


def script_job(**training):
    return job_from_table(
        {"model": {"name": "script"}, "training": {"min_peers": 1} | training}, source="test"
    )


async def run_with(peer, table):
    """Submit a file with this table as `gossipd run --job` does."""
    daemon = SimpleNamespace(call=lambda method, **params: call(None, method, params))

    def submit():
        daemon.call("job.submit", job=job_to_submit(daemon, table, Path("job.toml")))

    await beside(peer, submit)


async def with_file(peer, **training):
    """Do what `gossipd run --job` does with a file that has this [training]."""
    await run_with(peer, {"training": {"min_peers": 1} | training})


def length_at(peer):
    training = peer.job.posted.job.training
    return training.rounds, training.local_steps


async def planned(peer, steps, *, run="", fresh=False, fit_job=None):
    """Do what `attach` does with the daemon. Returns the length of the run that it gets."""
    locations = []

    def attach():
        target = Target(peer.config.control_socket)
        traits = {"has_samples": False, "passes_samples": False}
        fitter = run_length.JobFitter(target, steps=steps, fit_job=fit_job, **traits)
        request = runs.RunRequest(target, run, fitter, current_ranks())
        while len(locations) < 2 and (not locations or locations[-1].reason):
            locations.append(request.locate(Hello(parameters=[], why_uncorrected="")))
        rounds, local_steps = length_at(peer)
        fitter.name_ignored_steps(rounds=rounds, run_steps=rounds * local_steps)

    with pytest.MonkeyPatch.context() as patch:
        if fresh:
            patch.setenv(FRESH, str(peer.job.posted.version))
        await beside(peer, attach)
    assert not locations[-1].reason
    return length_at(peer)


async def train(peer):
    """Train the current run of a stopped peer to its end, and stop it again."""
    script = Script(peer.config.data_dir, {"w": torch.zeros(2)})
    await peer.job.stop(False)
    await peer.until_state("finished")
    assert script.ended().error is None
    await peer.job.stop(True)


async def test_a_run_that_has_not_begun_takes_each_new_plan(peers, capsys):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann)
        assert await planned(ann, 7) == (1, 7)
        assert await planned(ann, 205) == (20, 10)
        assert "the last 5 of its 205 steps fill no round" in capsys.readouterr().err
        assert await planned(ann, 0) == (100, 10)


@pytest.mark.parametrize("run", ["", "fold0"])
async def test_each_fresh_start_is_a_new_version_with_its_own_plan(peers, run):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann)
        for steps in (20, 20, 20, 50):
            before = ann.job.posted.version
            assert await planned(ann, steps, run=run, fresh=True) == (steps // 10, 10)
            assert ann.job.posted.version == before + 1


@pytest.mark.parametrize(("run", "rounds"), [("", 50), ("fold0", 50), ("", 3)])
async def test_steps_beside_written_rounds_are_named(peers, capsys, run, rounds):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann, rounds=rounds)
        assert await planned(ann, 20, run=run) == (rounds, 10)
        said = capsys.readouterr().err
        assert "steps=20 is ignored" in said
        assert f"training.rounds = {rounds}" in said
        assert "with the default, 100" in said
        await with_file(ann, rounds=100)
        assert await planned(ann, 20, run=run) == (2, 10)
        assert "steps=20 is ignored" not in capsys.readouterr().err


@pytest.mark.parametrize("run", ["", "fold0"])
async def test_the_default_rounds_leave_the_length_to_the_script(peers, capsys, run):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann, rounds=100)
        assert await planned(ann, 20, run=run) == (2, 10)
        assert "training.rounds = 100 is the default, and ignored" in capsys.readouterr().err


async def test_written_local_steps_that_a_plan_lowers_are_named(peers, capsys):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann, local_steps=50)
        assert await planned(ann, 20) == (1, 20)
        assert "training.local_steps = 50" in capsys.readouterr().err
        assert await planned(ann, 100) == (2, 50)


async def test_a_trained_run_keeps_its_plan_until_a_new_version_goes_on_with_it(peers, capsys):
    async with peers() as start:
        ann = await start("ann")
        await ann.job.stop(True)
        await with_file(ann, local_steps=2)
        assert await planned(ann, 4) == (2, 2)
        await train(ann)
        run = ann.job.run
        assert await planned(ann, 8) == (2, 2)
        assert "with which it has begun. To begin anew" in capsys.readouterr().err
        await with_file(ann, local_steps=2)
        assert ann.job.run == run

        await with_file(ann, local_steps=2, checkpoint_every=7)
        assert length_at(ann) == (2, 2)  # so that no partner trains on to round 100
        await train(ann)  # which takes no step
        assert await planned(ann, 8) == (4, 2)


@pytest.mark.parametrize("run", ["", "fold0"])
@pytest.mark.parametrize("how", ["own repeat", "repeat", "revocation"])
async def test_a_copy_of_the_job_keeps_what_its_owner_has_left_open(peers, capsys, run, how):
    async with peers(certified=True) as start:
        ann = await start("ann", **NO_LEARNER)
        ticket = (await ann.call("network.invite", role="issuer"))["ticket"]
        bob = await start("bob", ticket=ticket, **NO_LEARNER)
        await with_file(ann)
        await planned(ann, 20, run=run)
        await bob.until(lambda: bob.job.run == ann.job.run and bob.job.defaults.current())
        assert await planned(bob, 50, run=run) == (2, 10)
        assert "which ann decides" in capsys.readouterr().err
        leader = ann if how == "own repeat" else bob
        if how == "revocation":
            await bob.job.submit_again(bob.job.posted)
        else:
            await leader.call("job.repeat")
        assert await planned(leader, 50, run=run, fresh=how == "revocation") == (5, 10)
        assert await planned(leader, 70, run=run, fresh=True) == (7, 10)
        assert (await leader.call("job.show"))["has_plan"]


def file_with(**table):
    return {"model": {"name": "script"}, **table}


async def has_plan(peer):
    return (await peer.call("job.show"))["has_plan"]


NAMED = {"algorithm": "dpsgd", "training": {"local_steps": 4}}


@pytest.mark.parametrize(
    ("table", "is_planned"),
    [
        (NAMED, True),
        (NAMED | {"algorithm": "scaffold"}, True),
        ({"training": {"local_steps": 4}}, True),
        (NAMED | {"algorithm": "gossip-nesterov"}, False),
        (NAMED | {"plan": {"auto": False}}, False),
    ],
)
async def test_a_named_algorithm_or_length_of_a_round_keeps_the_plan(peers, table, is_planned):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await run_with(ann, file_with(**table))
        assert await planned(ann, 20) == (5, 4)
        shown = await ann.call("job.show")
        assert shown["has_plan"] is shown["mixes_with_all"] is is_planned
        assert "plan" not in ann.job.posted.job.to_json()  # the choice has it


@pytest.mark.parametrize("off", [{"plan": {"auto": False}}, {"gossip": {"wire": "fp32"}}], ids=str)
async def test_a_changed_file_switches_the_plan_off_and_on(peers, off):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        for table in NAMED, NAMED | off, NAMED | {"plan": {"auto": True}}:
            await run_with(ann, file_with(**table))
            await planned(ann, 20)
            assert await has_plan(ann) is (table != NAMED | off)
            run = ann.job.run
            await run_with(ann, file_with(**table))
            assert ann.job.run == run


@pytest.mark.parametrize(
    "table",
    [NAMED, {"training": {"local_steps": 4}}, {"algorithm": "noloco"}, {"plan": {"auto": False}}],
    ids=str,
)
async def test_a_stored_job_of_0_8_goes_on_without_a_plan(peers, table):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        stored = as_submitted(job_from_table(file_with(**table), source="test"))
        stored.pop("plan", None)
        await ann.call("job.submit", job=stored)
        await planned(ann, 20)
        run = ann.job.run
        await run_with(ann, file_with(**table))
        await ann.call("job.submit", job=table)  # as a partial file
        await planned(ann, 20)
        assert ann.job.run == run
        assert not await has_plan(ann)


async def test_a_new_leader_keeps_the_plan_of_a_named_algorithm_and_can_end_it(peers):
    async with peers(certified=True) as start:
        ann = await start("ann", **NO_LEARNER)
        ticket = (await ann.call("network.invite", role="issuer"))["ticket"]
        bob = await start("bob", ticket=ticket, **NO_LEARNER)
        await run_with(ann, file_with(**NAMED))
        await bob.until(lambda: bob.job.run == ann.job.run and bob.job.defaults.current())
        await bob.call("job.repeat")
        assert await planned(bob, 20) == (5, 4)
        assert await has_plan(bob)
        await bob.call("job.submit", toml="plan.auto = false")
        assert not await has_plan(bob)
        assert bob.job.posted.job.algorithm.name == "dpsgd"


async def test_a_client_of_flower_plans_anew_and_keeps_what_is_written(peers):
    async def fitted(rounds):
        def fit_job(job):
            return run_length.for_flower(job, rounds=rounds, weighted=True)

        await beside(ann, lambda: run_length.fit_to_flower(Target(None), rounds, weighted=True))
        return await planned(ann, 0, fit_job=fit_job)

    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await with_file(ann)
        assert [await fitted(3), await fitted(5)] == [(3, 1), (5, 1)]
        await with_file(ann, rounds=50, local_steps=2)
        assert await fitted(5) == (50, 2)


async def post_as_older_release(peer, *rounds):
    """Post a version for each number of rounds, without saying whose they are, and restart."""
    for count in rounds:
        job = job_from_json(script_job(rounds=count).to_json(), source="test")
        posted = await peer.job.spreader.submit(job)
        audit.note(peer.config.peer_dir, "submitted", job=f"script {posted.run}")
    await peer.job.templates.restore(peer.config.peer_dir)


@pytest.mark.parametrize(("versions", "rounds"), [((100, 2), 20), ((2,), 2), ((5, 2), 2)])
async def test_the_rounds_of_0_4_are_a_plan_only_on_evidence(peers, capsys, versions, rounds):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await post_as_older_release(ann, *versions)
        assert await planned(ann, 200, run="fold0") == (rounds, 10)
        assert ("training.rounds = 2" in capsys.readouterr().err) is (rounds == 2)


async def test_the_file_of_an_older_job_leaves_its_run(peers):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await post_as_older_release(ann, 2)
        run = ann.job.run
        await with_file(ann)
        assert ann.job.run == run
        await with_file(ann, rounds=100)
        assert await planned(ann, 200, fresh=True) == (20, 10)


async def test_the_template_of_0_5_leaves_the_default_rounds_to_the_script(peers):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await post_as_older_release(ann, 2)
        stored = as_submitted(replace(script_job(), length_keys=None, leaves_plan=False))
        ann.local.remember({OLD_TEMPLATE_KEY: json.dumps(stored)})
        assert await planned(ann, 200, run="fold0") == (20, 10)


async def test_a_partial_file_that_conflicts_with_a_kept_setting_hears_how_to_undo_that(peers):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await ann.call("job.submit", job={"model": {"name": "script"}, "plan": {"bits": 3}})
        with pytest.raises(RpcError, match=r"(?s)fixed plan.*its default: plan\.bits = 0"):
            await ann.call("job.submit", toml="plan.auto = true")
        await ann.call("job.submit", toml="plan.auto = true\nplan.bits = 0")
        assert ann.job.posted.job.plan.auto


@pytest.mark.parametrize("run", ["", "fold0"])
async def test_another_plan_begins_a_new_run_and_keeps_the_algorithm(peers, run):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await run_with(ann, NAMED)
        await planned(ann, 20, run=run)
        first = ann.job.posted.job.experiment.number
        for changes in file_with(plan={"bits": 3}), {"plan": {"fragments": 4}}:
            await run_with(ann, changes)
            await planned(ann, 20, run=run)
            job = ann.job.posted.job
            assert (job.algorithm.name, job.plan.bits) == ("dpsgd", 3)
            assert job.experiment.number > first if run else job.training.start == "fresh"
            first = job.experiment.number
            version = ann.job.run
            await run_with(ann, changes)
            await planned(ann, 20, run=run)
            assert ann.job.run == version


async def test_an_experiment_of_0_9_with_a_fixed_plan_goes_on(peers):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await run_with(ann, {"plan": {"bits": 3}})
        await planned(ann, 20, run="fold0")
        run = ann.job.run
        stored = json.loads(ann.local.store.get(EXPERIMENTS_KEY))
        for experiment in stored.values():
            del experiment["plan"]
        ann.local.remember({EXPERIMENTS_KEY: json.dumps(stored)})
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await planned(ann, 20, run="fold0")
        assert ann.job.run == run
        await run_with(ann, {"plan": {"bits": 2}})
        await planned(ann, 20, run="fold0")
        assert str(ann.job.posted.job.experiment.number) not in stored


async def test_a_member_that_passes_the_leaders_file_submits_nothing(peers):
    file = file_with(algorithm="dpsgd", training={"min_peers": 2}, plan={"bits": 3})
    async with peers(certified=True) as start:
        ann = await start("ann", **NO_LEARNER)
        bob = await start("bob", **NO_LEARNER)
        await run_with(ann, file)
        await planned(ann, 20, run="fold0")
        await bob.until(lambda: bob.job.run == ann.job.run and bob.job.defaults.current())
        answer = await bob.call("job.submit", job=file | {"model": {}})
        assert answer["run"] == ann.job.run


async def test_the_answer_names_what_a_file_keeps_and_replace_keeps_nothing(peers):
    async with peers() as start:
        ann = await start("ann", **NO_LEARNER)
        await ann.call("job.submit", job=file_with(seed=5))
        assert (await ann.call("job.submit", job=file_with()))["kept"] == "seed = 5"
        assert "kept" not in await ann.call("job.submit", job=file_with(), replace=True)
        assert ann.job.posted.job.seed == 1
