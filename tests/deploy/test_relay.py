"""The manual's command for a machine without PyTorch, and what such a machine can do."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from daemon.version import VERSION
from deploy.lock import LOCK, read_pins, requirements_of
from learner.protocol.libraries import NO_TORCH
from tests.deploy.installations import JOB, Environment, run, wheel_of
from tests.releases.programs import ROOT
from tests.system.documents import blocks
from tests.system.waiting import wait_until


def install_as_the_manual_says(folder):
    manual = (ROOT / "docs" / "operation" / "operations.md").read_text()
    [command] = [block for block in blocks(manual) if "--no-deps" in block]
    environment = Environment(folder / "environment")
    shutil.copy(wheel_of(), folder)
    shutil.copy(ROOT / "constraints.txt", folder)
    pip = f'pip() {{ "{sys.executable}" -m pip --python "{environment.bin}/python" "$@"; }}'
    run("bash", "-ec", f"{pip}\n{command}", cwd=folder)
    return environment


def test_a_machine_without_pytorch_relays_and_controls_and_a_learner_says_so(tmp_path_factory):
    folder = tmp_path_factory.mktemp("relay")
    environment = install_as_the_manual_says(folder)
    files = [file for file in environment.packages.rglob("*") if file.is_file()]
    assert sum(file.stat().st_size for file in files if file.suffix != ".pyc") < 60e6
    (folder / "job.toml").write_text(JOB)

    def ctl(name, *arguments, check=True):
        program = environment.bin / "gossipctl"
        return run(program, "--data-dir", folder / name, *arguments, check=check)

    with ExitStack() as stack:

        def start(name, *flags):
            command = [environment.bin / "gossipd", "start", "--listen", "127.0.0.1:0", *flags]
            command += ["--name", name, "--data-dir", folder / name]
            variables = os.environ | {"GOSSIPD_OVERLAY_MAP_PORT": "false"}
            daemon = subprocess.Popen(command, cwd=folder, env=variables, stdin=subprocess.DEVNULL)
            stack.enter_context(daemon)
            stack.callback(daemon.terminate)
            wait_until(lambda: "members" in ctl(name, "status", check=False), 20, name)

        start("relay", "--no-learner", "--job", "job.toml")
        start("learner", "--join", re.search(r"gossipd-ticket-\S+", ctl("relay", "invite"))[0])
        wait_until(lambda: f"{VERSION}: all" in ctl("relay", "members"), 20, "both members")
        assert "learner" in ctl("relay", "members")
        assert "PROBLEM" not in ctl("relay", "doctor")
        assert "pip install networkx" in ctl("relay", "topology", check=False)
        port = re.search(r"http://[^/]+:(\d+)", ctl("relay", "dashboard", "--no-browser"))[1]
        with closing(HTTPConnection("127.0.0.1", int(port), timeout=20)) as connection:
            connection.request("GET", "/manual/reference/glossary")
            assert b'<h1 id="glossary">' in connection.getresponse().read()

        wait_until(lambda: str(NO_TORCH) in ctl("learner", "status"), 20, "the learner's reason")
        assert "PROBLEM  training: PyTorch is not" in ctl("learner", "doctor", check=False)


def test_a_relay_starts_with_only_the_libraries_of_its_image(tmp_path):
    dockerfile = (ROOT / "deploy" / "docker" / "relay.Dockerfile").read_text()
    environment = Environment(tmp_path / "environment")
    groups = re.search(r"lock\.py (.*) >", dockerfile)[1].split()
    (tmp_path / "locked.txt").write_text(requirements_of(read_pins(LOCK.read_text()), groups))
    environment.install("--require-hashes", "--requirement", tmp_path / "locked.txt")
    environment.pip("install", "--no-deps", wheel_of())
    command = [environment.bin / "gossipd", "relay", "--json", "--listen", "127.0.0.1:0"]
    command += ["--data-dir", tmp_path / "data"]
    output = tmp_path / "output"
    with output.open("w") as file, subprocess.Popen(command, cwd=tmp_path, stdout=file) as relay:
        try:
            wait_until(lambda: "gossipd-relay-" in output.read_text(), 60, "a code")
        finally:
            relay.terminate()
    assert relay.returncode == 0
