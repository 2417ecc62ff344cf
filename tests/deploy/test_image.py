"""The Dockerfile, unchanged, built and run by podman.

No registry is asked: in place of the base image stands an empty one with this machine's programs
and the libraries of the tests mounted into it.
"""

import json
import os
import re
import shutil
import sys
import zipfile

import pytest

from daemon.version import VERSION
from deploy.lock import LOCK, read_pins, requirements_of
from tests.deploy.installations import JOB, Environment, copy_source, make_root, run
from tests.system.waiting import wait_until

BASE_VARIABLES = (
    "PATH=/opt/python/bin:/usr/sbin:/usr/bin",
    "PIP_NO_INDEX=1",
    "PIP_NO_BUILD_ISOLATION=0",  # pip reads this as "no isolation"
)


@pytest.fixture
def podman(tmp_path_factory):
    """podman with a store of its own."""
    if os.geteuid() != 0 or not shutil.which("podman") or not shutil.which("runc"):
        pytest.skip("needs root, podman and runc")
    folder = tmp_path_factory.mktemp("podman")
    options = {
        "root": folder / "images",
        "runroot": f"/run/gossipd-test-{os.getpid()}",  # podman refuses a long path
        "tmpdir": folder / "state",
        "storage-driver": "vfs",
        "runtime": "runc",
        "cgroup-manager": "cgroupfs",
        "events-backend": "none",
    }

    def podman(*arguments, **more):
        flags = [f"--{name}={value}" for name, value in options.items()]
        # No timers for health checks in the machine's systemd.
        variables = os.environ | {"DISABLE_HC_SYSTEMD": "true"}
        return run("podman", *flags, *arguments, env=variables, **more)

    yield podman
    podman("rm", "--all", "--force", "--volumes", "--time=0", check=False)
    shutil.rmtree(options["runroot"], ignore_errors=True)


def build(podman, folder, name="Dockerfile", wheels=None):
    """Build the image `gossipd`. Returns the options that mount what its base borrows.

    pip finds packages in the folder `wheels`."""
    source = copy_source(folder / "source")
    dockerfile = source / "deploy" / "docker" / name
    mounts = [f"--volume={path}:{path}:ro" for path in make_root(folder / "base")]
    python = Environment(folder / "base/opt/python")
    python.lend_libraries()
    (python.bin / "pip").write_text('#!/bin/sh\nexec python -m pip "$@"\n')
    (python.bin / "pip").chmod(0o755)
    (python.bin / "python").unlink()
    (python.bin / "python").symlink_to(os.path.realpath(sys.executable))
    run("tar", "--create", "--file", folder / "base.tar", "--directory", folder / "base", ".")
    base = re.search(r"^FROM (\S+)", dockerfile.read_text(), re.MULTILINE)[1]
    changes = [f"--change=ENV {variable}" for variable in BASE_VARIABLES]
    if wheels:
        mounts.append(f"--volume={wheels}:/srv:ro")
        changes += ["--change=ENV PIP_FIND_LINKS=/srv", "--change=ENV PIP_IGNORE_INSTALLED=1"]
    podman("import", *changes, folder / "base.tar", f"docker.io/library/{base}")
    options = "--pull-never --layers=false --format=docker --isolation=chroot --tag=gossipd"
    podman("build", *options.split(), *mounts, "--file", dockerfile, source)
    return mounts


def test_the_image_is_built_and_its_peer_trains_and_exchanges_files(podman, tmp_path):
    mounts = build(podman, tmp_path)
    [image] = json.loads(podman("image", "inspect", "gossipd"))
    assert image["Config"]["User"] == "gossipd"
    assert image["Config"]["Entrypoint"][:2] == ["gossipd", "start"]

    (tmp_path / "job.toml").write_text(JOB)
    options = [
        *mounts,
        f"--volume={tmp_path}/job.toml:/job.toml:ro",
        "--network=none",
        "--ulimit=nofile=1024:1024",  # podman's own limits are higher than some machines allow
        "--ulimit=nproc=1024:1024",
        "--env=OMP_NUM_THREADS=1",
        "--env=GOSSIPD_OVERLAY_MAP_PORT=false",
    ]
    said = podman("run", *options, "--entrypoint=echo", "gossipd", "it runs", check=False)
    if "it runs" not in said.splitlines():
        pytest.skip(f"the image was built, but this machine runs no containers: {said}")
    podman("run", "--detach", "--name=peer", *options, "gossipd", "--job", "/job.toml")

    def inside(*command, **more):
        return podman("exec", "peer", *command, **more)

    wait_until(lambda: "is finished" in inside("gossipctl", "status", check=False), 60, "training")
    assert f"gossipd {VERSION}" in inside("gossipctl", "status")
    podman("healthcheck", "run", "peer")
    inside("gossipctl", "model", "export", "/tmp/model.safetensors")
    podman("cp", "peer:/tmp/model.safetensors", tmp_path)
    assert (tmp_path / "model.safetensors").stat().st_size > 1000
    inside("gossipctl", "report", "--output", "/tmp/report.html")
    assert "alone" in inside("cat", "/tmp/report.html")
    inside("gossipctl", "model", "import", "/tmp/model.safetensors")

    podman("stop", "--time=60", "peer")
    assert podman("inspect", "--format={{.State.ExitCode}}", "peer").strip() == "0"


@pytest.fixture
def relay_wheels(tmp_path):
    """A folder with the locked packages of the relay's image."""
    locked = tmp_path / "locked.txt"
    locked.write_text(requirements_of(read_pins(LOCK.read_text()), ["build", "relay"]))
    folder = tmp_path / "wheels"
    run(sys.executable, "-m", "pip", "download", "--no-deps", "--dest", folder, "-r", locked)
    return folder


def test_an_image_is_not_built_from_a_changed_package(podman, tmp_path, relay_wheels):
    with zipfile.ZipFile(next(relay_wheels.glob("trio-*.whl")), "a") as wheel:
        wheel.writestr("trio/added.py", "")
    with pytest.raises(AssertionError, match="DO NOT MATCH THE HASHES"):
        build(podman, tmp_path, "relay.Dockerfile", relay_wheels)


def test_the_relays_image_prints_a_code(podman, tmp_path, relay_wheels):
    options = build(podman, tmp_path, "relay.Dockerfile", relay_wheels)
    options += ["--network=none", "--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]
    output = podman("run", *options, "--entrypoint=echo", "gossipd", "it runs", check=False)
    if "it runs" not in output.splitlines():
        pytest.skip(f"the image was built, but this machine runs no containers: {output}")
    podman("run", "--detach", "--name=relay", "--log-driver=k8s-file", *options, "gossipd")
    wait_until(lambda: "relay add gossipd-relay-" in podman("logs", "relay"), 60, "a code")
    podman("stop", "--time=60", "relay")
    assert podman("inspect", "--format={{.State.ExitCode}}", "relay").strip() == "0"
