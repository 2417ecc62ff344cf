"""Writes the lock file from pyproject.toml: `make lock`. `deploy.lock` describes that file.

uv resolves for all systems and Pythons at once. A package keeps its version and its hashes unless
pyproject.toml excludes that version, or an argument for uv says so, as `--upgrade-package NAME`.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from pathlib import Path

from deploy.lock import LOCK, PYTORCH, Pin, read_pins

PROJECT = LOCK.with_name("pyproject.toml")
HEADER = """\
# The versions with which gossipd is tested and shipped: pip install -c constraints.txt
# `make lock` writes this file. deploy/lock.py says why the hashes stand in comments.
"""
# Each build of PyTorch for CUDA names its own versions of these, so the lock leaves them to it.
CUDA_PREFIXES = ("cuda-", "nvidia-", "triton")
# Where `core` must install without a compiler. The Pythons are those of the locked PyTorch.
PLATFORMS = ("x86_64-manylinux_2_28", "aarch64-manylinux_2_28", "aarch64-apple-darwin", "windows")
PYTHONS = ("3.11", "3.12", "3.13", "3.14")
OLDEST_MACOS = "14.0"


def main() -> None:
    """Write the lock file, or leave it as it is and exit with the reason."""
    with tempfile.TemporaryDirectory(prefix="gossipd-lock-") as temporary:
        try:
            pins = resolve(Path(temporary), sys.argv[1:])
        except subprocess.CalledProcessError:
            sys.exit(f"{LOCK.name} is unchanged; see the lines above")
    LOCK.write_text(HEADER + "".join(f"{pin.as_locked()}\n" for pin in pins), "utf-8")


def resolve(folder: Path, uv_arguments: Sequence[str]) -> list[Pin]:
    """Return the new lock. Raises CalledProcessError."""
    settings = tomllib.loads(PROJECT.read_text("utf-8"))
    own_lists = {"build": settings["build-system"]["requires"], **settings["dependency-groups"]}
    sources = {"core": [str(PROJECT)]}  # uv's arguments for each group
    for extra in settings["project"]["optional-dependencies"]:
        sources[extra] = [str(PROJECT), f"--extra={extra}"]
    for group, requirements in own_lists.items():
        (folder / f"{group}.in").write_text("\n".join(requirements), "utf-8")
        sources[group] = [str(folder / f"{group}.in")]

    # uv prefers the versions that its output file has already.
    output = folder / "everything.txt"
    before = read_pins(LOCK.read_text("utf-8"))
    output.write_text("\n".join(pin.with_hashes() for pin in before), "utf-8")
    everything = [str(PROJECT), "--all-extras", *(sources[group][0] for group in own_lists)]
    universal = ["--universal", f"--python-version={PYTHONS[0]}"]
    pins = _compile(*everything, *universal, "--generate-hashes", f"-o{output}", *uv_arguments)

    versions = folder / "versions.txt"
    versions.write_text("\n".join(pin.requirement for pin in pins), "utf-8")
    locked = f"--constraint={versions}"
    for group, source in sources.items():
        releases = {pin.release for pin in _compile(*source, *universal, locked)}
        is_extra = group not in ("core", *own_lists)
        for pin in pins:
            if pin.release in releases and not (is_extra and "core" in pin.groups):
                pin.groups.append(group)

    for platform in PLATFORMS:
        for python in PYTHONS:
            target = [f"--python-platform={platform}", f"--python-version={python}"]
            _compile(*sources["core"], *target, "--only-binary=:all:", locked)

    for pin in pins:
        if pin.name in PYTORCH:
            pin.hashes = []
    return [pin for pin in pins if not pin.name.startswith(CUDA_PREFIXES)]


def _compile(*arguments: str) -> list[Pin]:
    """Let uv resolve requirements. Raises CalledProcessError."""
    done = subprocess.run(
        ["uv", "pip", "compile", "--no-annotate", *arguments],
        env=os.environ | {"MACOSX_DEPLOYMENT_TARGET": OLDEST_MACOS},
        capture_output=True,
        text=True,
    )
    if done.returncode:
        print(done.stderr, file=sys.stderr)
    done.check_returncode()
    return read_pins(done.stdout)


if __name__ == "__main__":
    main()
