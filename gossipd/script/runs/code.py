"""Finds a script's *code*: its file, and the modules that it imports from its own folder.

The imports are read from the source, without running it. So the result does not depend on how far
the script has come, and a launcher gets the same one. A module that only `importlib` or a changed
`sys.path` finds is not seen.

The *digest* of the code stays on its machine, because it would let others guess a short password in
a file (`daemon.job.scripts.code_check`).
"""

from __future__ import annotations

import ast
import codecs
import functools
import hashlib
import sys
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

PACKAGE = "gossipd"  # is never part of a script, even if it lies in the script's folder
INSTALLED = {"site-packages", "dist-packages"}


@dataclass(frozen=True, slots=True)
class ScriptCode:
    """`files` has the content of each file, by its path within the script's folder, with slashes.
    `main` is the script's path among them."""

    main: str
    files: dict[str, bytes]

    @property
    def digest(self) -> str:
        """The SHA-256 of all files. It ignores the script's own name, and Windows' line ends and
        byte order marks, which an offer drops."""
        digest = hashlib.sha256()
        named = {"" if name == self.main else name: data for name, data in self.files.items()}
        for name, data in sorted(named.items()):
            digest.update(f"{name!a}\n".encode())
            plain = data.removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n")
            digest.update(hashlib.sha256(plain).digest())
        return digest.hexdigest()


def script_among(command: Sequence[str], folder: Path) -> Path | None:
    """Find the script of a command that runs in `folder`: its first word that is a .py file."""
    paths = (folder / word for word in command if word.endswith(".py"))
    return next((path for path in paths if path.is_file()), None)


def read_code(script: Path, *, depth: int = 0) -> ScriptCode:
    """Read a script with its modules. `depth` counts the packages around a script that runs with
    `python -m`. Raises OSError."""
    script = script.resolve()
    folder = script.parents[depth]
    main = script.relative_to(folder).as_posix()
    files: dict[str, bytes] = {}
    waiting = [main]
    while waiting:
        if (name := waiting.pop()) in files:
            continue
        files[name] = (folder / name).read_bytes()
        for module in imported_modules(name, files[name]):
            if module[0] != PACKAGE:
                waiting += _files_of(module, folder)
    return ScriptCode(main, dict(sorted(files.items())))


def imported_modules(name: str, source: bytes) -> Iterator[tuple[str, ...]]:
    """Yield the parts of each module's name that the file `name` may import. A file that is no
    Python imports none."""
    try:
        with warnings.catch_warnings(action="ignore"):  # Python has given them at the start
            tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return
    path = name.split("/")
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (tuple(alias.name.split(".")) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = path[: -node.level] if node.level else []
            module = node.module.split(".") if node.module else []
            yield from ((*package, *module, alias.name) for alias in node.names)


def _files_of(module: Sequence[str], folder: Path) -> Iterator[str]:
    """Yield the files in `folder` that Python runs for `import a.b.c`: those of a, b and c."""
    for end in range(1, len(module) + 1):
        path = "/".join(module[:end])
        if (folder / path / "__init__.py").is_file():
            yield f"{path}/__init__.py"
        elif (folder / f"{path}.py").is_file():
            yield f"{path}.py"


@functools.cache
def own_digest() -> str:
    """Return the digest of this process's script, as its files were at the first call.

    It is '' if there is no such script, as in a notebook, or in a program of an installed package.
    """
    main = sys.modules.get("__main__")
    if not (file := getattr(main, "__file__", None)):
        return ""
    package = getattr(main, "__package__", None) or ""
    if INSTALLED.intersection(Path(file).parts) or package.partition(".")[0] == PACKAGE:
        return ""
    try:
        return read_code(Path(file), depth=len(package.split(".")) if package else 0).digest
    except (OSError, IndexError):
        return ""
