"""Describes the script or Flower app of a simulated run, and checks that the job suits it.

A script's *own modules* are the user's modules beside it, as opposed to installed ones.
"""

from __future__ import annotations

import ast
import contextlib
import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from gossipd.flower.folder import NoFlowerApp, read_folder
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.schema import Problem, setting

FLOWER_PROJECT = "pyproject.toml"
# The modules that every Flower app needs.
FLOWER_MODULES = ("gossipd.flower.app", "flwr.clientapp", "flwr.serverapp.strategy")
# The modules that every script imports sooner or later. PyTorch's optimizers import _dynamo.
LATER_MODULES = ("torch", "torch._dynamo", "gossipd.attaching")
# Signs that code may set environment variables. Code that changes `sys.path` counts too, because it
# may import such code from a folder that is not searched here.
SETS_VARIABLES = re.compile(rb"environ\b(?!\.get\()|putenv|dotenv|sys\.path")
# How many own modules `_leading_imports` follows in a chain. The limit ends circular imports.
MAX_DEPTH = 5
# Two hints for `check_script`.
WITH_DAEMONS = "run it with real daemons: gossipd local JOB.toml --train COMMAND"
BY_CONFIG = "the script decides that; declare it with gossipd.config, and set script.config.KEY"


@dataclass(frozen=True, slots=True)
class ScriptSettings:
    """The section `script` of an experiment file."""

    file: str = setting("", "a training script or a Flower app's folder, relative to this file")
    arguments: tuple[str, ...] = setting((), "the script's command line")
    config: dict[str, Any] = setting({}, "values for keys of its gossipd.config, as with --set")


@dataclass(frozen=True, slots=True)
class Script:
    """A training script or a Flower app's folder, with all that is needed to start it."""

    file: str  # the path of the script or folder, relative to `directory`
    arguments: tuple[str, ...] = ()  # the script's command line
    # Values for the script's config, as with --set.
    config: dict[str, Any] = field(default_factory=dict)
    directory: str = "."  # the working directory
    # The keys of [algorithm] that the user has left for gossipd to choose. They are kept here
    # because a stored job has values for all keys.
    open_keys: tuple[str, ...] = ()

    @classmethod
    def from_table(cls, table: dict[str, Any]) -> Script:
        """The inverse of `dataclasses.asdict`, whose result may have passed through JSON."""
        script = cls(**table)
        return replace(script, arguments=tuple(script.arguments), open_keys=tuple(script.open_keys))

    @property
    def path(self) -> Path:
        return Path(self.directory, self.file)

    @property
    def words(self) -> tuple[str, ...]:
        """The words that follow `python` in the command that starts the script."""
        program = ("-m", "gossipd.flower") if self.path.is_dir() else ()
        return (*program, self.file, *self.arguments)

    def leading_imports(self) -> tuple[str, ...]:
        """Name the installed modules that the script imports before it runs any other code.

        Own modules are left out, so that each run reads them anew. Later imports are left out,
        because the script may set environment variables before them.
        """
        if not self.path.is_dir():
            return tuple(_leading_imports(self.path, self.path.resolve().parent))
        try:
            client = read_folder(self.path).client_app.partition(":")[0]
        except NoFlowerApp:  # the run reports this error later
            return ()
        return (*FLOWER_MODULES, *_leading_imports(_file_of(client, self.path), self.path))

    def shared_imports(self) -> tuple[str, ...]:
        """Name the modules that the fork server (`processes`) imports once for all owners.

        These are `leading_imports` and LATER_MODULES. The latter are left out if the script may set
        environment variables, because PyTorch reads these only as it loads.
        """
        with contextlib.suppress(OSError):  # the run reports this error later
            if not any(SETS_VARIABLES.search(file.read_bytes()) for file in self._code_files()):
                return (*self.leading_imports(), *LATER_MODULES)
        return self.leading_imports()

    def digest(self) -> str:
        """Hash the script and the own modules that it imports. Raises LearnerError (job)."""
        digest = hashlib.blake2b(digest_size=16)
        try:
            for path in sorted(self._code_files()):
                digest.update(path.read_bytes())
        except OSError as error:
            raise LearnerError("job", f"cannot read {error.filename}: {error.strerror}") from None
        return digest.hexdigest()

    def _code_files(self) -> set[Path]:
        """Find the script's file and the own modules that it imports, directly or not. For a Flower
        app, find its project file and its Python files.
        """
        if self.path.is_dir():
            packages = {module.parent for module in self.path.glob("[!.]*/*.py")}  # not .venv
            modules = [module for package in packages for module in package.rglob("*.py")]
            return {self.path / FLOWER_PROJECT, *self.path.glob("*.py"), *modules}
        files = {self.path}
        unread = [self.path]
        while unread:
            for name in _imported_packages(unread.pop()):
                package = self.path.parent / name
                modules = [*self.path.parent.glob(f"{name}.py"), *package.rglob("*.py")]
                unread += set(modules) - files
                files.update(modules)
        return files


