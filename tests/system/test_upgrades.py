"""Peers of the version before, taken from the git history, train with peers of this version."""

from contextlib import ExitStack
from itertools import groupby, pairwise

import numpy
import pytest
from sklearn.datasets import load_digits

from cli.local.daemons import distance_of_exports, end_process, is_finished, local_peer
from daemon.storage.kept import go_back
from tests.releases.programs import COMMITS, LAST, source_of
from tests.system.conftest import JOB
from tests.system.waiting import wait_until

NEW, START_S, ALONE_S = "", 40, 1.0


class Upgrades:
    """Daemons by name; each can be replaced by one of another version in its data directory."""

    def __init__(self, folder, stack):
        self.folder, self.peers = folder, {}
        self._stack = stack

    def __getitem__(self, name):
        return self.peers[name]

    def start(self, name, program, *flags):
        """Start a peer with the program in this folder; NEW is this version's."""
        if name in self.peers:
            end_process(self.peers[name].process, START_S)
        prefix = ["env", f"PYTHONPATH={program}"] if program else []
        peer = local_peer(name, self.folder / name, flags, prefix=prefix)
        self.peers[name] = self._stack.enter_context(peer)
        return self.peers[name]

    def stop_all(self):
        for peer in self.peers.values():
            peer.ask_to_end()
        for peer in self.peers.values():
            end_process(peer.process, START_S)

    def history(self, name):
        return self[name].call("metrics.get", limit=100_000)["history"]

    def distance(self):
        """How far the models are apart."""
        paths = [self.folder / f"{name}.safetensors" for name in self.peers]
        for peer, path in zip(self.peers.values(), paths, strict=True):
            peer.call("model.export", path=str(path))
        return distance_of_exports(paths)

    def trains_with_others(self, name, *, rounds=10):
        """Wait until a peer has mixed with all the others in some more rounds."""
        status, others = self[name].call("train.status"), len(self.peers) - 1
        first = status["round"] + 1

        def mixed():
            newest = self[name].call("train.status")
            assert newest["state"] != "failed", newest["reason"]
            return newest["round"] > first + rounds and newest["mixed"] == others

        wait_until(mixed, START_S, f"{name} trains with {others} others")


@pytest.fixture
def upgrades(tmp_path_factory):
    # A short path: a Unix socket's name holds 103 bytes.
    with ExitStack() as stack:
        yield Upgrades(tmp_path_factory.mktemp("up"), stack)


@pytest.mark.gate
@pytest.mark.alone  # it limits the time without a partner
@pytest.mark.parametrize("commit", [LAST.commit])
def test_peers_are_upgraded_one_by_one_while_training_goes_on(upgrades, commit):
    before = source_of(commit)
    job = upgrades.folder / "job.toml"
    job.write_text(JOB.format(rounds=100_000) + "min_peers = 2\n")
    ticket = upgrades.start("a", before, "--job", str(job)).ticket
    for name in ("b", "c"):
        upgrades.start(name, before, "--join", ticket)
    for name in upgrades.peers:
        upgrades.trains_with_others(name)
    for name, program in (("c", NEW), ("b", NEW), ("a", NEW), ("b", before)):
        if program == before:
            end_process(upgrades[name].process, START_S)
            assert go_back(upgrades.folder / name)  # as `gossipd downgrade` does
        upgrades.start(name, program)
        for other in upgrades.peers:
            upgrades.trains_with_others(other)
    for name in upgrades.peers:
        rounds = upgrades.history(name)
        # The round in progress may be lost: it is repeated, or has no partner. While a disk is
        # slow, a few more of these short rounds can be.
        assert all(b["round"] >= a["round"] for a, b in pairwise(rounds)), name
        for is_alone, some in groupby(rounds, key=lambda row: not row["mixed"]):
            assert not is_alone or sum(row["round_s"] for row in some) < ALONE_S, name
    assert upgrades.distance() < 0.05


@pytest.mark.gate
@pytest.mark.parametrize("founder", ["old", "new"])
@pytest.mark.parametrize("commit", [LAST.commit])
def test_an_old_and_a_new_peer_train_a_job_to_the_end(upgrades, commit, founder):
    programs = {"old": source_of(commit), "new": NEW}
    joiner = "new" if founder == "old" else "old"
    job = upgrades.folder / "job.toml"
    job.write_text(JOB.format(rounds=60) + "min_peers = 2\n")
    first = upgrades.start(founder, programs[founder], "--job", str(job))
    upgrades.start(joiner, programs[joiner], "--join", first.ticket)
    for name, peer in upgrades.peers.items():
        wait_until(lambda p=peer: is_finished(p.call("train.status")), START_S, f"{name} finishes")
        assert peer.call("train.status")["state"] == "finished"
        assert peer.call("train.status")["accuracy_after"] > 0.85
    assert upgrades.distance() < 0.05


