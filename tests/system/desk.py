"""A consortium of real daemons, each with a folder of its own, and the script that they train."""

import re
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from cli.local.daemons import LocalPeer, local_peer
from gossipd.client import USAGE
from gossipd.launch import module_command
from gossipd.system import shell
from tests.system.waiting import wait_until

LIMIT_S = 120.0
# Each step adds `lr` to the weight. An owner's loss is its distance from the number in its data.
TRAIN = """\
import argparse, os, time
import numpy as np
import gossipd
from parts.loading import target_in

parser = argparse.ArgumentParser()
parser.add_argument("--data")
target = target_in(parser.parse_args().data)
config = gossipd.config(lr=0.125, steps=40, fail_in=0, pause_s=0.0)
model = {"w": np.zeros(1, np.float32)}


def evaluate():
    weight = float(model["w"][0])
    return {"loss": abs(weight - target), "w": weight, "records": 100}


peer = gossipd.attach(model, steps=config["steps"], evaluate=evaluate, best="loss")
while not peer.finished:
    if peer.round == config["fail_in"] and os.path.exists("fail"):
        raise ValueError(f"cannot use {target}")
    time.sleep(config["pause_s"])
    model["w"] += config["lr"]
    peer.step(loss=1.0)
"""
LOADING = """\
def target_in(path):
    with open(path) as file:
        return float(file.read())
"""
OPEN = ("waiting", "running")  # the states of an entry of the queue that has not ended
JOB = {"model": {"name": "script"}, "training": {"evaluate_every": 1}, "algorithm": "dpsgd"}


class Desk:
    """Alice leads. Each owner's folder has `data.txt`, and the data directory `d`."""

    def __init__(self, folder: Path, stack: ExitStack, monkeypatch) -> None:
        self.folder = folder
        self.peers: dict[str, LocalPeer] = {}
        self._stack = stack
        self._monkeypatch = monkeypatch
        monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
        monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "cache"))

    def start(self, name, script="", *flags, prefix=()):
        """Start a daemon, also again. It trains with `script`, and its data file as a flag."""
        home = self.folder / name
        home.mkdir(exist_ok=True)
        (home / "data.txt").write_text("2.5")
        if script:
            flags += ("--train", f"{shell.quote(sys.executable)} {script} --data data.txt")
        if self.peers and name not in self.peers:
            flags += ("--join", self.peers["alice"].ticket)
        self._monkeypatch.chdir(home)
        peer = local_peer(name, home / "d", flags, prefix=prefix)
        self.peers[name] = self._stack.enter_context(peer)
        return self.peers[name]

    def submit(self, **sections):
        """Wait until all peers have joined, and submit the job."""
        alice = self.peers["alice"]
        count = len(self.peers) - 1
        wait_until(lambda: len(alice.call("node.status")["neighbours"]) == count, LIMIT_S, "links")
        alice.call("job.submit", job=JOB | sections, replace=True)

    def give_script(self, name):
        (self.folder / name / "parts").mkdir(parents=True, exist_ok=True)
        (self.folder / name / "train.py").write_text(TRAIN)
        (self.folder / name / "parts" / "loading.py").write_text(LOADING)

    def edit(self, name, file, old, new):
        path = self.folder / name / file
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def run(self, *flags, code=0):
        """Type `gossipd run` at the leader, and return its output."""
        words = ["run", "--data-dir", "d", *flags, "train.py", "--data", "data.txt"]
        return self._type("alice", "cli.gossipd", words, code)

    def ctl(self, name, *words, code=0):
        """Type `gossipctl` at an owner, and return its output."""
        return self._type(name, "cli.gossipctl", ["--data-dir", "d", *words], code)

    def _type(self, name, program, words, code):
        done = subprocess.run(
            [*module_command(program), *words],
            cwd=self.folder / name,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    def approve(self, name):
        """Read the offered script as its owner, type the command that is shown, and return what was
        read."""

        def is_asked():
            shown = self.peers[name].call("job.show")
            return shown.get("code") and shown["run"] == self.peers["alice"].call("job.show")["run"]

        wait_until(is_asked, LIMIT_S, f"an offer at {name}")
        text = self.ctl(name, "job", "approve", code=USAGE)
        self.ctl(name, "job", "approve", *approving_flags(text))
        return text

    def runs(self, name="alice"):
        """The runs that have trained at a peer, by their numbers."""
        listed = self.peers[name].call("job.runs")["runs"]
        return {run["number"]: run for run in listed if run.get("row")}

    def until_finished(self, number, *names):
        """Wait for the end of a run, which has this number in the leader's table."""

        def has_ended(name):
            wanted = self.runs().get(number, {}).get("run")
            return any(run["run"] == wanted and run["owners"] for run in self.runs(name).values())

        for name in names or ("alice",):
            wait_until(partial(has_ended, name), LIMIT_S, f"the end of run {number} at {name}")
        return self.runs()[number]

    def queue(self):
        """The leader's queue."""
        return self.peers["alice"].call("queue.list")["entries"]

    def until_queue_ends(self):
        """Wait until no entry is open, and return their states."""
        wait_until(lambda: self.queue()[-1]["state"] not in OPEN, LIMIT_S, "the end of the queue")
        return [entry["state"] for entry in self.queue()]

    def until_round(self, number, name="alice", **config):
        """Wait until a run with these values has reached a round."""

        def has_reached():
            values = self.peers[name].call("job.show")["job"]["experiment"]["config"]
            status = self.peers[name].call("train.status")
            is_training = status["state"] == "training" and status["round"] >= number
            return is_training and config.items() <= values.items()

        wait_until(has_reached, LIMIT_S, f"round {number} of {config} at {name}")

    def until_status(self, name, text):
        def has_text():
            return text in self.peers[name].call("train.status")["reason"]

        wait_until(has_text, LIMIT_S, f"{name}: {text}")


def approving_flags(text):
    """Return the flags with which `job approve` without a terminal says to approve."""
    return re.search(r"--code \w+ --shown \w+", text)[0].split()


def by_owner(run, key):
    return {owner["name"]: owner[key] for owner in run["owners"]}
