"""The command `gossipd bundle`, which makes a folder that installs gossipd without internet.

pip collects and installs the wheels, and checks their hashes; cyclonedx-py lists the components.
"""

from __future__ import annotations

import argparse
import importlib.util
import shutil
import sys
from pathlib import Path
from typing import Any

from cli.arguments import described
from cli.tables import size

INSTALL = """#!/bin/sh
# Installs gossipd without any network: sh install.sh [FOLDER]
# It needs Python {python} with venv, on a system like the one that made this folder.
set -eu
here=$(dirname "$0") target=${{1:-$HOME/gossipd-env}}
(cd "$here" && "$(command -v sha256sum || echo shasum)" --check --quiet SHA256SUMS)
"${{PYTHON:-python{python}}}" -m venv "$target"
"$target/bin/python" -m pip install --quiet --no-index --find-links "$here/wheels" \\
    --require-hashes --requirement "$here/requirements.txt"
echo "gossipd is installed. To begin: $target/bin/gossipd open"
"""
CUDA = "It has CUDA, which only a GPU needs. To do without, see: gossipd manual installing"


def add_commands(commands: Any) -> None:
    """Declare the command."""
    about = described(
        "make a folder that installs gossipd without internet, with hashes and a CycloneDX list",
        "gossipd bundle gossipd-0.10.0-py3-none-any.whl offline",
        "gossipd bundle '.[privacy]' offline",
    )
    command = commands.add_parser("bundle", **about)
    command.add_argument("package", help="gossipd's wheel or source folder, with any extras")
    command.add_argument("folder", type=Path, help="a new folder")
    command.set_defaults(run=_bundle)


def _bundle(arguments: argparse.Namespace) -> int:
    import subprocess  # imported here: --help should not wait for it

    folder = arguments.folder
    if not shutil.which("sh"):
        sys.exit("gossipd: a bundle needs sh; on Windows, pass on the installer instead")
    if importlib.util.find_spec("cyclonedx_py") is None:
        sys.exit("gossipd: the list of components needs a tool: pip install cyclonedx-bom")
    try:
        folder.mkdir(parents=True)
    except OSError as error:
        sys.exit(f"gossipd: cannot create {folder}: {error.strerror}; name a new folder")
    try:
        digest = _fill(folder, arguments.package)
    except (subprocess.CalledProcessError, OSError, KeyboardInterrupt) as error:
        shutil.rmtree(folder)
        reason = error if isinstance(error, OSError) else "see the lines above"
        sys.exit(f"gossipd: the folder was not made: {reason}")
    wheels = [*folder.glob("wheels/*")]
    print(f"{folder}: {len(wheels)} wheels, {size(sum(wheel.stat().st_size for wheel in wheels))}")
    if any(wheel.name.startswith("nvidia_") for wheel in wheels):
        print(CUDA)
    print(f"To install: sh {folder / 'install.sh'}")
    print(f"Send the SHA-256 of its file SHA256SUMS by another way: {digest}")
    return 0


def _fill(folder: Path, package: str) -> str:
    """Collect the wheels and write the other files of the bundle.

    Returns the SHA-256 of the file SHA256SUMS, which covers all other files. Raises
    CalledProcessError, OSError.
    """
    import hashlib  # imported here: --help should not wait for them
    import subprocess
    from importlib import metadata

    from cli.peer.components import complete_cyclonedx

    def run(*words: object) -> None:
        subprocess.run([sys.executable, "-m", *map(str, words)], check=True, stdout=sys.stderr)

    def sha256(path: Path) -> str:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    # The bundle gets the build of PyTorch that is installed here, so that all sites have the same.
    installed = filter(importlib.util.find_spec, ("torch", "torchvision"))
    pins = [f"{name}=={metadata.version(name)}" for name in installed]
    run("pip", "wheel", "--wheel-dir", folder / "wheels", package, *pins)
    requirements = folder / "requirements.txt"
    with requirements.open("w", encoding="utf-8") as file:
        for wheel in sorted(folder.glob("wheels/*.whl")):
            name, version, *_ = wheel.name.split("-")
            print(f"{name}=={version} --hash=sha256:{sha256(wheel)}", file=file)
    run("cyclonedx_py", "requirements", requirements, "-o", folder / "components.cdx.json")
    complete_cyclonedx(folder / "components.cdx.json", folder.glob("wheels/*.whl"))
    script = INSTALL.format(python="{}.{}".format(*sys.version_info))
    (folder / "install.sh").write_text(script, encoding="utf-8")
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    sums = "".join(f"{sha256(path)}  {path.relative_to(folder)}\n" for path in files)
    (folder / "SHA256SUMS").write_text(sums, encoding="utf-8")
    return sha256(folder / "SHA256SUMS")
