"""The script of `gossipd run` gets each signal once."""

import json
import os
import signal
import subprocess
import sys

import pytest

from benchmarks.helpers.processes import descendants
from cli.launcher.foreground import TORCHRUN_DEFAULTS, noted_signals
from cli.local.daemons import wait_until

pytestmark = pytest.mark.posix("Windows has no SIGUSR1 and no SIGHUP")

LAUNCHER = """
import pathlib, sys
from cli.launcher import foreground
with foreground.open_launcher("test") as launcher:
    code = foreground.run_command(sys.argv[2:], pathlib.Path(sys.argv[1]), {}, launcher)
sys.exit(code)
"""
# It counts SIGUSR1 until SIGTERM comes.
COUNTING = """
import signal, sys
numbers = {signal.SIGUSR1, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
signal.alarm(60)
count = 0
print(flush=True)
while signal.sigwait(numbers) == signal.SIGUSR1:
    count += 1
    print(flush=True)
sys.exit(10 + count)
"""
# As torchrun, it gives its worker a session of its own.
WITH_WORKER = """
import subprocess, time
subprocess.Popen(["sleep", "60"], start_new_session=True)
print(flush=True)
time.sleep(60)
"""


def launch(folder, script):
    command = [sys.executable, "-c", LAUNCHER, folder / "socket", sys.executable, "-c", script]
    return subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)


@pytest.mark.cold
@pytest.mark.parametrize("send", ["kill", "killpg"])
def test_a_signal_arrives_once(tmp_path, send):
    with launch(tmp_path, COUNTING) as launcher:
        launcher.stdout.readline()
        wait_until(lambda: len(descendants(launcher.pid)) == 3, 60, "watchdog and witness run")
        getattr(os, send)(launcher.pid, signal.SIGUSR1)
        launcher.stdout.readline()
        wait_until(lambda: any(tmp_path.glob("*.preempted")), 60, "the marker is there")
        launcher.terminate()
        assert launcher.wait(60) == 11


@pytest.mark.cold
@pytest.mark.parametrize("send", ["kill", "killpg"])
def test_a_killed_launcher_takes_all_processes_of_its_script_along(tmp_path, send):
    with launch(tmp_path, WITH_WORKER) as launcher:
        launcher.stdout.readline()
        getattr(os, send)(launcher.pid, signal.SIGKILL)
        launcher.communicate(timeout=30)  # until no process has the pipe
        assert launcher.returncode == -signal.SIGKILL


def test_a_signal_that_a_batch_file_repeats_counts_once():
    numbers = [signal.SIGTERM, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGINT]
    with noted_signals() as signals:
        for number in numbers:
            signal.raise_signal(number)
    assert signals == [signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGINT]


def test_a_script_without_a_handler_dies_of_the_signal(tmp_path):
    with launch(tmp_path, "import time; print(flush=True); time.sleep(60)") as launcher:
        launcher.stdout.readline()
        launcher.send_signal(signal.SIGUSR1)
        assert launcher.wait(60) == 128 + signal.SIGUSR1


def test_under_nohup_a_hangup_stays_ignored():
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with noted_signals() as signals:
            signal.raise_signal(signal.SIGHUP)
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert signals == [signal.SIGUSR1]


def test_torchrun_gives_its_workers_two_minutes_and_paths_are_absolute(tmp_path, monkeypatch):
    from torch.distributed import run

    monkeypatch.setenv("GOSSIPD_DATA_DIR", "peer")
    with launch(tmp_path, "import json, os; print(json.dumps(dict(os.environ)))") as launcher:
        variables = json.load(launcher.stdout)
    assert variables["GOSSIPD_DATA_DIR"] == os.path.abspath("peer")
    for name in TORCHRUN_DEFAULTS:
        monkeypatch.setenv(name, variables[name])
    config, *_ = run.config_from_args(run.parse_args(["train.py"]))
    assert config.shutdown_timeout == 120
