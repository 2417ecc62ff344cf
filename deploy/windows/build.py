"""Builds the installer for Windows, on Linux: `make installer`.

It packs Python, gossipd's wheel and the dependencies, with a list of all components and their
licences. `gossipd.nsi` is the installer's program; `lifecycle.py` has the steps that need Python.
"""

from __future__ import annotations

import argparse
import csv
import hashlib
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from cli.peer.components import licence_of
from daemon.version import VERSION

HERE = Path(__file__).parent
PROGRAMS = {"micromamba": "from conda-forge", "makensis": "Debian: nsis", "uv": "pip install uv"}
# All that the page offers, except heic: its library is under the GPL.
EXTRAS = "pretrained,privacy,statistics,dicom,plot"
# Debugging symbols and C headers, and a note on the building machine's paths.
UNUSED = ("**/*.pdb", "Lib/site-packages/torch/include", "**/direct_url.json", "conda-meta")
MAX_PATH = 259  # characters, unless an administrator has allowed long paths


class Component(NamedTuple):
    """A row of components.csv. `licence_texts` is a folder of the installation, or ''."""

    name: str
    version: str
    licence: str
    licence_texts: str


def main() -> None:
    """Write the installer beside the wheel in dist/."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--extras", default=EXTRAS, help=f"default: {EXTRAS}")
    parser.add_argument("--folder", type=Path, default=Path("dist"), help="has gossipd's wheel")
    arguments = parser.parse_args()
    for program, source in PROGRAMS.items():
        if not shutil.which(program):
            sys.exit(f"building the installer needs the program {program} ({source})")
    wheel = arguments.folder.absolute() / f"gossipd-{VERSION}-py3-none-any.whl"
    installer = wheel.with_name(f"gossipd-{VERSION}-setup.exe")

    with tempfile.TemporaryDirectory(prefix="gossipd-installer-") as temporary:
        app = Path(temporary, "app")
        try:
            lay_out(app, wheel, arguments.extras)
            pack(app, installer)
        except subprocess.CalledProcessError:
            sys.exit("the installer was not built; see the lines above")
        shutil.copy(app / "components.csv", installer.with_suffix(".components.csv"))
    with installer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    print(f"{installer}: {installer.stat().st_size / 1e6:.0f} MB, SHA-256 {digest}")
    print("It is unsigned. Before you pass it on, read about its licences: gossipd manual systems")


def lay_out(app: Path, wheel: Path, extras: str) -> None:
    """Fill the folder that the installer unpacks. `extras` are separated by commas."""
    groups = f"core,installer,{extras}"
    subprocess.run([HERE / "runtime.sh", app, groups, f"{wheel}[{extras}]"], check=True)
    shutil.copy(HERE / "lifecycle.py", app)
    shutil.copy(HERE / "sitecustomize.py", app / "Lib")
    with (app / "components.csv").open("w", encoding="utf-8", newline="") as file:
        components = sorted([*_conda_components(app), *_python_components(app)])
        csv.writer(file).writerows([Component._fields, *components])
    for pattern in UNUSED:
        for path in list(app.glob(pattern)):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()


def _conda_components(app: Path) -> Iterator[Component]:
    """List Python and its libraries, and copy their licences, which conda does not install."""
    for file in app.glob("conda-meta/*.json"):
        package = json.loads(file.read_bytes())
        texts = Path(package["extracted_package_dir"], "info", "licenses")
        place = ""
        if texts.is_dir():
            place = f"licences/{package['name']}"
            shutil.copytree(texts, app / place)
        yield Component(package["name"], package["version"], package["license"], place)


def _python_components(app: Path) -> Iterator[Component]:
    for folder in app.glob("Lib/site-packages/*.dist-info"):
        package = metadata.Distribution.at(folder)
        licence = licence_of(package) or "none declared"
        yield Component(package.name, package.version, licence, str(folder.relative_to(app)))


def pack(app: Path, installer: Path) -> None:
    """Make the installer of a folder."""
    files = [path for path in app.rglob("*") if path.is_file()]
    longest = max(len(f"/app/{file.relative_to(app)}") for file in files)
    values = {
        "VERSION": VERSION,
        "APP": app,
        "INSTALLER": installer,
        "MAX_FOLDER_LENGTH": MAX_PATH - longest,
        "SIZE_KB": sum(file.stat().st_size for file in files) // 1024,
    }
    definitions = [f"-D{name}={value}" for name, value in values.items()]
    subprocess.run(["makensis", "-V2", "-WX", *definitions, HERE / "gossipd.nsi"], check=True)


if __name__ == "__main__":
    main()
