"""A job brings the code of its model: each owner reads and approves it, and it runs confined."""

import subprocess
import sys

import pytest

from gossipd.client import ControlError
from learner.sandbox.confinement import not_prevented
from tests.system.waiting import wait_until

# It fails if it can read the key of the peer that runs it, or connect to anything.
NET = """
import pathlib, socket
import torch

for key in ("{a}", "{b}"):
    try:
        pathlib.Path(key, "identity.pem").read_text()
    except PermissionError:
        continue
    raise RuntimeError("the key is open")
try:
    socket.create_connection(("127.0.0.1", 9))
except PermissionError:
    pass


def build(shape, classes):
    return torch.nn.Sequential(
        torch.nn.Flatten(), torch.nn.Linear(torch.Size(shape).numel(), classes)
    )
"""


def ctl(peer, *arguments):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir)]
    return subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=60)


@pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes")
def test_code_runs_after_its_owner_has_read_it(network):
    job = network.job()
    code = NET.format(a=network.folder / "a", b=network.folder / "b")
    (network.folder / "net.py").write_text(code)
    job.write_text(job.read_text().replace('"linear"', '"net.py:build"'))
    alice, bob = network.start("a", "--job", str(job)), network.start("b", "--approve")
    wait_until(lambda: bob.call("job.show")["job"] is not None, 30, "the job")
    wait_until(lambda: alice.call("train.status")["round"] > 0, 60, "alice trains")
    assert "brings code" in bob.call("job.show")["unapproved"]  # --approve is not for code
    refused = ctl(bob, "job", "approve", "--yes")
    assert refused.returncode != 0
    assert "gossipctl job code" in refused.stderr
    assert "--code" not in refused.stderr  # it has not shown the settings, so it confirms nothing
    assert ctl(bob, "job", "code").stdout == code
    with pytest.raises(ControlError, match="job code"):
        bob.call("job.approve", run=bob.call("job.show")["run"], code="0" * 64)
    assert bob.call("train.status")["round"] == 0
    digest = bob.call("job.show")["code"]["hash"]
    assert ctl(bob, "job", "approve", "--code", digest[:16]).returncode == 0
    wait_until(lambda: (bob.call("metrics.get")["current"].get("mixed") or 0) > 0, 60, "they mix")
    # Without the key, the models can still be taken home and put back.
    home = network.folder / "home.safetensors"
    assert ctl(bob, "model", "export", str(home)).returncode == 0
    assert ctl(bob, "model", "import", str(home)).returncode == 0
    # Another version waits again.
    (network.folder / "net.py").write_text(code + "\n# changed\n")
    assert ctl(alice, "job", "submit", str(job)).returncode == 0
    wait_until(lambda: bob.call("job.show")["unapproved"], 30, "the new version")
    shown = ctl(bob, "job", "approve").stdout
    assert "+ # changed" in shown
    assert "2 lines changed" in shown
