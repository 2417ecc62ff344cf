"""The script of `gossipd run` gets each signal once."""

import os
import signal
import subprocess
import sys

import pytest

from benchmarks.helpers.processes import descendants
from cli.local.daemons import wait_until
from cli.peer.foreground import noted_signals

pytestmark = pytest.mark.posix("Windows has no SIGUSR1 and no SIGHUP")

LAUNCHER = """
import pathlib, sys
from cli.peer import foreground
with foreground.noted_signals() as signals:
    sys.exit(foreground.run_command(sys.argv[2:], pathlib.Path(sys.argv[1]), signals, {}))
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


def launch(folder, script):
    command = [sys.executable, "-c", LAUNCHER, folder / "socket", sys.executable, "-c", script]
    return subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)


@pytest.mark.long
@pytest.mark.cold
@pytest.mark.parametrize("send", ["kill", "killpg"])
def test_a_signal_arrives_once(tmp_path, send):
    with launch(tmp_path, COUNTING) as launcher:
        launcher.stdout.readline()
        wait_until(lambda: len(descendants(launcher.pid)) == 2, 60, "the witness runs")
        getattr(os, send)(launcher.pid, signal.SIGUSR1)
        launcher.stdout.readline()
        wait_until(lambda: any(tmp_path.glob("*.preempted")), 60, "the marker is there")
        launcher.terminate()
        assert launcher.wait(60) == 11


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
