"""`Daemon.average` with real daemons that have no learners."""

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
import torch

import gossipd
from benchmarks.rounds.network import open_daemons
from cli.local.daemons import wait_until
from daemon.storage import audit
from gossipd.client import NOT_ALLOWED, TIMED_OUT, locate
from tests.system.documents import ROOT

pytestmark = pytest.mark.xdist_group("average")

NAMES = ["peer0", "peer1", "peer2"]


@pytest.fixture(scope="module")
def daemons():
    with open_daemons(3, flags=lambda _: ["--no-learner", "--control-tcp", "127.0.0.1:0"]) as peers:
        yield [gossipd.connect(peer.data_dir) for peer in peers]


def at_all(daemons, make, **arguments):
    def call(number):
        return daemons[number].average(make(number), key="k", min_peers=3, **arguments)

    with ThreadPoolExecutor(3) as threads:
        return list(threads.map(call, range(3)))


@pytest.mark.parametrize(
    "make",
    [
        lambda n: np.arange(12.0).reshape(3, 4).T + n,
        lambda n: np.float32(n),
        lambda n: torch.tensor(n, dtype=torch.bfloat16),
        lambda n: (torch.arange(12.0, requires_grad=True) + n)[::3],
        lambda n: {k: v + n for k, v in torch.nn.BatchNorm1d(3).state_dict().items()},
        lambda n: {"ü": np.full(3_000_001, n, "f4"), "b": torch.zeros(0, 2), "c": np.zeros((0, 3))},
    ],
)
@pytest.mark.parametrize("masked", [False, True])
def test_the_mean_has_the_type_of_the_value(daemons, make, masked):
    for mean in at_all(daemons, make, peers=NAMES, masked=masked):
        assert (mean.peers, mean.weights) == (NAMES, [1, 1, 1])
        assert type(mean.value) is type(make(1))
        torch.testing.assert_close(mean.value, make(1), atol=2e-6 if masked else 1e-14, rtol=0)


def test_errors_are_for_programs_too(daemons):
    with pytest.raises(gossipd.AverageFailed, match="no call came from peer1") as failure:
        daemons[0].average(np.ones(1), key="alone", peers="peer1", timeout=3)
    error = failure.value
    assert (error.why, error.peers, error.exit_code) == ("timeout", ["peer1"], TIMED_OUT)
    with pytest.raises(gossipd.AverageFailed, match="admits only 1"):
        daemons[0].average(np.ones(3_000_000), key="alone", peers=[])
    for value in ([1.0], {"a": {"b": np.ones(1)}}, np.array(["a"]), {1: np.ones(1)}):
        with pytest.raises(TypeError):
            daemons[0].average(value, key="alone")


def test_over_tcp_it_needs_the_admin_token(daemons):
    info = daemons[0].call("node.info")

    def call_with(token):
        target = locate(url=info["control"][1], token_file=f"{info['data_dir']}/{token}")
        return gossipd.Daemon(target).average(np.ones(2), key="tcp", min_peers=1, grace=0)

    assert call_with("control.token").value.tolist() == [1, 1]
    with pytest.raises(gossipd.ControlError) as refusal:
        call_with("read.token")
    assert refusal.value.exit_code == NOT_ALLOWED


def test_an_open_call_ends_with_its_token(daemons, tmp_path):
    (tmp_path / "token").write_text(daemons[0].call("token.issue", name="eve")["token"])
    url = daemons[0].call("node.info")["control"][1]
    eve = gossipd.Daemon(locate(url=url, token_file=str(tmp_path / "token")))

    def is_in_the_audit_log():
        entries, _ = audit.read(Path(daemons[0].call("node.info")["data_dir"]))
        return any(entry["action"] == "average" and "eve" in entry["who"] for entry in entries)

    with ThreadPoolExecutor(1) as threads:
        call = threads.submit(eve.average, np.ones(2), key="revoked")
        wait_until(is_in_the_audit_log, 30, "the call")
        daemons[0].call("token.revoke", name="eve")
        assert call.exception().exit_code == NOT_ALLOWED


def test_the_last_mean_takes_the_form_of_its_like(daemons):
    def make(number):
        return {"w": torch.full((400_000,), float(number)), "steps": np.int64(number)}

    assert daemons[0].last_mean(make(0), key="unused") is None
    mean = at_all(daemons, make, keep=True)[0]
    fetched = daemons[1].last_mean(make(9), key="k")
    assert (fetched.number, fetched.peers) == (mean.number, NAMES)
    torch.testing.assert_close(fetched.value, make(1))
    with pytest.raises(gossipd.AverageFailed, match="'steps' is missing here") as failure:
        daemons[1].last_mean({"w": torch.zeros(400_000)}, key="k")
    assert failure.value.why == "shapes"


def test_the_program_of_the_manual_prints_what_it_says(tmp_path_factory):
    page = (ROOT / "docs/programming/average.md").read_text("utf-8")
    program = re.search(r"```python\n(.*?)```", page, re.S)[1]
    folder = tmp_path_factory.mktemp("a")
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=folder, timeout=120)
    assert f"$ python mean.py\n{printed.decode()}```" in page
