"""Scripts with a config and named runs, beside real daemons."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from cli.local.daemons import local_peer
from gossipd.launch import module_command
from gossipd.script.runs.config_values import FRESH, SET
from gossipd.system import shell
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix
FOLDS = str(Path(__file__).with_name("folds_script.py"))
LIMIT_S = 90.0


def lines_of(folder, owner):
    file = folder / f"{owner}.jsonl"
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def models_of(folder, owner):
    """The last model of each run, by its rate and fold."""
    return {(line["lr"], line["fold"]): line["w"] for line in lines_of(folder, owner)}


@contextmanager
def running(command, folder, log, **variables):
    """Run a command in a process group of its own, with its output in the file `log`."""
    with (folder / log).open("w") as output:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=os.environ | variables,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def test_three_experiments_of_three_folds_survive_a_killed_partner_and_founder(
    tmp_path_factory, monkeypatch
):
    folder = tmp_path_factory.mktemp("e")
    monkeypatch.chdir(folder)
    stack = ExitStack()

    def start_partner(name, *flags):
        train = ["--train", shell.join([sys.executable, FOLDS, name])]
        return stack.enter_context(local_peer(name, folder / name, [*train, *flags]))

    def experiment(lr):
        flags = ["--data-dir", "alice", "--set", f"lr={lr}"]
        command = [*module_command("cli.gossipd"), "run", *flags, FOLDS, "alice"]
        return running(command, folder, "alice.log")

    def wait_for_all(count):
        for owner in ("alice", *partners):
            wait_until(
                lambda owner=owner: len(models_of(folder, owner)) == count,
                LIMIT_S,
                f"{count} models at {owner}",
            )

    with stack:
        with local_peer("alice", folder / "alice") as alice:
            partners = {
                name: start_partner(name, "--join", alice.ticket) for name in ("bob", "carol")
            }
            wait_until(lambda: len(alice.call("node.status")["neighbours"]) == 2, LIMIT_S, "links")

        with experiment(0.5) as founder:
            assert founder.wait(LIMIT_S) == 0
        assert "alice in 7, bob in 7, carol in 7" in (folder / "alice.log").read_text()
        wait_for_all(3)
        learners = [event["data"]["pid"] for event in partners["bob"].events("learner.started")]
        assert len(learners) == 3
        assert len(set(learners)) == 1

        carol = partners["carol"].process
        (folder / "kill-carol").write_text(json.dumps({"fold": 1, "pids": [carol.pid]}))
        with experiment(0.25) as founder:
            assert carol.wait(LIMIT_S) == -signal.SIGKILL
            assert founder.wait(LIMIT_S) == 0
        start_partner("carol")  # after the end, so she has missed that of fold 1, and all of fold 2
        wait_for_all(6)

        (folder / "kill-alice").write_text(json.dumps({"fold": 1, "pids": []}))
        with experiment(0.125) as founder:
            assert founder.wait(LIMIT_S) == -signal.SIGKILL
        with experiment(0.125) as founder:
            assert founder.wait(LIMIT_S) == 0
        assert "no step was taken: the run 'fold0'" in (folder / "alice.log").read_text()
        wait_for_all(9)

    models = models_of(folder, "alice")
    assert models_of(folder, "bob") == models
    assert models_of(folder, "carol") == models
    for (lr, fold), (*by_fold, steps) in models.items():
        planned = 50 + 10 * fold
        assert 0.8 * planned < -steps < 1.001 * planned  # a killed peer has lost a few
        assert by_fold == pytest.approx([lr * steps * (other == fold) for other in range(3)])


@pytest.fixture
def pair(tmp_path_factory):
    """Two daemons, of which bob's owner wants to be asked. `script` starts one beside either."""
    folder = tmp_path_factory.mktemp("p")
    (folder / "bob.toml").write_text('[learner]\napprove = "always"\n')
    with ExitStack() as stack:
        alice = stack.enter_context(local_peer("alice", folder / "alice"))
        flags = ["--config", str(folder / "bob.toml"), "--join", alice.ticket]
        bob = stack.enter_context(local_peer("bob", folder / "bob", flags))

        def script(peer, *, code=None, lr=None, **variables):
            program = [FOLDS, peer.name] if code is None else ["-c", code]
            variables["GOSSIPD_DATA_DIR"] = str(peer.data_dir)
            if lr is not None:
                variables[SET] = json.dumps({"lr": str(lr)})
            command = [sys.executable, *program]
            return stack.enter_context(running(command, folder, f"{peer.name}.log", **variables))

        yield folder, alice, bob, script


def says(folder, owner, text):
    wait_until(lambda: text in (folder / f"{owner}.log").read_text(), LIMIT_S, f"{owner}: {text}")


def approve(peer, value, **options):
    wait_until(lambda: value in peer.call("job.show").get("unapproved", ""), LIMIT_S, "a question")
    peer.call("job.approve", run=peer.call("job.show")["run"], **options)


