"""gossipctl with a daemon that sees other files than its caller."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest
import safetensors.numpy

from cli.local.daemons import is_finished, local_peer
from daemon.control.listener import MAX_CONNECTIONS, MAX_REFUSED
from tests.system.waiting import wait_until

UNSHARE = ("unshare", "--map-root-user", "--mount")
# With code of its own, the learner is confined, and uses further copies of the files.
JOB = """
[model]
name = "net.py:build"
[training]
rounds = 3
min_peers = 1
"""
CODE = """
import torch

def build(shape, outputs):
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, outputs))
"""


def gossipctl(peer, *words, **options):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", peer.data_dir, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=300, **options)


def test_files_are_the_callers_although_the_daemon_has_a_private_temporary_folder(
    tmp_path_factory, monkeypatch
):
    if subprocess.run([*UNSHARE, "true"]).returncode:
        pytest.skip("needs a mount namespace")
    root = tmp_path_factory.mktemp("files")
    mine, job = root / "tmp", root / "job.toml"
    mine.mkdir()
    job.write_text(JOB)
    (root / "net.py").write_text(CODE)
    monkeypatch.setenv("TMPDIR", str(mine))
    private = (*UNSHARE, "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(mine))
    with local_peer("a", root / "a", ["--job", str(job)], prefix=private) as peer:
        wait_until(lambda: is_finished(peer.call("train.status")), 300, "the end of training")
        model, wrong, report = mine / "m.safetensors", mine / "wrong", mine / "report.html"
        assert gossipctl(peer, "model", "export", model).returncode == 0
        assert safetensors.numpy.load_file(model)["1.weight"].shape == (10, 64)
        done = gossipctl(peer, "model", "import", model, "--json")
        assert json.loads(done.stdout)["path"] == str(model)
        assert peer.events("model.imported")[0]["data"]["path"] == str(model)
        wrong.write_text("no model")
        problem = gossipctl(peer, "model", "import", wrong).stderr
        assert problem.startswith(f"gossipctl: {wrong} is no whole safetensors file")
        assert gossipctl(peer, "report", "--output", report).returncode == 0
        done = gossipctl(peer, "compare", "--json")
        assert "together" in json.loads(done.stdout)["all"], done.stderr
        assert sorted(mine.iterdir()) == [model, report, wrong]
        assert not list(peer.data_dir.rglob("*transfer-*"))

        with ExitStack() as stack:  # the next connection is closed while gossipctl writes to it
            for _ in range(MAX_CONNECTIONS + MAX_REFUSED):
                held = stack.enter_context(socket.socket(socket.AF_UNIX))
                held.connect(str(peer.data_dir / "control.sock"))
                held.sendall(b"POST /rpc HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n")
            done = gossipctl(peer, "status")
        assert (done.returncode, "too many connections" in done.stderr) == (3, True)
