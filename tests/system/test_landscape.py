"""The loss around the models of a running network."""

import subprocess
import sys

import pytest

from tests.system.waiting import wait_until

pytest.importorskip("matplotlib")


def test_a_picture_shows_this_peer_and_its_neighbours(network, tmp_path):
    peers = [network.start("a", "--job", str(network.job()))]
    peers += [network.start(name) for name in "bc"]

    def rounds():
        return [peer.call("train.status")["round"] for peer in peers]

    together = max(rounds()) + 3
    wait_until(lambda: min(rounds()) > together, 60, "some rounds together")
    picture = tmp_path / "landscape.png"
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peers[0].data_dir)]
    done = subprocess.run(
        [*command, "landscape", str(picture), "--moments", "2"],
        capture_output=True, text=True, timeout=120,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert "this peer in 2 rounds, and b, c" in done.stdout
    assert "at low priority" in done.stdout
    assert picture.read_bytes().startswith(b"\x89PNG")
    assert peers[0].call("train.status")["state"] in ("training", "waiting")
