"""The pages of the manual, which the wheel carries as Markdown (see setup.py)."""

from __future__ import annotations

from pathlib import Path

INSTALLED = Path(__file__).parent / "docs"
FOLDER = INSTALLED if INSTALLED.is_dir() else Path(__file__).parents[1] / "docs"


def pages() -> dict[str, Path]:
    """The files by their pages' names, such as `privacy` and `reference/job`."""
    files = [*sorted(FOLDER.glob("*.md")), *sorted(FOLDER.glob("reference/*.md"))]
    named = {file.relative_to(FOLDER).with_suffix("").as_posix(): file for file in files}
    named.pop("index", None)  # a table of contents for Sphinx
    return named


def titles() -> dict[str, str]:
    """The first heading of each page."""
    return {
        name: next(line[2:] for line in file.read_text("utf-8").splitlines() if line[:2] == "# ")
        for name, file in pages().items()
    }
