"""Advice on installing names what exists here, and never gossipd's name on PyPI."""

import json
import re
import shutil
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

from gossipd import installing
from gossipd.system import shell

ROOT = Path(__file__).parents[2]
NAME = "gossipd"
METADATA = f"""Name: {NAME}
Requires-Dist: trio
Requires-Dist: matplotlib>=3.8; extra == "plot"
Requires-Dist: {NAME}[plot]; extra == "lab"
Requires-Dist: tqdm; extra == "lab"
Requires-Dist: ray; extra == "ray"
"""
LIBRARIES = ["matplotlib>=3.8", "tqdm"]


@pytest.fixture
def arguments_for(tmp_path, monkeypatch):
    """Return pip's arguments for the extra `lab`, given the content of direct_url.json."""
    (tmp_path / "METADATA").write_text(METADATA)
    monkeypatch.setattr(metadata, "distributions", lambda **_: [metadata.Distribution.at(tmp_path)])

    def arguments(origin):
        if origin is not None:
            (tmp_path / "direct_url.json").write_text(json.dumps(origin))
        words = shell.split(installing.install_command("lab"))
        assert sys.executable in words
        return words[words.index("install") + 1 :]

    return arguments


def test_a_clone_stays_editable(arguments_for, tmp_path):
    (tmp_path / "pyproject.toml").touch()
    origin = {"url": tmp_path.as_uri(), "dir_info": {"editable": True}}
    assert arguments_for(origin) == ["-e", f"{tmp_path}[lab]"]
    assert arguments_for(origin | {"dir_info": {}}) == LIBRARIES


def test_a_wheel_is_named_until_it_is_gone(arguments_for, tmp_path):
    wheel = tmp_path / "Zoë's copy.whl"
    wheel.touch()
    assert arguments_for({"url": wheel.as_uri()}) == [f"{wheel}[lab]"]
    wheel.unlink()
    assert arguments_for({"url": wheel.as_uri()}) == LIBRARIES


@pytest.mark.parametrize("origin", [None, [], {}, {"url": "https://example.org/a.whl"}])
def test_without_a_local_origin_the_libraries_are_named(arguments_for, origin):
    assert arguments_for(origin) == LIBRARIES


def test_a_copy_that_is_not_installed_points_to_a_clone(monkeypatch):
    monkeypatch.setattr(metadata, "distributions", lambda **_: [])
    assert installing.install_command("lab").endswith("(in a clone of gossipd)")


def test_powershell_runs_a_program_whose_path_is_quoted(monkeypatch):
    monkeypatch.setattr(shell, "IS_WINDOWS", True)
    assert shell.typed([r"C:\A B\python.exe", "-V"]) == r'& "C:\A B\python.exe" -V'


def test_no_text_asks_pypi_for_gossipd():
    if not shutil.which("git") or not (ROOT / ".git").exists():
        pytest.skip("needs a clone")
    with_extra = rf"(^|[^/]){NAME}\["
    alone = rf"pip install (-[-a-zA-Z]+ )*{NAME}($|[ `=>])"
    command = ["git", "grep", "-InF", "-e", f"{NAME}[", "-e", "pip install "]
    candidates = subprocess.check_output(command, cwd=ROOT, encoding="utf-8").splitlines()
    lines = [line for line in candidates if re.search(f"{with_extra}|{alone}", line)]
    assert lines  # pyproject.toml names its own extras
    assert [line for line in lines if not line.startswith(("pyproject.toml", "CHANGELOG"))] == []
    newest_changes = (ROOT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
    assert f"{NAME}[" not in newest_changes