def _statements(file: Path) -> list[ast.stmt]:
    """Parse a file into its top-level statements. Returns none if it cannot be read or parsed."""
    try:
        return ast.parse(file.read_bytes()).body
    except (OSError, SyntaxError, ValueError):  # the run reports this error later
        return []


def _modules_of(statement: ast.AST) -> list[str]:
    """Return the full names of the modules that a statement imports, without relative imports."""
    match statement:
        case ast.Import(names=aliases):
            return [alias.name for alias in aliases]
        case ast.ImportFrom(module=str(module), level=0):
            return [module]
    return []


def _imported_packages(file: Path) -> Iterator[str]:
    """Yield the top-level package of each import anywhere in a file."""
    for statement in _statements(file):
        for node in ast.walk(statement):
            yield from (module.partition(".")[0] for module in _modules_of(node))


def _leading_imports(file: Path, folder: Path, depth: int = 0) -> Iterator[str]:
    """Yield the installed modules that a file imports before any other code runs.

    At the first import of an own module in `folder`, the search continues in that module's file,
    and ends there.
    """
    for statement in _statements(file):
        if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
            continue  # the docstring
        if not (modules := _modules_of(statement)):
            return
        for module in modules:
            package = module.partition(".")[0]
            if (folder / package).is_dir() or (folder / f"{package}.py").is_file():
                if depth < MAX_DEPTH:
                    yield from _leading_imports(_file_of(module, folder), folder, depth + 1)
                return
            yield module


def _file_of(module: str, folder: Path) -> Path:
    path = folder.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def check_script(script: Script, job: Job, source: str) -> list[Problem]:
    """List a job's problems with a script: a missing file, settings that the laboratory cannot
    simulate with a script, and settings that would have no effect.
    """
    problems = []
    if not (script.path.is_file() or (script.path / FLOWER_PROJECT).is_file()):
        message = f"there is no script or Flower app {script.path}"
        problems.append(Problem(source, "script.file", message, "check the path"))
    if not job.trains_script:
        problems.append(Problem(source, "model.name", "does not go with a script", "leave it out"))

    training = job.training
    needs_daemons = {
        "training.mode": training.mode != "sync",
        "training.round_s": training.round_s > 0,
        "privacy.mechanism": job.privacy.active,
        "privacy.secure_aggregation": job.privacy.secure_aggregation,
    }
    for key, applies in needs_daemons.items():
        if applies:
            problems.append(Problem(source, key, "is not simulated with a script", WITH_DAEMONS))

    default = Job()
    # A script splits its data itself, so of [partition] only the number of parts has an effect.
    default_partition = replace(default.partition, parts=job.partition.parts)
    allowed_partitions = default_partition, replace(default_partition, kind="none")
    is_ignored = {
        "optimizer": job.optimizer != default.optimizer,
        "training.batch_size": training.batch_size != default.training.batch_size,
        "partition": job.partition not in allowed_partitions,
    }
    for key, applies in is_ignored.items():
        if applies:
            problems.append(Problem(source, key, "would have no effect", BY_CONFIG))
    return problems
