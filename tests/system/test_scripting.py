"""gossipctl as a script uses it, with real daemons."""

import json
import subprocess

import pytest

from cli.local.daemons import local_peer
from gossipd.launch import module_command


@pytest.fixture
def alice(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    with local_peer("alice", tmp_path_factory.mktemp("a")) as peer:
        yield peer


def gossipctl(peer, *words):
    flags = ["--data-dir", str(peer.data_dir), "--timeout", "120"]
    command = [*module_command("cli.gossipctl"), *words, *flags]
    return subprocess.run(command, capture_output=True, text=True, timeout=180)


def test_wait_follows_each_new_run_to_its_end(alice):
    for rounds in (2, 3):
        alice.call("job.submit", toml=f"training.rounds = {rounds}", fresh=True)
        done = gossipctl(alice, "wait", "--state", "finished", "--json")
        assert json.loads(done.stdout)["train"]["round"] == rounds
    done = gossipctl(alice, "wait", "--answer")
    assert done.returncode == 1
    assert alice.call("job.results")["reason"] in done.stderr


def test_join_by_address_asks_for_a_ticket(alice, tmp_path_factory):
    with local_peer("bob", tmp_path_factory.mktemp("b"), ["--no-learner"]) as bob:
        done = gossipctl(bob, "join", alice.address.removeprefix("wss://"))
        assert done.returncode == 1
        assert "a ticket is needed" in done.stderr
        assert gossipctl(bob, "join", alice.ticket).returncode == 0
        assert gossipctl(alice, "wait", "--members", "2").returncode == 0
