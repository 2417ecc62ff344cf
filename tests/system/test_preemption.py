"""`gossipd run` under a scheduler: it stops soon, and the same command continues the job."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import gossipd
from benchmarks.helpers.processes import descendants
from cli.local.daemons import end_process, local_peer, wait_until
from daemon.storage.lock import reading
from gossipd.launch import module_command

# The tests signal a launcher's children, which forks are not.
pytestmark = pytest.mark.cold

LIMIT_S = 120
JOB = 'algorithm = "dpsgd"\n[model]\nname = "script"\n[training]\nrounds = 100000\nmin_peers = {}\n'
SCRIPT = """
import os, signal, sys, time, numpy as np, gossipd
name = sys.argv[1]
warned = []
for number in (signal.SIGTERM, signal.SIGUSR1):
    signal.signal(number, lambda *_: sys.exit(0) if name == "b" else warned.append(1))
weights = {"w": np.zeros(2, np.float32)}
peer = gossipd.attach(weights)
while not (peer.finished or warned or os.path.exists(name + ".ends")):
    weights["w"] += np.random.rand(2)
    time.sleep(0.01)
    peer.step()
"""


@pytest.fixture
def launch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    (tmp_path / "one.toml").write_text(JOB.format(1))
    (tmp_path / "two.toml").write_text(JOB.format(2))

    def start(name, *flags):
        words = ["run", "--data-dir", name, *flags, "train.py", name]
        launcher = subprocess.Popen([*module_command("cli.gossipd"), *words])
        stack.callback(end_process, launcher, LIMIT_S)
        return launcher

    with contextlib.ExitStack() as stack:
        yield start


def status(name):
    with contextlib.suppress(gossipd.ControlError):
        return gossipd.connect(name).call("train.status")
    return {"state": "absent", "round": 0, "reason": ""}


def resumed_round(name):
    with contextlib.suppress(gossipd.ControlError):
        for event in gossipd.connect(name).call("events.list", prefix="train.resumed")["events"]:
            return event["data"]["round"]
    return 0


def until(condition, what):
    wait_until(condition, LIMIT_S, what, poll_s=0.3)


def signal_all(launcher, number):
    for pid in [*descendants(launcher.pid), launcher.pid]:
        os.kill(pid, number)


def test_peers_that_are_preempted_at_once_continue_with_the_same_commands(launch, tmp_path):
    founding = ("a", "--listen", "127.0.0.1:0", "--job", "two.toml")
    a = launch(*founding)
    until(lambda: status("a")["state"] != "absent", "the founder runs")
    ticket = gossipd.connect("a").call("network.invite")["ticket"]
    joining = ("b", "--listen", "127.0.0.1:0", "--join", ticket)
    b = launch(*joining)
    until(lambda: status("b")["round"] > 5, "both train")
    run = gossipd.connect("a").call("job.show")["run"]
    b.kill()
    b = launch(*joining)  # while its daemon may still save; the ticket is used up
    goal = status("a")["round"] + 20
    until(lambda: resumed_round("b") and status("b")["round"] > goal, "the killed peer goes on")
    reached = min(status(name)["round"] for name in "ab")
    signal_all(a, signal.SIGTERM)
    signal_all(b, signal.SIGUSR1)
    assert (a.wait(LIMIT_S), b.wait(LIMIT_S)) == (0, 0)
    assert status("a")["state"] == status("b")["state"] == "absent"

    a = launch(*founding)
    b = launch(*joining)
    until(lambda: status("b")["round"] > reached + 20, "both train again")
    for daemon in map(gossipd.connect, "ab"):
        assert daemon.call("job.show")["run"] == run
    assert min(map(resumed_round, "ab")) >= reached

    (tmp_path / "b.ends").touch()
    until(lambda: "ended" in status("b")["reason"], "one script has ended")
    assert b.poll() is None  # it stays for the merge
    b.send_signal(signal.SIGUSR1)
    assert b.wait(LIMIT_S) == 0
    until(lambda: status("a")["state"] == "waiting", "the other script waits in a step")
    a.terminate()
    assert a.wait(LIMIT_S) == 0


def test_a_daemon_that_ran_before_stays_and_waits_for_the_next_script(launch, tmp_path):
    with local_peer("b", tmp_path / "b") as daemon:
        for send in (subprocess.Popen.send_signal, signal_all):
            goal = status("b")["round"] + 3
            launcher = launch("b", "--job", "one.toml")
            until(lambda goal=goal: status("b")["round"] > goal, "it trains")
            signal_all(daemon.process, signal.SIGUSR1)
            signal_all(daemon.process, signal.SIGHUP)
            send(launcher, signal.SIGUSR1)
            assert launcher.wait(LIMIT_S) == 0
            until(lambda: status("b")["state"] == "no script", "the job goes on")
        assert not daemon.events("learner.died")


def test_a_signal_during_the_start_leaves_no_daemon(launch, tmp_path):
    (tmp_path / "a").mkdir()
    with reading(tmp_path / "a"):  # the daemon waits for this lock
        launcher = launch("a", "--listen", "127.0.0.1:0")
        until(lambda: len(descendants(launcher.pid)) == 2, "the guard and the daemon start")
        children = descendants(launcher.pid)
        launcher.send_signal(signal.SIGUSR1)
        assert launcher.wait(LIMIT_S) == 128 + signal.SIGUSR1
        assert not any(os.path.exists(f"/proc/{pid}") for pid in children)


# In place of `gossipd run`: the launcher without a daemon, and a script that counts its signals.
LAUNCHER = """#!{python}
import pathlib, sys
from cli.launcher import foreground
with foreground.open_launcher("test") as launcher:
    foreground.run_command([sys.executable, "count.py"], pathlib.Path("socket"), {{}}, launcher)
"""
COUNTING = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(flush=True)
count = 0
while signal.sigtimedwait([signal.SIGTERM], 1.5 if count else 60):
    count += 1
print(count)
"""


@pytest.mark.parametrize("reaches_all", [False, True])
def test_the_manuals_batch_file_passes_sigterm_on_once(tmp_path, reaches_all):
    root = Path(__file__).parents[2]
    manual = (root / "docs/operation/operations.md").read_text()
    batch = re.search(r"```bash\n(#!/bin/bash\n#SBATCH.*?)```", manual, re.S)[1]
    (tmp_path / "ticket").touch()
    (tmp_path / "count.py").write_text(COUNTING)
    (tmp_path / "gossipd").write_text(LAUNCHER.format(python=sys.executable))
    (tmp_path / "gossipd").chmod(0o700)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHONPATH": str(root)}
    with subprocess.Popen(
        ["bash", "-c", batch], cwd=tmp_path, env=os.environ | variables, stdout=subprocess.PIPE
    ) as shell:
        shell.stdout.readline()
        until(lambda: len(descendants(shell.pid)) == 4, "launcher, guard, script and witness run")
        if reaches_all:
            signal_all(shell, signal.SIGTERM)
        else:
            shell.terminate()
        assert shell.stdout.read() == b"1\n"
