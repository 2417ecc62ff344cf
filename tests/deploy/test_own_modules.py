"""gossipd beside a user's modules that have the names of its packages."""

import os
import signal
from contextlib import contextmanager

import pytest

import gossipd
from cli.local.daemons import is_finished
from gossipd.launch import module_command
from tests.deploy.installations import LIMIT_S, Environment, copy_source, run, wheel_of
from tests.releases.programs import RELEASES, source_of
from tests.system.page import Page
from tests.system.waiting import wait_until
from tests.table_variants import workbook

pytestmark = pytest.mark.cold

OWN_CODE = """
import torch, hypothesis

assert hypothesis.OWNER == "user", "PYTHONPATH comes before installed packages"

def build(shape, outputs):
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, outputs))

class Records(torch.utils.data.Dataset):
    workers = 1

    def __len__(self):
        return 100

    def __getitem__(self, number):
        return torch.full((64,), number / 100), int(number >= 50)
"""
SCRIPT = """
import cli, daemon, learner, overlay
import gossipd, torch

model = torch.nn.Linear(1, 1)
peer = gossipd.attach(model, samples=10)
while not peer.finished:
    peer.step(loss=1.0)
owners = {module.OWNER for module in (cli, daemon, learner, overlay)}
print(f"imported {owners}")  # in one write, because the daemon logs to the same pipe
"""
JOB = 'model.name = "{}"\ntraining = {{rounds = 2, min_peers = 1}}\n'
PEER = ("--data-dir", "peer", "--listen", "127.0.0.1:0")


class Project:
    """A user's folder, which is on the PYTHONPATH of the commands in the folder `programs`."""

    def __init__(self, folder, programs):
        self.folder = folder
        self._programs = programs
        for name in ("cli", "learner", "hypothesis", "daemon/__init__", "overlay/__init__"):
            self.write(f"{name}.py", "OWNER = 'user'\n")
        self.write("daemon/daemon.py", "raise RuntimeError('this is not python-daemon')\n")
        self.write("own.py", OWN_CODE)

    def write(self, name, text):
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def run(self, program, *words):
        variables = os.environ | {"PYTHONPATH": ".", "GOSSIPD_OVERLAY_MAP_PORT": "false"}
        return run(self._programs / program, *words, cwd=self.folder, env=variables)

    @contextmanager
    def opened(self, *flags):
        self.run("gossipd", "open", "--no-browser", *PEER, *flags)
        daemon = gossipd.connect(self.folder / "peer", timeout_s=LIMIT_S)
        pid = daemon.call("node.info")["pid"]
        try:
            yield daemon
        finally:
            os.kill(pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The tests share this installation, so that its modules are compiled once."""
    installation = Environment(tmp_path_factory.mktemp("installation"))
    installation.install(wheel_of())
    installation.lend_libraries()
    return installation


@pytest.fixture
def editable(tmp_path_factory):
    installation = Environment(tmp_path_factory.mktemp("installation"))
    installation.install("--editable", copy_source(tmp_path_factory.mktemp("clone")))
    installation.lend_libraries()
    return installation


@pytest.fixture
def project(request, tmp_path_factory):
    installation = request.getfixturevalue(getattr(request, "param", "wheel"))
    return Project(tmp_path_factory.mktemp("own"), installation.bin)


@pytest.mark.parametrize("project", ["editable", "wheel"], indirect=True)
def test_confined_code_trains_on_data_of_the_users_folder(project):
    project.write("job.toml", JOB.format("own.py:build"))
    with project.opened("--data", "own:Records", "--job", "job.toml") as daemon:
        wait_until(lambda: is_finished(daemon.call("train.status")), LIMIT_S, "the end of training")
        assert daemon.call("train.status")["state"] == "finished"
        assert daemon.call("overlay.topology")
        assert b"1.weight" in Page(daemon).download("model")
        run_name = daemon.call("job.show")["run"]
    listed = project.run("gossipctl", "--data-dir", "peer", "model", "list")
    assert run_name in listed, "without a daemon, a reader answers"


def test_a_training_script_imports_its_own_modules(project):
    project.write("train.py", SCRIPT)
    project.write("job.toml", JOB.format("script"))
    printed = project.run("gossipd", "run", *PEER, "--job", "job.toml", "train.py")
    assert "imported {'user'}" in printed


def test_a_workbook_is_read(project):
    rows = [["age", "outcome"], *([30 + number % 23, "ab"[number % 2]] for number in range(60))]
    (project.folder / "ward.xlsx").write_bytes(workbook(rows))
    project.run("gossipd", "init", ".", "--data", "ward.xlsx", "--predict", "outcome")
    assert '"age"' in (project.folder / "job.toml").read_text()


def test_local_daemons_train_the_users_model(project):
    project.write("job.toml", JOB.format("own:build") + "partition.parts = 2\n")
    assert "peer1" in project.run("gossipd", "local", "job.toml")


def test_the_workers_of_the_laboratory_train_the_users_model(project):
    project.write("lab.toml", 'name = "own"\nseeds = [1, 2]\n[job]\n' + JOB.format("own:build"))
    assert '"table"' in project.run("gossipd", "lab", "run", "lab.toml", "--json", "--workers=2")


@pytest.mark.parametrize(
    "release", [r for r in RELEASES if r.version != "0.1.0"], ids=lambda release: release.commit
)
def test_a_release_on_the_path_runs_its_own_code(release):
    source = source_of(release.commit)
    variables = os.environ | {"PYTHONPATH": str(source), "PYTHONVERBOSE": "1"}
    printed = run(*module_command("cli.gossipd"), "--version", env=variables)
    assert f"gossipd {release.version}\n" in printed
    assert f"{source}/cli/" in printed
