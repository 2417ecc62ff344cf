"""Builds the pip command that an error message shows when an optional dependency is missing.

gossipd is not on PyPI, so the command never asks for gossipd by name. It names the clone or the
wheel from which gossipd was installed (PEP 610), or else the missing libraries themselves.

The command contains paths of this machine, so it is never sent to another peer. Building it reads
files, so do not do that at import time.
"""

from __future__ import annotations

import importlib.util
import json
import os
import re
import sys
from pathlib import Path
from urllib.parse import urlsplit

from gossipd.system import shell


def install_command(extra: str) -> str:
    """Return the command that installs an extra of pyproject.toml, such as 'privacy'."""
    from importlib import metadata  # imported here: gossipctl should not wait for it

    libraries: list[str] = []
    # There may be several distributions: a clone can also hold the metadata of a build, which do
    # not say where gossipd came from.
    for package in metadata.distributions(name="gossipd"):
        if arguments := _from_origin(package.read_text("direct_url.json") or "", extra):
            return pip_command(*arguments)
        libraries = libraries or _libraries(package.requires or [], extra)
    if libraries:
        return pip_command(*libraries)
    return f"{pip_command('-e', f'.[{extra}]')} (in a clone of gossipd)"


def pip_command(*arguments: str) -> str:
    """Return a `pip install` command for the Python that runs gossipd. A plain `pip` in a terminal
    may belong to another Python.
    """
    python = Path(sys.executable)
    if python.name == "pythonw.exe":  # pythonw would show no output
        python = python.with_name("python.exe")
    if importlib.util.find_spec("pip") is None:
        return shell.typed(["pip", "--python", str(python), "install", *arguments])
    return shell.typed([str(python), "-m", "pip", "install", *arguments])


def _from_origin(direct_url: str, extra: str) -> list[str]:
    """Return pip's arguments for the editable clone or the wheel, if it is still there.

    The result is empty for any other origin. That origin may have another version by now, which
    would replace the running version.
    """
    from urllib.request import url2pathname  # imported here: gossipctl should not wait for it

    try:
        origin = json.loads(direct_url)
        url = urlsplit(origin["url"])
    except (ValueError, KeyError, TypeError):
        return []
    if url.scheme != "file" or url.netloc:
        return []
    path = url2pathname(url.path)
    is_editable = origin.get("dir_info", {}).get("editable")
    if is_editable and os.path.isfile(os.path.join(path, "pyproject.toml")):
        return ["-e", f"{path}[{extra}]"]
    if path.endswith(".whl") and os.path.isfile(path):
        return [f"{path}[{extra}]"]
    return []


def _libraries(requirements: list[str], extra: str) -> list[str]:
    """Return the requirements of an extra, and of the extras that it refers to."""
    libraries = []
    for line in requirements:
        requirement, _, marker = line.partition(";")
        if f'extra == "{extra}"' not in marker:
            continue
        if included := re.match(r"gossipd\[(.*)\]", requirement):
            for name in included[1].split(","):
                libraries += _libraries(requirements, name.strip())
        else:
            libraries.append(requirement.strip())
    return libraries
