"""The public surface: every name that programs, scripts and other people's dashboards may use.

`docs/reference/surface.txt` has one name a line. `make reference` adds what is new and removes
nothing, and a test fails if the code no longer offers a line: it was released, and keeps working.
The default of a setting or an option is part of its line, so that a changed default fails as well.
A released line is deleted by hand, and only with an upgrade step in the changelog.

This module reads the names from the code. `answers` reads the keys of the results from a small
network.
"""

from __future__ import annotations

import argparse
import ast
import importlib
import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, TypeGuard, get_type_hints

import gossipd as gossipd_package
from cli import gossipctl, gossipd
from daemon.api import methods
from daemon.config.settings import Config
from daemon.job.state.messages import STATES
from daemon.prometheus import FIGURES, JOB_LABEL, OF_JOB
from learner import imports
from learner.algorithms import ALGORITHMS
from learner.algorithms.base import Algorithm
from learner.algorithms.finishing import Finishes
from learner.experiments import __main__ as lab
from learner.job.algorithms import Traits
from learner.job.settings import Job
from learner.schema import default_of, settable, toml_value
from learner.training.local_training import LocalTraining

ROOT = Path(__file__).parents[2]
FILE = ROOT / "docs" / "reference" / "surface.txt"
PACKAGES = ("cli", "daemon", "gossipd", "gossipd_study", "learner", "overlay")
RESULT = "result "  # the lines of `answers`
REPORTING = ("report", "_report", "Report", "add")  # of these, `events.add` only


def released() -> set[str]:
    """The lines of the file."""
    lines = FILE.read_text().splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def problems(offered: set[str], file: set[str]) -> Iterator[str]:
    """What is wrong if the code offers some lines, and the file has others."""
    if gone := sorted(file - offered):
        yield (
            "programs use these names and defaults, which were released, but the code no longer"
            " offers them (docs/reference/surface.txt):\n  " + "\n  ".join(gone)
        )
    if new := sorted(offered - file):
        yield "make reference: docs/reference/surface.txt lacks\n  " + "\n  ".join(new)


def write(offered: set[str]) -> None:
    """Add lines to the file."""
    note = __doc__.partition("\n\n")[2].rpartition("\n\n")[0]
    head = "\n".join(f"# {line}".rstrip() for line in note.splitlines())
    FILE.write_text("\n".join([head, "", *sorted({*released(), *offered})]) + "\n")


def from_code() -> set[str]:
    """The names that the code offers now."""
    return {
        *_commands(gossipd.parser()),
        *_commands(gossipctl.parser()),
        *_commands(lab.parser()),
        *_methods(),
        *_settings("gossipd.toml", Config),
        *_settings("job.toml", Job),
        *(f"state {state}" for state in STATES),
        *_events(),
        *(f"metric {figure.full_name}" for figure in FIGURES),
        *(f"metric {figure.full_name} {label}" for figure in FIGURES for label in figure.labels),
        *(f"metric {figure.full_name} {JOB_LABEL}" for figure in OF_JOB),
        *_python(),
        *_members(),
        *_imports(),
    }  # fmt: skip


def _commands(parser: argparse.ArgumentParser) -> Iterator[str]:
    """A program's commands with their options and arguments."""
    yield f"command {parser.prog}"
    position = 0
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from _commands(command)
            continue
        if action.help == argparse.SUPPRESS:  # between gossipd's own processes
            continue
        names = [name for name in action.option_strings if name not in ("-h", "--help")]
        if not action.option_strings:
            position += 1
            names = [f"argument {position}"]
        for name in names:
            has_default = action.default not in (None, False, "", argparse.SUPPRESS)
            line = f"command {parser.prog} {name}"
            yield f"{line} = {action.default}" if has_default else line
            for choice in action.choices or ():
                yield f"command {parser.prog} {name} {choice}"


