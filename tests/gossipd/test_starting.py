"""`gossipd.start` with real daemons."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import gossipd
from cli.local.daemons import local_peer, wait_until
from gossipd import daemon_process, starting
from gossipd.client import REFUSED, USAGE, Target

pytestmark = [pytest.mark.cold, pytest.mark.posix("fork and /proc")]
TOUR = Path(__file__).parents[2] / "examples" / "tour.toml"
FREE = "127.0.0.1:0"


@pytest.fixture(autouse=True)
def folder(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    monkeypatch.chdir(tmp_path_factory.mktemp("s"))


def pid_of(daemon):
    return daemon.call("node.info")["pid"]


def has_ended(pid):
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()  # empty for a zombie
    except OSError:
        return True


@pytest.mark.xdist_group("documents")  # they take the default port
def test_two_daemons_meet_and_no_process_shows_the_ticket(monkeypatch):
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setenv("GOSSIPD_SOCKET", "another.sock")
    with gossipd.start("a", learner=False) as alice:
        ticket = alice.call("network.invite")["ticket"]
        assert "127.0.0.1:" in alice.call("node.info")["listen"]
        with gossipd.start("b", join=ticket, name="bob", learner=False) as bob:
            wait_until(lambda: bob.call("node.status")["members"] == 2, 60, "they meet")
            pids = [pid_of(alice), pid_of(bob)]
            for file in (f"/proc/{pids[1]}/cmdline", f"/proc/{pids[1]}/environ", "b/daemon.log"):
                assert ticket.encode() not in Path(file).read_bytes()
            assert os.getsid(pids[1]) == pids[1]  # Ctrl-C does not reach it

            for again in (ticket, alice.call("network.invite")["ticket"]):
                with gossipd.start("b", join=again, name="bob", learner=False) as same:
                    assert not same.is_new
            with pytest.warns(UserWarning, match="to apply --name=carol, stop it first"):
                same = gossipd.start("b", name="carol", learner=False)
            assert pid_of(same) == pids[1]
            same.stop()
            assert has_ended(pids[1])
    assert has_ended(pids[0])


def test_the_daemon_of_another_program_is_not_stopped():
    with local_peer("a", Path("a").absolute(), ["--no-learner"]) as peer:
        with gossipd.start("a") as daemon, pytest.raises(gossipd.ControlError, match="another"):
            daemon.stop()
        assert pid_of(daemon) == peer.process.pid


def test_a_cell_that_deletes_the_directory_leaves_one_daemon():
    with gossipd.start("a", listen=FREE) as first:
        pid = pid_of(first)
        shutil.rmtree("a")
        with gossipd.start("a", listen=FREE) as second:
            assert has_ended(pid)
            first.stop()
            assert pid_of(second) != pid


@pytest.mark.parametrize(
    ("options", "reason", "exit_code"),
    [
        ({"join": "127.0.0.1:1"}, "needs a ticket", REFUSED),
        ({"join": {"ticket": "gossipd-"}}, "must be a ticket", USAGE),
        ({"join": ""}, "must be a ticket", USAGE),
        ({"job": "missing.toml"}, "missing.toml", USAGE),
        ({"flags": ["--nonsense"]}, "--nonsense", USAGE),
        ({"flags": "--forget"}, "must be a list", USAGE),
        ({"data_dir": "/dev/null/a"}, "cannot write", REFUSED),
        ({"data_dir": "a" * 120}, "long", USAGE),
        ({}, "in use by another program", REFUSED),
    ],
)
def test_a_failed_start_raises_its_reason(options, reason, exit_code):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(gossipd.ControlError, match=reason) as raised:
            gossipd.start(**{"data_dir": "a", "listen": listen, **options})
    assert raised.value.exit_code == exit_code


def test_an_interrupted_start_leaves_no_process(monkeypatch):
    pids = []

    def interrupt(process, *_, **__):
        pids.append(process.pid)
        raise KeyboardInterrupt

    monkeypatch.setattr(daemon_process, "_await_ready", interrupt)
    with pytest.raises(KeyboardInterrupt):
        gossipd.start("a", listen=FREE)
    assert has_ended(pids[0])


def test_a_crashed_daemon_leaves_no_learner_and_starts_again():
    with gossipd.start("a", listen=FREE, job=TOUR) as daemon:
        assert daemon.call("job.show")["job"]["name"] == "tour"
        wait_until(lambda: daemon.call("train.status")["learner_pid"], 60, "a learner runs")
        learner = daemon.call("train.status")["learner_pid"]
        os.kill(pid_of(daemon), signal.SIGKILL)
    wait_until(lambda: has_ended(learner), 60, "the learner ends")
    with gossipd.start("a", listen=FREE, learner=False) as daemon:
        assert daemon.is_new


def run_program(ending, *, detach=False):
    """Run a program that starts a daemon, and whose fork exits. Returns the daemon's process id."""
    code = f"""
import gossipd, os, sys
daemon = gossipd.start("a", listen={FREE!r}, detach={detach})
if not os.fork():
    sys.exit()
os.wait()
print(daemon.call("node.info")["pid"], flush=True)
{ending}
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, timeout=120)
    assert done.stderr == b""
    return int(done.stdout)


def test_a_daemon_ends_before_its_program():
    assert has_ended(run_program(""))


def test_a_daemon_stops_cleanly_after_its_program_was_killed():
    pid = run_program("os.kill(os.getpid(), 9)")
    wait_until(lambda: has_ended(pid), 60, "the daemon ends")
    assert "member.left" in Path("a/daemon.log").read_text()


def test_a_detached_daemon_outlives_its_program():
    pid = run_program("", detach=True)
    assert gossipd.connect("a").call("node.stop") == {"stopping": True}
    wait_until(lambda: has_ended(pid), 60, "the daemon ends")


def test_a_daemon_that_is_stopping_is_replaced_and_one_that_runs_is_not_detached():
    with gossipd.start("a", learner=False) as first:
        with pytest.warns(UserWarning, match="detach=True"):
            gossipd.start("a", learner=False, detach=True)
        first.call("node.stop")
        with gossipd.start("a", learner=False) as second:
            assert second.is_new


@pytest.mark.parametrize(("saving_s", "exit_code"), [(60.0, 0), (0.0, -signal.SIGKILL)])
def test_a_stopping_daemon_gets_the_time_that_its_models_need(monkeypatch, saving_s, exit_code):
    def answer(target, method):
        if saving_s:
            process.stdin.close()  # it ends only after the fixed limit has passed
        return {"saving_s": saving_s}

    monkeypatch.setattr(starting, "call", answer)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        has_stopped = starting.wait_or_kill(process, Target(Path("control.sock")), 0.0)
    assert (has_stopped, process.returncode) == (bool(saving_s), exit_code)
