"""Two real daemons compare a small frozen parameter, of which no hash leaves them."""

import os
import subprocess
import sys

import pytest

from tests.system.waiting import wait_until

LIMIT_S = 120
JOB = 'model.name = "script"\ntraining = {rounds = 100000, min_peers = 2}'
SCRIPT = """
import json, sys
import torch, gossipd

model = torch.nn.Linear(1, 1)
model.prior = torch.nn.Parameter(torch.tensor(json.loads(sys.argv[1])), requires_grad=False)
peer = gossipd.attach(model)
while not peer.finished:
    peer.step(loss=1.0)
"""


@pytest.mark.gate
def test_a_script_with_another_prior_is_refused(network, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    (network.folder / "job.toml").write_text(JOB)
    ann = network.start("ann", "--job", str(network.folder / "job.toml"))
    bob = network.start("bob")

    def start_script(peer, prior):
        environment = os.environ | {"GOSSIPD_DATA_DIR": str(peer.data_dir)}
        command = [sys.executable, "-c", SCRIPT, prior]
        return subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True)

    with start_script(ann, "[9.0, 1.0]") as leader, start_script(bob, "[1.0, 9.0]") as follower:
        try:
            _, errors = follower.communicate(timeout=LIMIT_S)
            assert follower.returncode != 0
            assert "the frozen weights differ between this script and ann: prior" in errors
            finding = "between this script and bob: prior"
            wait_until(lambda: finding in str(ann.log), LIMIT_S, "the leader is told")
        finally:
            leader.kill()
            follower.kill()