def test_a_partner_that_starts_first_waits_and_is_asked_once_for_each_experiment(pair):
    folder, alice, bob, script = pair
    for lr, waiting in (
        (0.5, "the network has no job yet"),
        (0.25, "no experiment is being trained"),
    ):
        partner = script(bob)
        says(folder, "bob", waiting)
        founder = script(alice, lr=lr)
        approve(bob, f"lr={lr}")
        assert (founder.wait(LIMIT_S), partner.wait(LIMIT_S)) == (0, 0)
    trained = [(line["lr"], line["steps"]) for line in lines_of(folder, "bob")]
    assert trained == [(lr, steps) for lr in (0.5, 0.25) for steps in (50, 60, 70)]

    # The same values again begin a run only with --fresh, and need no approval.
    assert script(alice, lr=0.5).wait(LIMIT_S) == 0
    assert [line["steps"] for line in lines_of(folder, "alice")[-3:]] == [0, 0, 0]
    version = str(alice.call("job.show")["version"])
    scripts = [script(peer, lr=0.25, **{FRESH: version}) for peer in (bob, alice)]
    assert [process.wait(LIMIT_S) for process in scripts] == [0, 0]
    for owner in ("alice", "bob"):
        assert [line["steps"] for line in lines_of(folder, owner)[-3:]] == [50, 60, 70]


PLAIN = """
import sys, torch, gossipd
for _ in range({models}):
    model = torch.nn.Linear(2, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr={lr})
    peer = gossipd.attach(model, optimizer, steps={steps})
    while not peer.finished:
        model(torch.ones(2)).sum().backward()
        optimizer.step()
    print("rounds:", peer.rounds)
"""


def test_a_plain_script_hears_that_its_model_is_old_and_can_begin_anew(pair):
    folder, alice, _, script = pair
    alice.call("job.submit", job={"model": {"name": "script"}, "training": {"min_peers": 1}})

    def output_of(*, models=1, lr=0.1, steps=30, **variables):
        code = PLAIN.format(models=models, lr=lr, steps=steps)
        exit_code = script(alice, code=code, **variables).wait(LIMIT_S)
        return exit_code, (folder / "alice.log").read_text()

    exit_code, text = output_of(models=2)
    assert exit_code == 1
    assert "this process has attached another model to it before" in text
    exit_code, text = output_of(lr=0.3)
    assert exit_code == 0
    assert "no step was taken" in text
    assert "trained with lr 0.1, but this script has lr 0.3" in text
    exit_code, text = output_of(lr=0.3, steps=50, **{FRESH: str(alice.call("job.show")["version"])})
    assert "rounds: 5" in text  # the plan of the run before is not kept
    assert "no step was taken" not in text


WAITS_IN_RUN = """
import pathlib, time, numpy as np, gossipd
gossipd.config(lr={lr})
for name in "ab":
    peer = gossipd.attach({{"w": np.zeros(2, np.float32)}}, run=name)
    print("attached to", name, flush=True)
    while not peer.finished:
        time.sleep(0.2)
        peer.step()
"""


def test_no_script_replaces_a_run_that_is_trained_or_stopped(pair):
    folder, alice, _, script = pair
    alice.call("job.submit", job={"model": {"name": "script"}, "training": {"min_peers": 1}})
    first = script(alice, code=WAITS_IN_RUN.format(lr=1))
    says(folder, "alice", "attached to a")
    run = alice.call("job.show")["run"]
    (folder / "alice.log").rename(folder / "first.log")
    assert script(alice, code=WAITS_IN_RUN.format(lr=2)).wait(LIMIT_S) == 1
    says(folder, "alice", "another training script is attached")
    alice.call("job.stop")
    assert first.wait(LIMIT_S) == 1
    says(folder, "first", "training was stopped for everybody")
    assert alice.call("job.show")["run"] == run


def test_a_partner_gets_no_unapproved_values_and_saves_no_model_of_a_replaced_run(pair):
    folder, alice, bob, script = pair
    code = WAITS_IN_RUN.replace("gossipd.config(lr={lr})", "print(gossipd.config(lr={lr}))")
    partner = script(bob, code=code.format(lr=0))
    founder = script(alice, code=code.format(lr=1))
    says(folder, "bob", "gossipctl job approve")
    assert "'lr'" not in (folder / "bob.log").read_text()
    approve(bob, "lr=1")
    says(folder, "bob", "attached to a")
    founder.kill()
    founder.wait()
    script(alice, code=code.format(lr=2))
    assert partner.wait(LIMIT_S) == 1
    says(folder, "bob", "alice has begun the run 'a' (lr=2)")
    assert "attached to b" not in (folder / "bob.log").read_text()


