"""An engineer's days, in a seeded order. Every command ends, and every record and export agrees
with what the scripts have logged."""

import json
import random
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from safetensors.numpy import load_file

from cli.local.daemons import local_peer
from gossipd.launch import module_command
from gossipd.system import shell
from tests.daemon.worlds import seeds
from tests.system.days_script import OWNERS
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix
SCRIPT = str(Path(__file__).with_name("days_script.py"))
LIMIT_S = 120.0
JOB = 'model.name = "script"\n[training]\nmin_peers = 2\nlocal_steps = {}\ncheckpoint_every = 1\n'


class Days:
    """ann leads at first. The daemons of the others start their scripts."""

    def __init__(self, folder, stack, seed):
        self.folder = folder
        self.stack = stack
        self.draw = random.Random(seed)
        self.peers = {}
        self.leader = "ann"
        self.config = {"lr": 1.0, "steps": 80}
        self.edit = 1
        self.local_steps = 0
        self.models = {}  # what the leader's script has ended with, by the run's id
        (folder / "edit.txt").write_text("1")
        self.start("ann")
        for name in OWNERS[1:]:
            self.start(name, "--join", self.peers["ann"].ticket)

    def start(self, name, *flags):
        if name != self.leader:
            flags = (*flags, "--train", shell.join([sys.executable, SCRIPT, name]))
        peer = self.stack.enter_context(local_peer(name, self.folder / name, flags))
        self.peers[name] = peer
        for other in self.peers.values():
            wait_until(
                lambda other=other: (
                    len(other.call("node.status")["neighbours"]) == len(self.peers) - 1
                ),
                LIMIT_S,
                "links",
            )

    def run(self, *flags):
        values = [f"--set={key}={value}" for key, value in self.config.items()]
        command = [*module_command("cli.gossipd"), "run", "--data-dir", self.leader, *values]
        with (self.folder / "run.log").open("a") as log:
            arguments = [*command, *flags, SCRIPT, self.leader]
            return subprocess.run(arguments, stdout=log, stderr=log, timeout=LIMIT_S).returncode

    def train(self, *flags, missing=()):
        """Train an experiment, and compare its two records with the script's log."""
        assert self.run(*flags) == 0, (self.folder / "run.log").read_text()[-3000:]
        lines = (self.folder / f"{self.leader}.jsonl").read_text().splitlines()[-2:]
        runs = self.peers[self.leader].call("job.runs")["runs"][1::-1]
        for run, line in zip(runs, map(json.loads, lines), strict=True):
            assert run["run"] not in self.models
            assert (run["name"], run["config"]) == (line["name"], self.config)
            assert run["round"] == run["rounds"] == self.config["steps"] // self.local_steps
            assert run["metrics"]["total"] == pytest.approx(sum(line["w"]))
            absent = {owner["name"] for owner in run["owners"] if owner["missing"]}
            assert absent == set(missing), run["missing"]
            assert run["is_complete"] == (not missing)
            if not missing:  # then the model has every step of all, with today's edit
                total = self.config["steps"] * self.config["lr"] * self.edit
                assert sum(line["w"]) == pytest.approx(total, rel=0.15)
            self.models[run["run"]] = line["w"]
        self.check_export(runs[1]["run"])
        return runs

    def check_export(self, run):
        file = self.folder / "model.safetensors"
        self.peers[self.leader].call("model.export", path=str(file), run=run)
        assert load_file(file)["w"].tolist() == self.models[run]

    def change_values(self):
        self.config = {"lr": self.config["lr"] + 1, "steps": self.draw.choice([120, 160, 200])}

    # The events.

    def edit_script(self):
        self.edit += 1
        (self.folder / "edit.txt").write_text(str(self.edit))
        self.train("--fresh")
        self.train("--fresh")

    def write_job(self):
        self.local_steps = self.draw.choice(
            [steps for steps in (4, 5, 10) if steps != self.local_steps]
        )
        (self.folder / "job.toml").write_text(JOB.format(self.local_steps))
        self.train("--job", "job.toml")

    def kill_script(self):
        self.change_values()
        (self.folder / "ann.order").write_text("kill script")
        assert self.run() in (-signal.SIGKILL, 128 + signal.SIGKILL)
        self.change_values()
        self.train()

    def fill_disk(self):
        self.change_values()
        (self.folder / "ann.order").write_text("full disk")
        first, _ = self.train()
        assert "could not be saved" in first["warnings"][0]
        self.check_export(first["run"])

    def lose_partner(self):
        self.change_values()
        (self.folder / "cal.order").write_text("kill daemon")
        first, second = self.train(missing=["cal"])
        assert first["last_complete_round"] in range(2, 6)
        assert second["last_complete_round"] is None
        del self.peers["cal"]
        self.start("cal")
        self.change_values()
        self.train()

    def take_over(self):
        ann = self.peers.pop("ann")
        ann.call("network.deputize", peer="bob")
        wait_until(lambda: self.peers["bob"].call("node.status")["deputy"], LIMIT_S, "the key")
        ann.end()
        self.peers.pop("bob").end()
        self.leader = "bob"
        self.start("bob", "--train", "")  # a daemon remembers its flags
        self.peers["bob"].call("network.take_over")
        self.peers["bob"].call("job.repeat")
        self.models = {}
        self.change_values()
        self.train(missing=["ann"])


@pytest.mark.parametrize("seed", seeds(1))
def test_records_and_exports_agree_with_what_the_scripts_did(tmp_path_factory, monkeypatch, seed):
    folder = tmp_path_factory.mktemp("d")
    monkeypatch.chdir(folder)
    with ExitStack() as stack:
        days = Days(folder, stack, seed)
        days.write_job()
        events = [
            days.edit_script,
            days.write_job,
            days.kill_script,
            days.fill_disk,
            days.lose_partner,
        ]
        for event in days.draw.sample(events, len(events)):
            print(event.__name__)
            event()
        for run in days.draw.sample(sorted(days.models), 2):
            days.check_export(run)
        days.take_over()
