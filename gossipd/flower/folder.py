"""Reads a Flower app's pyproject.toml, and gives all peers the same run config.

The run config is shared through `gossipd.config`, like a script's hyperparameters. Flower itself is
not imported.
"""

from __future__ import annotations

import functools
import importlib
import sys
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossipd.script.protocol import Refused
from gossipd.script.runs.config import config
from gossipd.script.runs.config_values import Config, config_key, why_no_config
from gossipd.script.terminal import say

COMPONENTS = "[tool.flwr.app.components]"
NAME_AN_APP = "name the folder of a Flower app, or a training script (.py)"


class NoFlowerApp(Refused):
    """A folder has no usable Flower app. `finding` says what is wrong, and `hint` what to do."""

    def __init__(self, finding: str, hint: str) -> None:
        super().__init__(f"{finding}; {hint}")
        self.finding = finding
        self.hint = hint


@dataclass(frozen=True)
class AppFolder:
    """A Flower app, as its pyproject.toml describes it.

    - `server_app`, `client_app`: references such as "package.module:app";
    - `run_config`: the default values from [tool.flwr.app.config]. As in Flower, a key has dots
      between the names of nested tables.
    """

    path: Path
    server_app: str
    client_app: str
    run_config: Config

    def load(self, reference: str) -> Any:
        """Import one of the two apps. Raises Refused, or what the app's modules raise."""
        if (folder := str(self.path.absolute())) not in sys.path:
            sys.path.insert(0, folder)
        module_name, _, attributes = reference.partition(":")
        try:
            module = importlib.import_module(module_name)
        except ModuleNotFoundError as error:
            error.add_note(
                f"gossipd: install the dependencies in {self.path / 'pyproject.toml'} beside"
                f" gossipd, for {sys.executable}, and check the modules' names in {COMPONENTS}"
            )
            raise
        try:
            return functools.reduce(getattr, attributes.split("."), module)
        except AttributeError:
            raise Refused(
                f"{module.__file__} has no {attributes}; correct {reference!r} in {COMPONENTS}"
            ) from None


def read_folder(path: Path) -> AppFolder:
    """Read the app's pyproject.toml. Raises NoFlowerApp."""
    try:
        project = tomllib.loads((path / "pyproject.toml").read_text("utf-8"))
    except (FileNotFoundError, NotADirectoryError):
        raise NoFlowerApp("it has no pyproject.toml", NAME_AN_APP) from None
    except (OSError, ValueError) as error:
        finding = f"its pyproject.toml cannot be read ({error})"
        raise NoFlowerApp(finding, "correct that file") from None
    components = _table(project, "tool.flwr.app.components")
    if not components:
        raise NoFlowerApp(f"its pyproject.toml has no {COMPONENTS}", NAME_AN_APP)
    for key in ("serverapp", "clientapp"):
        if not isinstance(reference := components.get(key), str) or ":" not in reference:
            hint = f'write {key} = "package.module:app"'
            raise NoFlowerApp(f"its {COMPONENTS} names no {key}", hint)
    run_config = _flat(_table(project, "tool.flwr.app.config"))
    return AppFolder(path, components["serverapp"], components["clientapp"], run_config)


def shared_run_config(defaults: Config) -> Config:
    """Return the app's run config with the values that all peers use. Raises Refused.

    The leader uses its `defaults` and its flags `--set`. Every other peer gets the leader's values.
    """
    # `gossipd.config` restricts its keys and values. So convert each of Flower's names to a key,
    # and declare only those values that it accepts. The others keep their local defaults.
    declared: Config = {}
    names: dict[str, str] = {}  # Flower's name of each declared key
    for name, value in defaults.items():
        key = config_key(name)
        reason = why_no_config({**declared, key: value})  # '' if it accepts them all
        if key in declared:
            reason = f"it has the same key as {names[key]}"
        if reason:
            say(
                f"{name} cannot be in the experiment's config ({reason}). So --set cannot change"
                " it, and each owner has the value of its own pyproject.toml"
            )
            continue
        declared[key] = value
        names[key] = name
    values = config(**declared)
    return defaults | {names[key]: value for key, value in values.items()}


def _table(project: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return the nested TOML table with this dotted name, or an empty one if there is none."""
    table: Any = project
    for key in name.split("."):
        table = table.get(key)
        if not isinstance(table, dict):
            return {}
    return dict(table)


def _flat(table: Mapping[str, Any], prefix: str = "") -> Config:
    """Flatten nested tables into one dictionary with dotted keys."""
    values: Config = {}
    for key, value in table.items():
        if isinstance(value, dict):
            values |= _flat(value, f"{prefix}{key}.")
        elif isinstance(value, bool | int | float | str):
            values[f"{prefix}{key}"] = value
        else:
            finding = f"{prefix}{key} in [tool.flwr.app.config] is a {type(value).__name__}"
            raise NoFlowerApp(finding, "as for Flower, write a number, a truth value or a text")
    return values
