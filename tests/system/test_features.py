"""A real daemon trains a head that its job brings, confined, on the features of a base."""

import json
import subprocess
import sys

import pytest

from cli.local.daemons import is_finished
from gossipd.bases import libraries
from gossipd.bases.storage import FOLDERS_VARIABLE
from learner.schema import toml_value
from tests import tiny_bases
from tests.counted_bases import save_pictures
from tests.system.waiting import wait_until

pytestmark = pytest.mark.alone

JOB = """
[model]
base = "{name}"
pinned = {pinned}
name = "head.py:build"
trained = "head"
[data]
source = "own"
preparation = 3
[partition]
kind = "none"
[training]
rounds = 10
"""
HEAD = """
import sys
import torch

def build(shape, classes):
    print("has run the base:", "timm" in sys.modules, flush=True)
    return torch.nn.Linear(shape[0], classes)
"""


def test_a_learner_after_a_crash_and_a_comparison_need_no_base(network, monkeypatch):
    if not libraries.is_installed("timm"):
        pytest.skip("timm is not installed")
    folder = network.folder
    base = tiny_bases.of_timm(folder / "base")
    monkeypatch.setenv(FOLDERS_VARIABLE, str(folder / "base"))
    (folder / "job.toml").write_text(JOB.format(name=base.name, pinned=toml_value(base.as_table())))
    (folder / "head.py").write_text(HEAD)
    flags = ["--data", save_pictures(folder / "pictures", range(60))]

    def finished(peer):
        wait_until(lambda: is_finished(peer.call("train.status")), 120, "the end")
        train = peer.call("train.status")
        assert train["data_notes"] == []
        log = (peer.data_dir / "learner.log").read_text()
        return train["last"], log.rpartition("has run the base: ")[2].split()[0]

    first = network.start("a", "--job", str(folder / "job.toml"), *flags)
    last, has_run = finished(first)
    assert has_run == "True"
    first.kill()
    (file,) = first.data_dir.glob("features/*-*/*.db")
    assert file.stat().st_mode & 0o077 == 0
    again = network.start("a", *flags, alone=True)
    assert finished(again) == (last, "False")

    command = ["-m", "cli.gossipctl", "--data-dir", again.data_dir, "--json", "compare"]
    done = subprocess.run([sys.executable, *command], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)["models"]["last"]["figures"]
    assert figures["accuracy"]["value"] == pytest.approx(last["figures"]["accuracy"])
    again.call("train.stop")
    assert again.call("model.evaluate")["accuracy"] == last["figures"]["accuracy"]
    assert [*again.data_dir.glob("features/*/*")] == [file]
