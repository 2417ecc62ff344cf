"""Writes a *matching* into the owner's configuration file. A matching says how the headings, codes
and units of the owner's table correspond to a job's (`learner.job.proposal`)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from learner.job.proposal import Matching
from learner.job.toml_files import parse_toml, read_text
from learner.schema import Problem, SchemaError, toml_value


def with_matching(file: Path, job: str, matching: Matching) -> str:
    """Return the text of a file, which need not exist, with this matching for the job with this
    name. Its other settings and comments stay. Raises SchemaError, OSError."""
    text = read_text(file) if file.exists() else ""
    wanted = parse_toml(text, source=str(file))
    wanted.setdefault("data", {}).setdefault("matchings", {})[job] = matching
    try:
        document: Any = tomlkit.parse(text)
        if job in document.get("data", {}).get("matchings", {}):
            del document["data"]["matchings"][job]
        elif document.get("data", {}).get("matchings") == {}:
            del document["data"]["matchings"]
        edited = f"{tomlkit.dumps(document).rstrip()}\n\n{_sections(job, matching)}".lstrip()
        if parse_toml(edited, source=str(file)) == wanted:
            return edited
    except (TOMLKitError, SchemaError):
        pass  # such as `data = {…}` on one line, to which no section can be added
    hint = f"add to data.matchings by hand: {toml_value(job)} = {toml_value(matching)}"
    raise SchemaError([Problem(str(file), "", "has a form that gossipd cannot edit", hint)])


def _sections(job: str, matching: Matching) -> str:
    lines = [] if matching else [f"[data.matchings.{toml_value(job)}]"]
    for part, settings in matching.items():
        lines.append(f"[data.matchings.{toml_value(job)}.{part}]")
        lines += [f"{toml_value(name)} = {toml_value(value)}" for name, value in settings.items()]
    return "\n".join(lines) + "\n"
