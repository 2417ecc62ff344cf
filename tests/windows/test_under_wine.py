"""Windows' Python under Wine: the contracts of `gossipd.system`, and a study with Linux sites."""

import json
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from safetensors.numpy import load_file

from cli.local.daemons import local_peer
from examples import sample_data
from gossipd.launch import module_command
from tests.system.waiting import wait_until
from tests.windows.wine import DRIVE, LIMIT_S, WINE, needs_wine, python, start

pytestmark = needs_wine

PATIENT = ["--profile", "wan", "--threads", "1"]
ROUNDS = 30  # so the run goes on for long after the fifth, in which a site is killed


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory(dir=DRIVE) as name:
        path = Path(name, "Größe und Maße")
        path.mkdir()
        yield path


def ctl(folder, *words):
    return python(
        "-m", "cli.gossipctl", "--data-dir=peer", f"--timeout={LIMIT_S}", *words, folder=folder
    )


@contextmanager
def windows_site(folder, *flags):
    """A daemon that is killed at the end of the block."""
    words = [WINE / "python", "-m", "cli.gossipd", "start", "--data-dir=peer", *PATIENT, *flags]
    with start([*words, "--listen=127.0.0.1:0"], folder):
        ctl(folder, "wait")
        yield


def test_a_killed_windows_site_returns_and_all_end_with_the_same_bits(folder, tmp_path_factory):
    linux = tmp_path_factory.mktemp("w")
    sample_data.write(linux)
    (folder / "Zürich.csv").write_bytes((linux / "east.csv").read_bytes())
    draft = ["init", "--data=ward.csv", "--predict=outcome", "--sites=North,South,Zürich"]
    draft += ["--closed", "--secure-aggregation", "--statistics"]
    subprocess.run([*module_command("cli.gossipd"), *draft], cwd=linux, check=True)
    job = linux / "job.toml"
    job.write_text(job.read_text().replace("[training]\n", f"[training]\nrounds = {ROUNDS}\n"))

    with ExitStack() as stack:
        flags = [f"--data={linux}/ward.csv", f"--job={job}", "--approve", *PATIENT]
        north = stack.enter_context(local_peer("North", linux / "north", flags))

        def joining(site):
            return ["--approve", "--join", north.call("network.invite", site=site)["ticket"]]

        flags = [f"--data={linux}/south.csv", *joining("South"), *PATIENT]
        south = stack.enter_context(local_peer("South", linux / "south", flags))
        with windows_site(folder, "--data=Zürich.csv", *joining("Zürich")):
            wait_until(lambda: len(north.call("overlay.members")) == 3, LIMIT_S, "all have joined")
            north.approve()
            wait_until(lambda: north.call("train.status")["round"] >= 5, LIMIT_S, "five rounds")
        wait_until(lambda: north.events("member.dead"), LIMIT_S, "the crash is noticed")
        status = north.call("train.status")
        assert status["round"] < status["rounds"]

        with windows_site(folder):
            ctl(folder, "wait", "--answer")
            ctl(folder, "model", "export", "Modell für Zürich.safetensors")
            model = load_file(folder / "Modell für Zürich.safetensors")
            for peer in (north, south):
                wait_until(
                    lambda peer=peer: peer.call("job.results")["state"] == "done",
                    LIMIT_S,
                    "the answer",
                )
                peer.call("model.export", path=str(linux / peer.name))
                assert bits(load_file(linux / peer.name)) == bits(model)
        printed = ctl(folder, "results", "--json")
        answer = json.loads(printed[printed.index("{") :])  # after a note that no daemon runs
        assert answer["records"] == 900
        assert answer["in_short"] == north.call("job.results")["in_short"]


def bits(tensors):
    return {name: tensor.tobytes() for name, tensor in tensors.items()}


# After the study, which takes as long as both: the other worker of xdist gets them.
def test_the_seam_keeps_its_contracts():
    tests = ["-p", "no:cacheprovider", "tests/gossipd/system"]
    assert " passed" in python("-m", "pytest", *tests, folder=DRIVE / "gossipd")


def test_the_check_of_the_system_passes():
    assert "All trials passed." in python("-m", "cli.gossipd", "check-system")
