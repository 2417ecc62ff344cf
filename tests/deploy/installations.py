"""Wheels of the working tree and of the releases, and environments to install them into."""

import shutil
import subprocess
import sys
import tempfile
import venv
from importlib.util import find_spec
from pathlib import Path

from gossipd.system.locks import locked
from tests.releases.programs import ROOT, TODAY, source_of
from tests.releases.programs import SOURCES as SHARED

SOURCES = (
    "cli",
    "daemon",
    "docs",
    "gossipd",
    "gossipd_study",
    "learner",
    "overlay",
    "pyproject.toml",
    "setup.py",
    "README.md",
    "constraints.txt",
    "deploy",
)
LIBRARIES = Path(find_spec("torch").origin).parents[1]
LIMIT_S = 600


def run(*command, check=True, **options):
    """What a command prints. It must succeed unless `check` is off."""
    options = {"cwd": "/", "timeout": LIMIT_S} | options
    done = subprocess.run(
        list(map(str, command)),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        **options,
    )
    assert not check or done.returncode == 0, f"{command}:\n{done.stdout[-3000:]}"
    return done.stdout


def copy_source(folder, commit=TODAY):
    """Copy what a build needs, because a build leaves files behind."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in SOURCES:
        source = source_of(commit) / name
        if source.is_dir():
            shutil.copytree(source, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
        elif source.exists():
            shutil.copy(source, folder)
    return folder


def build_wheel(source):
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", ".", cwd=source)
    return next(source.glob("*.whl"))


def wheel_of(commit=TODAY):
    """It is built once for all workers of xdist."""
    folder = SHARED / f"wheel-{commit}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock, locked(lock.fileno()):
        if not any(folder.glob("*.whl")):
            with tempfile.TemporaryDirectory() as source:
                shutil.move(build_wheel(copy_source(Path(source), commit)), folder)
    return next(folder.glob("*.whl"))


class Environment:
    """A virtual environment that is empty at first."""

    def __init__(self, folder):
        venv.create(folder, symlinks=True)
        self.bin = folder / "bin"
        self.packages = next(folder.glob("lib/python*/site-packages"))

    def pip(self, *arguments):
        return run(sys.executable, "-m", "pip", "--python", self.bin / "python", *arguments)

    def install(self, *arguments):
        """Without dependencies."""
        return self.pip("install", "--no-deps", "--no-compile", *arguments)

    def python(self, code):
        return run(self.bin / "python", "-c", code).strip()

    def lend_libraries(self, path=LIBRARIES):
        """Let it import the libraries of the tests, after its own packages."""
        (self.packages / "libraries.pth").write_text(f"{path}\n")


def make_root(folder):
    """A root folder for a container that uses this machine's programs. Returns the folders that
    must be mounted into it at the same path."""
    mounted = [Path("/usr"), LIBRARIES]
    if not Path(sys.base_prefix).is_relative_to("/usr"):
        mounted.append(Path(sys.base_prefix))
    for path in ("/etc", "/tmp", "/var/tmp", "/home", "/root", "/srv", "/run", *mounted):
        (folder / Path(path).relative_to("/")).mkdir(parents=True, exist_ok=True)
    for name in ("tmp", "var/tmp"):
        (folder / name).chmod(0o1777)
    for name in ("bin", "sbin", "lib", "lib64"):
        (folder / name).symlink_to(f"usr/{name}")
    for name in ("ld.so.cache", "os-release", "login.defs"):
        shutil.copy(f"/etc/{name}", folder / "etc")
    (folder / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/sh\n")
    (folder / "etc/group").write_text("root:x:0:\n")
    return mounted


JOB = """
name = "alone"
[training]
rounds = 3
min_peers = 1
"""
UNIT = ROOT / "deploy" / "systemd" / "gossipd.service"
