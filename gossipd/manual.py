"""Finds the pages of gossipd's manual, for the command `gossipd manual`. The pages are Markdown
files, which a wheel includes (see setup.py). In a clone, they are in `docs/`.
"""

from __future__ import annotations

import re
from pathlib import Path

INSTALLED = Path(__file__).parent / "docs"
FOLDER = INSTALLED if INSTALLED.is_dir() else Path(__file__).parents[1] / "docs"
# Matches one toctree in index.md: the title of a part of the manual, and the names of its pages.
TOCTREE = re.compile(r"^:caption: (.+)\n([^`]+)", re.MULTILINE)
PATTERNS = ("*.md", "guide/*.md", "reference/*.md")
# Further names under which a page can be opened. Messages and earlier releases use them.
ALIASES = {
    "guide": "guide/one-machine",
    "scripts": "reference/scripts",
    "trial": "reference/trial",
    "bandwidth": "reference/bandwidth",
    "performance": "reference/bandwidth",
    "gpu": "operations",
    "reach": "operations",
    "own-code": "algorithms",
    "topologies": "algorithms",
    "splits": "laboratory",
    "simulator": "failure-detection",
}


def pages() -> dict[str, Path]:
    """The files by their pages' names, such as `privacy` and `reference/job`."""
    files = [file for pattern in PATTERNS for file in sorted(FOLDER.glob(pattern))]
    files_by_name = {file.relative_to(FOLDER).with_suffix("").as_posix(): file for file in files}
    files_by_name.pop("index", None)  # a table of contents for Sphinx
    return files_by_name


def find(topic: str) -> Path | None:
    """The file for a page's name or alias, which may be written as `docs/NAME.md#PART`."""
    name = topic.partition("#")[0].removeprefix("docs/").removesuffix(".md")
    return pages().get(ALIASES.get(name, name))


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
