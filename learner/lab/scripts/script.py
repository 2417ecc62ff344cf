"""Which script a run trains, and which jobs the laboratory can run with it."""

from __future__ import annotations

import ast
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from gossipd.flower.folder import NoFlowerApp, read_folder
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.schema import Problem, setting

FLOWER_PROJECT = "pyproject.toml"
FLOWER_MODULES = ("gossipd.flower.app", "flwr.clientapp", "flwr.serverapp.strategy")
MAX_DEPTH = 5  # of own modules that begin with an import of the next one, perhaps in a circle
WITH_DAEMONS = "run it with real daemons: gossipd local JOB.toml --train COMMAND"
BY_CONFIG = "the script decides that; declare it with gossipd.config, and set script.config.KEY"


@dataclass(frozen=True, slots=True)
class ScriptSettings:
    """The section `script` of an experiment."""

    file: str = setting("", "a training script or a Flower app's folder, relative to this file")
    arguments: tuple[str, ...] = setting((), "the script's command line")
    config: dict[str, Any] = setting({}, "values for keys of its gossipd.config, as with --set")


@dataclass(frozen=True, slots=True)
class Script:
    """A training script or a Flower app's folder, with its command line. It runs in `directory`,
    to which `file` is relative. `config` is as with --set.

    `open_keys` are those of [algorithm] that the job leaves to gossipd. They are here because a
    stored job has values for all keys."""

    file: str
    arguments: tuple[str, ...] = ()
    config: dict[str, Any] = field(default_factory=dict)
    directory: str = "."
    open_keys: tuple[str, ...] = ()

    @classmethod
    def from_table(cls, table: dict[str, Any]) -> Script:
        """Invert `dataclasses.asdict`, also after JSON."""
        script = cls(**table)
        return replace(script, arguments=tuple(script.arguments), open_keys=tuple(script.open_keys))

    @property
    def path(self) -> Path:
        """The path of the script or folder."""
        return Path(self.directory, self.file)

    @property
    def words(self) -> tuple[str, ...]:
        """What follows `python` in its command."""
        program = ("-m", "gossipd.flower") if self.path.is_dir() else ()
        return (*program, self.file, *self.arguments)

    def leading_imports(self) -> tuple[str, ...]:
        """Name the installed modules that all owners can import before they start. So the script's
        own modules are read anew, and variables that it sets before an import still count."""
        if not self.path.is_dir():
            return tuple(_leading_imports(self.path, self.path.resolve().parent))
        try:
            client = read_folder(self.path).client_app.partition(":")[0]
        except NoFlowerApp:  # the run reports that
            return ()
        return (*FLOWER_MODULES, *_leading_imports(_file_of(client, self.path), self.path))

    def digest(self) -> str:
        """Hash its code, with the modules beside it that it imports. Raises LearnerError (job)."""
        digest = hashlib.blake2b(digest_size=16)
        try:
            for path in sorted(self._code_files()):
                digest.update(path.read_bytes())
        except OSError as error:
            raise LearnerError("job", f"cannot read {error.filename}: {error.strerror}") from None
        return digest.hexdigest()

    def _code_files(self) -> set[Path]:
        if self.path.is_dir():
            packages = {module.parent for module in self.path.glob("[!.]*/*.py")}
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
    try:
        return ast.parse(file.read_bytes()).body
    except (OSError, SyntaxError, ValueError):  # the run reports that
        return []


def _modules_of(statement: ast.AST) -> list[str]:
    """Name the modules that a statement imports by their whole names."""
    match statement:
        case ast.Import(names=aliases):
            return [alias.name for alias in aliases]
        case ast.ImportFrom(module=str(module), level=0):
            return [module]
    return []


def _imported_packages(file: Path) -> Iterator[str]:
    for statement in _statements(file):
        for node in ast.walk(statement):
            yield from (module.partition(".")[0] for module in _modules_of(node))


def _leading_imports(file: Path, folder: Path, depth: int = 0) -> Iterator[str]:
    """Name the installed modules that a file imports before any other code runs. Its first own
    module in `folder` is followed, and ends the list."""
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
    """List what the laboratory cannot simulate with a script, and what would have no effect."""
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
    unsplit = replace(default.partition, parts=job.partition.parts)
    is_ignored = {
        "optimizer": job.optimizer != default.optimizer,
        "training.batch_size": training.batch_size != default.training.batch_size,
        "partition": job.partition not in (unsplit, replace(unsplit, kind="none")),
    }
    for key, applies in is_ignored.items():
        if applies:
            problems.append(Problem(source, key, "would have no effect", BY_CONFIG))
    return problems
