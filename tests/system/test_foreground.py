"""`gossipd run` in a terminal and in a pipe, with real daemons."""

import contextlib
import os
import re
import select
import signal
import subprocess
import sys
import time

import pytest

from cli.local.daemons import end_process
from gossipd import connect
from gossipd.launch import module_command
from gossipd.system.status_line import RELEASE

pytestmark = pytest.mark.posix("pseudo-terminals")

LIMIT_S = 120
RUN = [*module_command("cli.gossipd"), "run", "--listen", "127.0.0.1:0"]
JOB = 'name = "demo"\n[model]\nname = "script"\n[training]\nrounds = 100000\nmin_peers = 1\n'
SCRIPT = """
import sys, time, numpy as np, gossipd
weights = {"w": np.zeros(2, np.float32)}
peer = gossipd.attach(weights)
while not peer.finished:
    try:
        weights["w"] += np.random.rand(2)
        time.sleep(0.01)
        peer.step(loss=0.5)
    except KeyboardInterrupt:
        print("you typed", input("prompt> "))
        time.sleep(60)
"""
IN_TERMINAL = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"


class Terminal:
    """A command in the foreground of a pseudo-terminal."""

    def __init__(self, command, stack):
        import termios

        self._screen, device = os.openpty()
        stack.callback(os.close, self._screen)
        termios.tcsetwinsize(device, (24, 100))
        self.process = subprocess.Popen(
            [sys.executable, "-c", IN_TERMINAL, *command],
            stdin=device,
            env=os.environ | {"TERM": "xterm"},
        )
        stack.callback(os.close, device)
        stack.callback(end_process, self.process, LIMIT_S)
        self._unread = b""

    def type(self, text):
        os.write(self._screen, text.encode())

    def expect(self, pattern):
        deadline = time.monotonic() + LIMIT_S
        while not (match := re.search(pattern.encode(), self._unread)):
            left_s = max(0, deadline - time.monotonic())
            assert select.select([self._screen], [], [], left_s)[0], self._unread[-2000:]
            self._unread += os.read(self._screen, 4096)
        self._unread = self._unread[match.end() :]


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    (tmp_path / "job.toml").write_text(JOB)
    return tmp_path


def test_a_terminal_has_a_bar_and_stays_the_scripts(folder):
    with contextlib.ExitStack() as stack:
        ann = Terminal([*RUN, "--data-dir", "a", "--job", "job.toml", "train.py"], stack)
        ann.expect(r"\x1b\[1;23r.{,20}demo: \[\.{16}\] round \d+ of 100000, loss 0.5, 0 partners")
        ticket = connect("a").call("network.invite")["ticket"]
        joining = [*RUN, "--data-dir", "b", "--name", "bob", "--join", ticket, "train.py"]
        with (folder / "output").open("wb") as output:
            bob = subprocess.Popen(joining, stderr=output)
        stack.callback(end_process, bob, LIMIT_S)
        ann.expect(r"gossipd run: bob takes part from round \d+\r\n")
        ann.expect("1 partner")
        bob.terminate()
        ann.expect(r"gossipd run: bob takes no part after round \d+\r\n")
        bob.wait(LIMIT_S)

        ann.type("\x03")
        ann.expect("prompt> ")
        ann.type("hello\n")
        ann.expect("you typed hello")
        ann.process.send_signal(signal.SIGKILL)
        ann.expect(re.escape(RELEASE))
        # The same command waits for the daemon of the killed one, which has --listen too.
        (folder / "train.py").write_text("raise SystemExit(7)")
        assert subprocess.run([*RUN, "--data-dir", "a", "train.py"], check=False).returncode == 7

    lines = (folder / "output").read_text().split("\n")[:-1]
    assert all(line.startswith("gossipd") and line.isprintable() for line in lines), lines
    assert sum("daemon.log" in line for line in lines) == 1
    assert "member.left" in (folder / "b" / "daemon.log").read_text()


def test_a_daemon_that_cannot_start_says_why(folder):
    command = [*RUN, "--data-dir", "a", "--join", "wss://127.0.0.1:1", "train.py"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert done.returncode == 1
    assert "this peer needs a ticket" in done.stderr.splitlines()[-1]


def test_the_flags_reach_the_script_and_inherited_ones_do_not(folder):
    script = "import os; print(os.getenv('GOSSIPD_SET'), os.getenv('GOSSIPD_FRESH'))"
    inherited = os.environ | {"GOSSIPD_SET": '{"old": "1"}', "GOSSIPD_FRESH": "9"}
    for flags, expected in ((["--set", "lr=a=b"], '{"lr": "a=b"} None'), (["--fresh"], "None 1")):
        command = [*RUN, "--data-dir", "a", *flags, sys.executable, "-c", script]
        output = subprocess.check_output(command, env=inherited, text=True, timeout=LIMIT_S)
        assert output.strip() == expected


def test_after_a_signal_the_last_line_says_to_leave_out_fresh(folder):
    script = "import os, time; os.kill(os.getppid(), 15); time.sleep(60)"
    command = [*RUN, "--data-dir", "a", "--fresh", sys.executable, "-c", script]
    variables = os.environ | {"GOSSIPD_OVERLAY_INSECURE": "true"}
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    assert done.returncode == 128 + signal.SIGTERM
    assert "gossipd run: warning: links are PLAIN" in done.stderr
    assert done.stderr.endswith("to continue, run the same command without --fresh\n")