def _methods() -> Iterator[str]:
    for name, method in methods.declared().items():
        yield f"method {name} read-only" if method.read_only else f"method {name}"
        for key, parameter in method.parameters.items():
            default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
            yield f"method {name} {key}{default}"


def _settings(file: str, schema: type[Any], section: str = "") -> Iterator[str]:
    hints = get_type_hints(schema)
    for field in settable(schema):
        if "help" not in field.metadata:
            yield from _settings(file, hints[field.name], f"{field.name}.")
            continue
        key = f"setting {file} {section}{field.name}"
        yield f"{key} = {toml_value(default_of(field))}"
        yield from (f"{key} {choice}" for choice in field.metadata["choices"])


def _events() -> Iterator[str]:
    """The kinds of events with the keys of their data, as far as the code spells them out."""
    files = [
        path
        for name in ("daemon", "gossipd_study", "overlay")
        for path in sorted((ROOT / name).rglob("*.py"))
    ]
    trees = [list(ast.walk(ast.parse(path.read_text()))) for path in files]
    classes = [node for tree in trees for node in tree if isinstance(node, ast.ClassDef)]
    # Exceptions have the kind of the event that reports them, as an attribute of the class.
    by_errors = [kind for one in classes for kind in _kinds_by_name(one.body).get("kind", ())]
    for tree in trees:
        kinds = {**_kinds_by_name(tree), ".kind": by_errors}
        for function in tree:
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                yield from _events_of(function, kinds)


def _events_of(
    function: ast.FunctionDef | ast.AsyncFunctionDef, kinds: dict[str, list[str]]
) -> Iterator[str]:
    reports = [node for node in ast.walk(function) if _is_report(node)]
    written = _keys_by_name(function) if reports else {}
    for call in reports:
        data = call.args[1]
        keys = written.get(data.id, []) if isinstance(data, ast.Name) else _keys(data)
        if ast.unparse(data) in ("peer", "self.table.my_id"):
            keys = ["peer", "name"]  # the overlay reports about a member
        keys = [*keys, *(keyword.arg for keyword in call.keywords if keyword.arg)]
        for kind in _kinds(call.args[0], kinds):
            yield f"event {kind}"
            yield from (f"event {kind} {key}" for key in keys)


def _is_report(node: ast.AST) -> TypeGuard[ast.Call]:
    """Whether it is a call that reports an event with data."""
    if not isinstance(node, ast.Call) or len(node.args) < 2:
        return False
    match node.func:
        case ast.Name(id=name) | ast.Attribute(attr=name) if name in REPORTING:
            return name != "add" or ast.unparse(node.func).endswith("events.add")
    return False


def _kinds_by_name(nodes: Iterable[ast.AST]) -> dict[str, list[str]]:
    """The kinds of events that are assigned to names."""
    found: dict[str, list[str]] = {}
    for node in nodes:
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            found.setdefault(node.targets[0].id, []).extend(_kinds(node.value, found))
    return found


def _kinds(node: ast.AST, by_name: dict[str, list[str]]) -> list[str]:
    """The kinds of events in an expression, also those of the names that it uses."""
    found = []
    for part in ast.walk(node):
        match part:
            case ast.Constant(value=str(text)) if re.fullmatch(r"[a-z]+\.[a-z_]+", text):
                found.append(text)
            case ast.Name(id=name):
                found += by_name.get(name, [])
            case ast.Attribute(attr=name):
                found += by_name.get(f".{name}", [])
    return found


def _keys_by_name(function: ast.AST) -> dict[str, list[str]]:
    """The keys that a function writes into its local dictionaries, by variable."""
    found: dict[str, list[str]] = {}
    for node in ast.walk(function):
        if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign) and node.value:
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            if isinstance(target, ast.Name):
                found.setdefault(target.id, []).extend(_keys(node.value))
            elif isinstance(target, ast.Subscript) and isinstance(target.value, ast.Name):
                found.setdefault(target.value.id, []).extend(_texts(target.slice))
    return found


