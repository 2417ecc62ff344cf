"""Finds the manual's Markdown pages, for the command `gossipd manual`.

A wheel includes them (see setup.py). In a clone, they are in `docs/`.
"""

from __future__ import annotations

import re
from pathlib import Path

INSTALLED = Path(__file__).parent / "docs"
FOLDER = INSTALLED if INSTALLED.is_dir() else Path(__file__).parents[1] / "docs"
# Matches one toctree in index.md: the title of a part of the manual, and the names of its pages.
TOCTREE = re.compile(r"^:caption: (.+)\n([^`]+)", re.MULTILINE)
# The names of pages in earlier releases, and the pages that have their content now.
ALIASES = {
    "guide": "guide/one-machine",
    "performance": "reference/training",
    "bandwidth": "reference/training",
    "reference/bandwidth": "reference/training",
    "runs": "reference/scripts",
    "reference/runs": "reference/scripts",
    "trial": "reference/scripts",
    "reference/trial": "reference/scripts",
    "gpu": "operation/operations",
    "reach": "operation/operations",
    "simulator": "operation/failure-detection",
    "tour": "no-code/first-network",
    "start": "no-code/table-on-several-machines",
    "own-code": "programming/algorithms",
    "topologies": "programming/algorithms",
    "splits": "programming/laboratory",
    "scripting": "programming/daemons-in-programs",
    "tutorial": "studies/first-study",
    "home": "studies/browser-page",
    "measurements": "measurements/overview",
}


def pages() -> dict[str, Path]:
    """The files by their pages' names, such as `protection/privacy`, in the order of index.md."""
    return {name: FOLDER / f"{name}.md" for names in _parts().values() for name in names}


def find(topic: str) -> Path | None:
    """The file for a page's name or alias, which may be written as `docs/NAME.md#SECTION`.

    A name without its folder means the first page of that name."""
    name = topic.partition("#")[0].removeprefix("docs/").removesuffix(".md")
    name = ALIASES.get(name, name)
    return next((file for page, file in pages().items() if name in (page, file.stem)), None)


def title_of(file: Path) -> str:
    """The first heading of a page."""
    lines = file.read_text("utf-8").splitlines()
    return next(line.removeprefix("# ") for line in lines if line.startswith("# "))


def contents() -> dict[str, dict[str, str]]:
    """For each part of the manual, its pages' titles by their names, in the order of index.md."""
    files = pages()
    return {
        part: {name: title_of(files[name]) for name in names} for part, names in _parts().items()
    }


def _parts() -> dict[str, list[str]]:
    index = (FOLDER / "index.md").read_text("utf-8")
    return {part: names.split() for part, names in TOCTREE.findall(index)}