def test_a_partner_that_starts_first_does_not_take_the_values_of_an_interrupted_experiment(pair):
    folder, alice, bob, script = pair
    command = [*module_command("cli.gossipd"), "run", "--data-dir", "alice", "loop.py"]
    (folder / "loop.py").write_text(WAITS_IN_RUN.format(lr=1))
    with running(command, folder, "alice.log"):
        approve(bob, "lr=1", later=True)
        wait_until(lambda: alice.call("train.status")["state"] == "waiting", LIMIT_S, "a script")
        wait_until(lambda: not bob.call("script.config")["is_idle"], LIMIT_S, "the leader's script")
    wait_until(lambda: bob.call("script.config")["is_idle"], LIMIT_S, "the leader's end")
    code = "import gossipd; print(gossipd.config(lr=0))"
    partner = script(bob, code=code)
    says(folder, "bob", "no experiment is being trained")
    script(alice, code=WAITS_IN_RUN.format(lr=2))
    assert partner.wait(LIMIT_S) == 0
    says(folder, "bob", "{'lr': 2}")


LEAVES_EARLY = """
import numpy as np, gossipd
gossipd.config(lr=1)
for name, first in (("a", 0), ("b", 1000)):
    weights = {{"w": np.full(2, first, np.float32)}}
    evaluate = lambda: {{"weight": float(weights["w"][0])}}
    peer = gossipd.attach(weights, run=name, steps=50, evaluate=evaluate)
    for _ in range({steps}):
        weights["w"] += 1
        peer.step()
        if peer.finished:
            break
"""


def test_a_loop_that_ends_early_lets_its_run_finish_and_gives_it_no_figures_of_the_next(pair):
    _, alice, bob, script = pair
    founder = script(alice, code=LEAVES_EARLY.format(steps=25))
    partner = script(bob, code=LEAVES_EARLY.format(steps=50))
    approve(bob, "lr=1")
    assert (founder.wait(LIMIT_S), partner.wait(LIMIT_S)) == (0, 0)
    for peer in (alice, bob):
        first = peer.call("job.runs")["runs"][-1]
        assert (first["name"], first["state"], first["round"]) == ("a", "finished", 5)
        assert first["metrics"]["weight"] <= 50


def test_a_run_waits_for_a_member_of_the_run_before_for_the_stated_time(pair):
    folder, alice, bob, script = pair
    partner = script(bob)
    founder = script(alice)
    approve(bob, "lr=0.5")
    assert (founder.wait(LIMIT_S), partner.wait(LIMIT_S)) == (0, 0)
    bob.call("job.approve", run=bob.call("job.show")["run"], later=True)
    alice.call(
        "job.submit",
        job={"model": {"name": "script"}, "training": {"start_wait_s": 3, "min_peers": 1}},
        fresh=True,
    )
    assert script(alice).wait(LIMIT_S) == 0
    waits = [
        event["data"]["reason"]
        for event in alice.events("train.state", limit=1000)
        if "at most 3 s" in event["data"]["reason"]
    ]
    assert waits[0].startswith("the first round waits for the script of bob")
    says(folder, "alice", "alice in 7 (7 of them alone), bob in none")
    says(folder, "alice", "finished: 7 of 7 rounds are done")
    before, *folds = lines_of(folder, "alice")[-4:]
    assert folds[0]["began_at"] - before["ended_at"] > 3
    assert len(waits) == 1
    assert [fold["steps"] for fold in folds] == [50, 60, 70]  # the job was submitted as fresh


SCORED = """
import numpy as np, gossipd
config = gossipd.config(score=1.0, runs="a")
for name in config["runs"]:
    weights = {"w": np.zeros(2, np.float32)}
    peer = gossipd.attach(weights, steps=20, run=name, evaluate=lambda: {"top1": config["score"]})
    while not peer.finished:
        peer.step()
"""


def test_gossipd_run_ends_with_the_metrics_of_the_runs_that_its_script_had(tmp_path_factory):
    folder = tmp_path_factory.mktemp("s")
    (folder / "scored.py").write_text(SCORED)
    (folder / "idle.py").write_text("")

    def last_lines(*words):
        command = [*module_command("cli.gossipd"), "run", "--data-dir", "alice", *words]
        with running(command, folder, "alice.log") as process:
            assert process.wait(LIMIT_S) == 0
        return re.findall(r"gossipd run: (run \d+: top1 \d+)", (folder / "alice.log").read_text())

    with local_peer("alice", folder / "alice") as alice:
        alice.call("job.submit", job={"model": {"name": "script"}, "training": {"min_peers": 1}})
        assert last_lines("scored.py") == ["run 1: top1 1"]
        folds = last_lines("--set", "score=2", "--set", "runs=ab", "scored.py")
        assert folds == ["run 2: top1 2", "run 3: top1 2"]
        assert last_lines("scored.py") == ["run 1: top1 1"]
        assert last_lines("idle.py") == []
        assert not list(alice.target.socket_path.parent.glob("*.runs"))
