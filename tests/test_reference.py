"""The reference in docs/ is what the code says, and the website has no errors."""

import re
import runpy
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from docs.programs import surface

pytestmark = pytest.mark.gate

ROOT = Path(__file__).parents[1]


def test_the_reference_is_up_to_date():
    done = subprocess.run(
        [sys.executable, "-m", "docs.programs.generate", "--check"],
        cwd=ROOT, capture_output=True, text=True, timeout=300,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr


def test_a_released_name_that_is_gone_fails_and_a_new_one_is_to_be_written():
    file = {"metric a", "setting b = 1"}
    gone, new = surface.problems({"setting b = 2", "metric a"}, file)
    assert "no longer offers" in gone
    assert "setting b = 1" in gone
    assert "setting b = 2" in new
    assert "metric a" not in gone + new


def test_the_website_has_no_broken_links(tmp_path):
    pytest.importorskip("sphinx", reason="needs: pip install -e '.[docs]'")
    done = subprocess.run(
        [sys.executable, "-m", "sphinx", "--fail-on-warning", "-q", "docs", str(tmp_path)],
        cwd=ROOT, capture_output=True, text=True, timeout=300,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    for old, new in runpy.run_path(ROOT / "docs" / "conf.py")["redirects"].items():
        page = tmp_path / f"{old}.html"
        assert f"url={new}" in page.read_text()
        assert "<article" in (page.parent / new).read_text()  # a page, and no further redirect


def test_the_changelog_begins_with_this_version():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    first = re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert first[1] == version
