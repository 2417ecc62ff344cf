"""Reads and checks model code that a job carries with it, so that the peers need not install it.

A job file names such code as `model.name = "net.py:Net"`, with net.py in the same folder. The job
then has the source text in `model.code`. When the text travels separately, `model.attached` has its
hash instead. Each owner reads the code before it runs, and it runs in a sandbox
(`learner.sandbox.confinement`).

Rules kept here:
- nothing here runs the code;
- the code must be what its reader sees: it may have no characters that a terminal hides or
  reorders.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from learner.schema import Problem, SchemaError

NAME = re.compile(r"[A-Za-z_][\w-]*\.py:[A-Za-z_]\w*")
MAX_CODE = 200_000  # in characters; limited because an owner has to read the code
MAX_CAUSES = 10  # how far a chain of exceptions is followed; it may be a cycle
SANDBOX = (
    "; a job's code runs in a sandbox, without the network and most files. Name pretrained weights"
    " in the job's model.base, and other files in each peer's learner.code_reads"
)


def is_brought(name: str) -> bool:
    """Whether a model's name means code that the job brings along."""
    return NAME.fullmatch(name) is not None


def code_hash(text: str) -> str:
    """Return the hash by which owners approve a text: its SHA-256 as hex digits."""
    return hashlib.sha256(text.encode()).hexdigest()


def sandbox_hint(error: BaseException) -> str:
    """Return a hint about the sandbox if a file or the network has caused this error, else ''.
    What the sandbox denies raises an OSError, which a library may wrap in another exception."""
    from learner.sandbox.confinement import HAS_SANDBOX  # imported here: gossipctl starts faster

    if not HAS_SANDBOX:
        return ""
    cause: BaseException | None = error
    for _ in range(MAX_CAUSES):
        if isinstance(cause, OSError):
            return SANDBOX
        cause = cause and (cause.__cause__ or cause.__context__)
    return ""


def with_code(table: dict[str, Any], read: Callable[[str], str]) -> dict[str, Any]:
    """Add `read(file name)` as `model.code` to a job's parsed TOML, if that names a code file and
    lacks its text. `beside` makes a `read` for a job on disk.
    """
    model = table.get("model")
    if not isinstance(model, dict) or "code" in model or not is_brought(str(model.get("name"))):
        return table
    name = str(model["name"])
    return {**table, "model": {**model, "code": read(name.partition(":")[0])}}


def beside(folder: Path, source: str) -> Callable[[str], str]:
    """Return a function that reads code files from the `folder` of the job file `source`. That
    function raises SchemaError."""

    def read(name: str) -> str:
        try:
            with (folder / name).open(encoding="utf-8-sig") as file:
                # One more character, so that `check_code` sees a text that is too long.
                return file.read(MAX_CODE + 1)
        except (OSError, UnicodeDecodeError) as error:
            reason = getattr(error, "strerror", None) or "it is no UTF-8 text"
            hint = "put it beside the job file"
            problem = Problem(source, "model.name", f"{name} cannot be read: {reason}", hint)
            raise SchemaError([problem]) from None

    return read


def check_code(name: str, code: str, attached: str, source: str) -> list[Problem]:
    """List the mistakes in a job's `model.name`, `model.code` and `model.attached`."""
    if not is_brought(name):
        if not (code or attached):
            return []
        hint = 'name what makes the model, as in name = "net.py:Net"'
        return [Problem(source, "model.code", "is not named by model.name", hint)]
    if attached:  # the text is not here, so only the form of its hash can be checked
        is_hash = re.fullmatch("[0-9a-f]{64}", attached) is not None
        problem = Problem(source, "model.attached", "must be a SHA-256 hash; leave it out")
        return [] if is_hash and not code else [problem]
    if not code:
        file = name.partition(":")[0]
        hint = f"gossipctl job submit reads {file} in the folder of the job file"
        return [Problem(source, "model.code", f"the text of {file} is missing", hint)]
    if len(code) > MAX_CODE:
        hint = "install it at each site as a package, and name it as package.module:factory"
        return [Problem(source, "model.code", f"has more than {MAX_CODE:,} characters", hint)]
    if hidden := hidden_character(code):
        number, character = hidden
        what = f"line {number} has a character that its reader would not see"
        return [Problem(source, "model.code", what, f"write it as {character!a}")]
    return []


def hidden_character(code: str) -> tuple[int, str] | None:
    """Find the first character that a terminal hides or reorders, with its line's number."""
    for number, line in enumerate(code.split("\n"), 1):
        # Windows' line ends and tabs hide nothing, although `isprintable` refuses them.
        text = line.removesuffix("\r").replace("\t", " ")
        if not text.isprintable():
            return number, next(character for character in text if not character.isprintable())
    return None
