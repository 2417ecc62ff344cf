"""The examples that use `average`, with real daemons."""

import json
import re
import runpy
import subprocess
import sys

import pytest

from benchmarks.rounds.network import open_daemons
from tests.examples.node_project import ROOT, build, needs_node

pytestmark = [pytest.mark.long, pytest.mark.process]


def test_three_owners_learn_all_digits_with_local_sgd(capfd):
    with pytest.raises(SystemExit) as end:  # in this process, so that its programs are forks
        runpy.run_path(str(ROOT / "examples/local_sgd/run.py"), run_name="__main__")
    assert not end.value.code
    printed = capfd.readouterr().out
    last = re.findall(r"round 30 with north, south, west: accuracy (\d\.\d+)", printed)
    assert last == [last[0]] * 3
    assert float(last[0]) > 0.9


@needs_node
def test_a_node_program_trains_with_a_python_peer(tmp_path):
    with open_daemons(2, flags=lambda _: ["--no-learner"]) as (a, b):
        build(tmp_path, a.data_dir)
        python = [sys.executable, tmp_path / "peer.py", b.data_dir]
        with subprocess.Popen(python, stdout=subprocess.PIPE) as partner:
            node = ["node", tmp_path / "build/average.js", a.data_dir]
            ours = json.loads(subprocess.check_output(node, timeout=120))
            theirs = json.loads(partner.communicate(timeout=120)[0])
    assert ours["peers"] == theirs["peers"] == [ours["name"], theirs["name"]]
    assert ours["weights"] == theirs["weights"] == pytest.approx([2, -3, 1], abs=0.01)
