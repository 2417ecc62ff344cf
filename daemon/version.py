"""The version of this program, as pyproject.toml says."""

import tomllib
from importlib import metadata
from pathlib import Path


def _version() -> str:
    """Read the version.

    In a clone of the repository it comes from pyproject.toml, because the metadata of an editable
    installation keep the version of the day on which it was installed.
    """
    try:
        with (Path(__file__).parents[1] / "pyproject.toml").open("rb") as file:
            project = tomllib.load(file)["project"]
        if project["name"] == "gossipd":
            return str(project["version"])
    except (OSError, ValueError, KeyError):
        pass  # there is no such file, so this is an installed package
    try:
        return metadata.version("gossipd")
    except metadata.PackageNotFoundError:
        return "0+unknown"


VERSION = _version()
