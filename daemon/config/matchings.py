"""Writes a matching into the configuration file, and keeps the rest of that file as it is.

A matching (`learner.job.proposal`) is stored under `data.matchings`, by the job's name.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from learner.job.proposal import Matching
from learner.job.toml_files import parse_toml, read_text
from learner.schema import Problem, SchemaError, toml_value


def with_matching(file: Path, job: str, matching: Matching) -> str:
    """Return the new text of a configuration file, in which the job with this name has this
    matching.

    The file need not exist, and is not written here. Its other settings and its comments are kept.
    Raises SchemaError, OSError.
    """
    text = read_text(file) if file.exists() else ""
    intended = parse_toml(text, source=str(file))
    intended.setdefault("data", {}).setdefault("matchings", {})[job] = matching
    try:
        document: Any = tomlkit.parse(text)
        # Remove the job's old matching, or an empty table `matchings`, and append the new matching
        # as sections.
        if job in document.get("data", {}).get("matchings", {}):
            del document["data"]["matchings"][job]
        elif document.get("data", {}).get("matchings") == {}:
            del document["data"]["matchings"]
        edited = f"{tomlkit.dumps(document).rstrip()}\n\n{_sections(job, matching)}".lstrip()
        # Use the edited text only if it has exactly the intended settings.
        if parse_toml(edited, source=str(file)) == intended:
            return edited
    except (TOMLKitError, SchemaError):
        # For example, the file has `data = {…}` on one line, and TOML allows no further section of
        # such a table.
        pass
    hint = f"add to data.matchings by hand: {toml_value(job)} = {toml_value(matching)}"
    raise SchemaError([Problem(str(file), "", "has a form that gossipd cannot edit", hint)])


def _sections(job: str, matching: Matching) -> str:
    lines = [] if matching else [f"[data.matchings.{toml_value(job)}]"]
    for part, settings in matching.items():
        lines.append(f"[data.matchings.{toml_value(job)}.{part}]")
        lines += [f"{toml_value(name)} = {toml_value(value)}" for name, value in settings.items()]
    return "\n".join(lines) + "\n"