def _keys(node: ast.AST) -> list[str]:
    """The constant keys of a dictionary, or of several that `|` joins."""
    if isinstance(node, ast.BinOp):
        return _keys(node.left) + _keys(node.right)
    return [text for key in getattr(node, "keys", ()) if key for text in _texts(key)]


def _texts(node: ast.AST) -> list[str]:
    return [node.value] if isinstance(node, ast.Constant) and isinstance(node.value, str) else []


def _python() -> Iterator[str]:
    """What the package for other people's programs offers, with all parameters."""
    for name in gossipd_package.__all__:
        offered = getattr(gossipd_package, name)
        yield from _callable(f"python gossipd.{name}", offered)
        if isinstance(offered, type):
            for key, member in vars(offered).items():
                if not key.startswith("_"):
                    yield from _callable(f"python gossipd.{name}.{key}", member)


def _callable(line: str, offered: Any) -> Iterator[str]:
    yield line
    if not inspect.isfunction(offered):  # classes are made by functions
        return
    for key, parameter in inspect.signature(offered).parameters.items():
        default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
        if key != "self":
            yield f"{line} {key}{default}"


def _members() -> Iterator[str]:
    """The classes that users derive their algorithms from, and those of `self.trainer` and
    `self.traits`: what a subclass may call, read or override."""
    for one in (Algorithm, Finishes, LocalTraining, Traits, *ALGORITHMS.values()):
        line = f"class {one.__module__}:{one.__name__}"
        yield line
        inherited = _names_in(Algorithm) if one in ALGORITHMS.values() else set()
        for key in _names_in(one) - inherited:
            yield from _callable(f"{line}.{key}", inspect.getattr_static(one, key, None))
    yield from _callable(f"class {Algorithm.__module__}:Algorithm.__init__", Algorithm.__init__)


def _names_in(one: type) -> set[str]:
    """The public members of a class, with the attributes that its objects get."""
    names = {*dir(one), *inspect.get_annotations(one)}
    if inspect.isfunction(start := vars(one).get("__init__")) and issubclass(one, Algorithm):
        nodes = ast.walk(ast.parse(textwrap.dedent(inspect.getsource(start))))
        names |= {
            node.attr
            for node in nodes
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
        }
    return {name for name in names if not name.startswith("_")}


def _imports() -> Iterator[str]:
    """What the documentation and the examples import, and what they once did and still can."""
    imports.torchvision()  # other packages import it, and it may need help
    lines = {f"import {name}" for source in _sources() for name in _imported(source)}
    before = {line for line in released() if line.startswith("import ")}
    return (line for line in lines | before if _is_there(line.partition(" ")[2]))


def _sources() -> Iterator[str]:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")]
    for page in pages:
        text = page.read_text()
        yield from re.findall(r"```python\n(.*?)```", text, re.DOTALL)
        yield from re.findall(r"`(from [\w.]+ import \w+)`", text)
        yield from map(textwrap.dedent, re.findall(r"\n\n((?: {4}.*\n|\n)+)", text))
    yield from (path.read_text() for path in (ROOT / "examples").rglob("*.py"))


def _imported(source: str) -> Iterator[str]:
    try:
        tree = ast.parse(source)
    except SyntaxError:  # an excerpt, or not Python
        return
    for node in ast.walk(tree):
        names = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            names = [f"{node.module}:{alias.name}" for alias in node.names]
        yield from (name for name in names if re.split(r"[.:]", name)[0] in PACKAGES)


def _is_there(name: str) -> bool:
    """Whether MODULE:NAME can be imported, or is only missing another package."""
    module, _, attribute = name.partition(":")
    try:
        found = importlib.import_module(module)
        if attribute and not hasattr(found, attribute):
            importlib.import_module(f"{module}.{attribute}")
    except ImportError as error:
        return (error.name or "").partition(".")[0] not in PACKAGES
    return True
