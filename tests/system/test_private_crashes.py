"""The ledger of private training, while daemon and learner are killed at random moments."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
import warnings
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from cli.control.privacy import epsilons
from cli.local.daemons import local_peer
from tests.system.waiting import wait_until

pytestmark = pytest.mark.gate

ROOT = Path(__file__).parents[2]
KILLS, START_S = 6, 40.0  # 20 kills take some minutes
JOB = """
[model]
name = "tests.counting_model:make"
options = {{ file = "{file}" }}
[training]
rounds = 5000
local_steps = 2
[privacy]
mechanism = "records"
epsilon = 50
"""


def test_the_ledger_never_has_less_than_was_taken(tmp_path_factory, monkeypatch):
    pytest.importorskip("opacus")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    folder = tmp_path_factory.mktemp("net")  # short, for the name of a socket
    taken, job, dice = folder / "steps", folder / "job.toml", random.Random(5)
    taken.touch()
    job.write_text(JOB.format(file=taken))

    def in_ledger():
        with closing(sqlite3.connect(folder / "a" / "state.db", timeout=10)) as db:
            return db.execute("SELECT coalesce(sum(steps), 0) FROM private_steps").fetchone()[0]

    kills = 0
    while kills < KILLS:
        with local_peer("a", folder / "a", ["--job", str(job)]) as peer:
            for _ in range(2):  # first the learner, then the daemon
                before = taken.stat().st_size
                wait_until(lambda least=before: taken.stat().st_size > least, START_S, "a step")
                time.sleep(dice.random() / 2)
                learner = peer.call("train.status")["learner_pid"]
                os.kill(peer.process.pid if kills % 2 else learner, signal.SIGKILL)
                ended = Path(f"/proc/{learner}")
                wait_until(lambda ended=ended: not ended.exists(), 10, "the learner's end")
                kills += 1
                assert 0 < taken.stat().st_size <= in_ledger()
    with closing(sqlite3.connect(folder / "a" / "state.db")) as db:
        assert db.execute("SELECT count(*) FROM private_steps").fetchone() == (1,)  # one noise


SCRIPT_JOB = """
[model]
name = "script"
[training]
min_peers = 1
rounds = 4
local_steps = 5
checkpoint_every = 1
[privacy]
mechanism = "records"
epsilon = 3
"""
# It never calls peer.step. In the middle of two rounds, it kills its daemon, or itself.
SCRIPT = """
import os, signal, sys, torch, gossipd.private
from torch.utils.data import DataLoader, TensorDataset
model, data = torch.nn.Linear(4, 1), TensorDataset(torch.randn(100, 4))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
peer, model, optimizer, loader = gossipd.private.attach(model, optimizer, DataLoader(data, 10))
file, daemon = open(sys.argv[1], "a", buffering=1), int(sys.argv[2])
def note(optimizer):
    print(optimizer.noise_multiplier, file=file)
    taken = len(open(sys.argv[1]).readlines())
    if taken in (2, 12):
        os.kill(daemon if taken == 2 else os.getpid(), signal.SIGKILL)
optimizer.attach_step_hook(note)
while not peer.finished:
    for (x,) in loader:
        optimizer.zero_grad()
        model(x).square().mean().backward()
        optimizer.step()
"""


def test_a_script_spends_no_more_than_is_on_record_through_crashes(tmp_path_factory):
    accountants = pytest.importorskip("opacus.accountants")
    folder = tmp_path_factory.mktemp("net")
    (folder / "job.toml").write_text(SCRIPT_JOB)
    (folder / "train.py").write_text(SCRIPT)
    options, taken = ["--job", str(folder / "job.toml")], folder / "steps"
    variables = os.environ | {"GOSSIPD_DATA_DIR": str(folder / "a")}

    def script(peer):
        command = [sys.executable, folder / "train.py", taken, str(peer.process.pid)]
        return subprocess.Popen(command, env=variables)

    with ExitStack() as stack:
        with local_peer("a", folder / "a", options) as peer:
            first = stack.enter_context(script(peer))
            stack.callback(first.kill)
            assert peer.process.wait(5 * START_S) == -signal.SIGKILL
        peer = stack.enter_context(local_peer("a", folder / "a", options))
        assert first.wait(5 * START_S) == -signal.SIGKILL
        second = stack.enter_context(script(peer))
        stack.callback(second.kill)
        assert second.wait(5 * START_S) == 0
        (counted,) = peer.call("privacy.show")["taken"]

    # Two rounds were lost and stay paid for; of the second one, two steps were taken.
    noises = [float(line) for line in taken.read_text().split()]
    assert (noises, counted["steps"]) == ([counted["noise"]] * 17, 20)
    theirs = accountants.PRVAccountant()
    for noise in noises:
        theirs.step(noise_multiplier=noise, sample_rate=0.1)
    steps = [[counted["noise"], counted["rate"], counted["steps"]]]
    (shown,) = epsilons((steps, 1e-5))
    with warnings.catch_warnings(action="ignore"):  # it advises to change its own parameters
        assert 2.5 < theirs.get_epsilon(1e-5) < shown <= 3
