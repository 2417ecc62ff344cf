"""A daemon as its administrator runs it: as a service, with backups."""

import json
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from cli.local.daemons import local_peer
from tests.system.waiting import wait_until

GOSSIPD = [sys.executable, "-m", "cli.gossipd"]


@pytest.fixture
def manager(tmp_path_factory):
    """The socket of a service manager."""
    path = tmp_path_factory.mktemp("m") / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as made:
        made.bind(str(path))
        made.settimeout(10)
        yield made, path


def test_systemd_is_told_when_it_is_ready_how_it_goes_and_when_it_ends(manager, tmp_path_factory):
    listener, path = manager
    environment = ("env", f"NOTIFY_SOCKET={path}", "WATCHDOG_USEC=400000")
    folder = tmp_path_factory.mktemp("d")
    with local_peer("a", folder, ["--no-learner", "--log-format", "json"], prefix=environment) as a:
        heard = [listener.recv(1000).decode() for _ in range(4)]
        assert "READY=1" in heard
        assert any(text.startswith("WATCHDOG=1\nSTATUS=This peer does not train") for text in heard)
        a.call("node.stop")
        assert a.process.wait(10) == 0
        while "STOPPING=1" not in heard:
            heard.append(listener.recv(1000).decode())
        entries = [json.loads(line) for line in a.log.splitlines()]
        entries.remove(a.facts)
        assert {"time", "level", "logger", "message"} <= entries[0].keys()


def saved_round(peer):
    return peer.call("train.status")["checkpoint_round"]


def gossipd(*words):
    done = subprocess.run([*GOSSIPD, *words], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


def test_a_restored_peer_is_the_same_and_goes_on(network):
    alice = network.start("alice", "--job", str(network.job()))
    network.start("bob")
    wait_until(lambda: (saved_round(alice) or 0) > 5, 60, "a checkpoint")
    copy, home = network.folder / "alice.tar", network.folder / "new"
    gossipd("backup", str(copy), "--data-dir", str(alice.data_dir))
    saved = saved_round(alice)
    alice.kill()
    shutil.rmtree(alice.data_dir)
    gossipd("restore", str(copy), "--data-dir", str(home))
    with ExitStack() as stack:
        again = stack.enter_context(local_peer("alice", home))
        assert again.peer_id == alice.peer_id
        assert "restored from a backup" in again.call("job.show")["unapproved"]
        again.approve()
        wait_until(lambda: again.call("train.status")["state"] == "training", 60, "training")
        assert again.call("train.status")["round"] >= saved - 5
        wait_until(lambda: len(again.call("overlay.members")) == 2, 60, "alice finds bob")