@pytest.mark.alone  # its peers need the same pace
@pytest.mark.parametrize("algorithm", ["qg-dsgdm", "ad-psgd"])
def test_an_old_and_a_new_peer_train_without_waiting(upgrades, algorithm):
    before = source_of(LAST.commit)
    job = upgrades.folder / "job.toml"
    text = f'algorithm = "{algorithm}"\n' + JOB.format(rounds=100_000)
    job.write_text(text + 'min_peers = 3\nmode = "async"\n')
    ticket = upgrades.start("a", before, "--job", str(job)).ticket
    upgrades.start("b", NEW, "--join", ticket)
    upgrades.start("c", before, "--join", ticket)
    for name, peer in upgrades.peers.items():
        wait_until(lambda p=peer: p.call("train.status")["round"] >= 60, START_S, f"{name} trains")
        rows = upgrades.history(name)[-40:]
        assert sum(row["mixed"] for row in rows) > len(rows) / 5, name
        assert peer.call("train.status")["accuracy_after"] > 0.85
    assert upgrades.distance() < 0.2


ON_ARRAYS = """
algorithm = "dpsgd"
[model]
name = "linear"
[optimizer]
lr = {rate}
[training]
rounds = 100000
local_steps = 10
min_peers = 3
"""


def arrays_of(name, folder):
    """The flag for one of three owners' digits, as whole numbers up to 16."""
    digits, part = load_digits(), slice("abc".index(name), 1400, 3)
    x, y = digits.images, digits.target
    numpy.savez(folder / f"{name}.npz", x=x[part], y=y[part], x_test=x[1400:], y_test=y[1400:])
    return "--data", f"npz:{folder / name}.npz"


@pytest.mark.parametrize(("commit", "rate", "version"), [("10f101a", 0.002, 1), ("0396abb", 3, 2)])
def test_a_model_of_arrays_stays_as_good_after_an_upgrade(upgrades, commit, rate, version):
    job = upgrades.folder / "job.toml"
    job.write_text(ON_ARRAYS.format(rate=rate))
    data = {name: arrays_of(name, upgrades.folder) for name in "abc"}
    ticket = upgrades.start("a", source_of(commit), "--job", str(job), *data["a"]).ticket
    for name in "bc":
        peer = upgrades.start(name, source_of(commit), "--join", ticket, *data[name])
        wait_until(lambda p=peer: p.call("job.show")["version"], START_S, f"{name} has the job")
        peer.call("job.approve", run=peer.call("job.show")["run"])
    upgrades.trains_with_others("a", rounds=60)
    good, first = (upgrades["a"].call("model.evaluate")[key] for key in ("accuracy", "round"))
    assert good > 0.85
    upgrades.stop_all()
    for name in "cba":
        upgrades.start(name, NEW, *data[name])
    for name in "cba":
        upgrades.trains_with_others(name)
        assert upgrades[name].call("train.status")["preparation"] == version
    for name, peer in upgrades.peers.items():
        # With another scale the accuracy can stay, but not the loss.
        rows = [row for row in upgrades.history(name) if row["test_loss"] is not None]
        losses = [row["test_loss"] for row in rows if row["round"] >= first - 10]
        assert max(losses) < 1.5 * losses[0], name
        assert max(row["accuracy_after"] for row in rows[-3:]) > good - 0.02, name
        # This may be the model between its local steps and the mixing, which is some points worse.
        assert peer.call("model.evaluate")["accuracy"] > good - 0.06, name
    assert upgrades.distance() < 0.05


def test_the_owner_chooses_the_preparation_of_a_run_that_two_releases_have_trained(upgrades):
    job = upgrades.folder / "job.toml"
    job.write_text(ON_ARRAYS.format(rate=0.002).replace("min_peers = 3", "min_peers = 1"))
    data = arrays_of("a", upgrades.folder)
    for commit in ("10f101a", "0396abb"):
        upgrades.start("a", source_of(commit), "--job", str(job), *data)
        wait_until(lambda: upgrades["a"].call("train.status")["round_s"], START_S, "a round")
        upgrades.trains_with_others("a")
    a = upgrades.start("a", NEW, *data)
    wait_until(lambda: a.call("train.status")["state"] == "failed", START_S, "the question")
    assert "gossipctl train prepare" in a.call("train.status")["reason"]
    a.call("train.prepare", version=1)
    wait_until(lambda: a.call("train.status")["round_s"], START_S, "a round")
    assert a.call("train.status")["preparation"] == 1


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS[COMMITS.index("f1725ee7") :])
def test_a_secure_run_goes_on_after_an_upgrade(upgrades, commit):
    job = upgrades.folder / "job.toml"
    before = source_of(commit)
    job.write_text(ON_ARRAYS.format(rate=0.1) + "[privacy]\nsecure_aggregation = true\n")
    ticket = upgrades.start("a", before, "--job", str(job)).ticket
    for name in "bc":
        upgrades.start(name, before, "--join", ticket)
    for peer in upgrades.peers.values():
        wait_until(lambda p=peer: p.call("node.status")["members"] == 3, START_S, "all have met")
        peer.approve()
    upgrades.trains_with_others("a")
    approved = upgrades["a"].call("job.show")["sums"]["members"]
    if commit == LAST.commit:
        upgrades.start("a", NEW)
    else:
        upgrades.stop_all()
        for name in "abc":
            upgrades.start(name, NEW)
    for name in "ab":
        upgrades.trains_with_others(name)
    assert upgrades["a"].call("job.show")["sums"]["members"] == approved
