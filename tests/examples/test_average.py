"""The examples that use `average`, with real daemons, and the types of the one in Node.js."""

import json
import re
import runpy
import subprocess
import sys

import pytest

from benchmarks.rounds.network import open_daemons
from cli.local.daemons import local_peer
from tests.examples.node_project import ROOT, build, needs_node

TYPE_CHECKS = """
import type { Errors, Events, Params, Results } from "./gossipd.js";

declare const status: Results["train.status"];
const round: number = status.round;
// @ts-expect-error: there is no such key
status.rouds;
// @ts-expect-error: it is null without a job
status.job.name;
// @ts-expect-error: the address is required
const join: Params["overlay.join"] = {};
const gap: Events["gap"] = { lost: 3, cause: "overflow" };
const invalid: Errors["job_invalid"] = { kind: "job_invalid", problems: [] };
"""


def test_three_owners_learn_all_digits_with_local_sgd(capfd):
    with pytest.raises(SystemExit) as end:  # in this process, so that its programs are forks
        runpy.run_path(str(ROOT / "examples/local_sgd/run.py"), run_name="__main__")
    assert not end.value.code
    printed = capfd.readouterr().out
    last = re.findall(r"round 30 with north, south, west: accuracy (\d\.\d+)", printed)
    assert last == [last[0]] * 3
    assert float(last[0]) > 0.9


def rounds(text):
    return [int(number) for number in re.findall(r"^round (\d+)", text, re.MULTILINE)]


def run_with_a_kill(partner, victim):
    """Kill the `victim` after its round 10, and start it again. Returns the last line of each
    program."""
    piped = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(partner, **piped) as first:
        try:
            with subprocess.Popen(victim, **piped) as killed:
                assert any(rounds(line) == [10] for line in killed.stdout)
                killed.kill()
            output = subprocess.run(victim, check=True, timeout=120, **piped).stdout
            theirs = first.communicate(timeout=120)[0]
        finally:
            first.kill()
    assert first.returncode == 0, theirs
    assert rounds(theirs)[-1] == 30
    assert len(set(rounds(theirs))) >= 29  # it may fetch the mean that the kill has interrupted
    assert min(rounds(output), default=30) > 10  # on a busy machine, the kill may come at the end
    return theirs.splitlines()[-1], output.splitlines()[-1]


def test_a_killed_owner_of_local_sgd_ends_with_its_partner():
    with open_daemons(2, flags=lambda _: ["--no-learner"]) as (a, b):
        train = [sys.executable, "-u", ROOT / "examples/local_sgd/train.py"]
        theirs, ours = run_with_a_kill(
            [*train, a.data_dir, "0", "2"], [*train, b.data_dir, "1", "2"]
        )
    assert ours in (theirs, "going on after round 30")
    assert float(theirs.split()[-1]) > 0.9


@pytest.fixture(scope="module")
def node_project(tmp_path_factory):
    """The example in Node.js, built once: its types come from a real daemon."""
    folder = tmp_path_factory.mktemp("node")
    project = folder / "project"
    project.mkdir()
    examples = json.loads((ROOT / "docs" / "programs" / "answers.json").read_text())
    (project / "check.ts").write_text(f"{TYPE_CHECKS}const real: Results = {json.dumps(examples)};")
    with local_peer("a", folder / "a", ["--no-learner"]) as peer:
        build(project, peer.data_dir)
    return project


@needs_node
def test_the_types_fit_real_answers_and_find_wrong_keys(node_project):
    """A daemon's document is valid OpenRPC, and a public generator makes TypeScript of it."""
    assert (node_project / "build" / "check.js").exists()


@needs_node
def test_a_node_program_trains_with_a_python_peer_and_resumes_after_a_kill(node_project):
    with open_daemons(2, flags=lambda _: ["--no-learner"]) as (a, b):
        python = [sys.executable, node_project / "peer.py", b.data_dir]
        node = ["node", node_project / "build/average.js", a.data_dir]
        theirs, ours = map(json.loads, run_with_a_kill(python, node))
    assert ours["peers"] == theirs["peers"] == [ours["name"], theirs["name"]]
    assert ours["weights"] == theirs["weights"] == pytest.approx([2, -3, 1], abs=0.01)
