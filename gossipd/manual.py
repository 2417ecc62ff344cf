"""The pages of the manual, which the wheel carries as Markdown (see setup.py)."""

from __future__ import annotations

import re
from pathlib import Path

INSTALLED = Path(__file__).parent / "docs"
FOLDER = INSTALLED if INSTALLED.is_dir() else Path(__file__).parents[1] / "docs"
TOCTREE = re.compile(r"^:caption: (.+)\n([^`]+)", re.MULTILINE)  # a part's title, and its pages


def pages() -> dict[str, Path]:
    """The files by their pages' names, such as `privacy` and `reference/job`."""
    files = [*sorted(FOLDER.glob("*.md")), *sorted(FOLDER.glob("reference/*.md"))]
    named = {file.relative_to(FOLDER).with_suffix("").as_posix(): file for file in files}
    named.pop("index", None)  # a table of contents for Sphinx
    return named


def title_of(file: Path) -> str:
    """The first heading of a page."""
    lines = file.read_text("utf-8").splitlines()
    return next(line.removeprefix("# ") for line in lines if line.startswith("# "))


def contents() -> dict[str, dict[str, str]]:
    """For each part of the manual, its pages' titles by their names, in the order of index.md."""
    files = pages()
    index = (FOLDER / "index.md").read_text("utf-8")
    return {
        part: {name: title_of(files[name]) for name in names.split()}
        for part, names in TOCTREE.findall(index)
    }
