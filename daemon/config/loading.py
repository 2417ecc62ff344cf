"""Reads a peer's configuration from its three sources into one checked `Config`.

The precedence is: flag > GOSSIPD_* variable > file > default. All mistakes in all sources are
reported at once, each with its source. The module `remembered` adds the settings that a daemon has
stored at its last start.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping, Sequence
from dataclasses import fields
from pathlib import Path
from typing import Any

from daemon.config.checks import check_merged, check_source_alone
from daemon.config.settings import Config, default_config_file
from gossipd.system.shell import quote
from learner.job.data_sources import source_of
from learner.job.toml_files import parse_toml, read_toml
from learner.schema import Problem, SchemaError, parse, settable, suggestion

# How people write a yes or no in an environment variable.
YES = ("true", "yes", "on", "1")
NO = ("false", "no", "off", "0")
# Matches the variables (as NAME=VALUE) that Kubernetes sets in a pod for each Service. For a
# Service called "gossipd" or "gossipd-alice" they begin with GOSSIPD_, and must not be reported as
# unknown settings. A name that ends with _PORT could also be a setting, such as
# GOSSIPD_OVERLAY_MAP_PORT, so it matches only if its value is a URL
# (https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables).
OF_A_SERVICE = re.compile(
    r"\w+_SERVICE_(HOST|PORT|PORT_\w+)=.*"
    r"|\w+_PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?=.*"
    r"|\w+_PORT=(tcp|udp|sctp)://.*"
)
# The configuration keys that a running daemon reloads at SIGHUP. All others need a restart.
RELOADED = (
    "node.log_level",
    "node.notify",
    "node.notify_about",
    "learner.allow",
    "learner.jobs_from",
    "learner.approve",
    "learner.code",
    "control.average_mb",
    "bases.max_gb",
    "bases.folders",
    "bases.hub",
    "privacy.secure_aggregation",
    "share.metrics",
    "share.keys",
    "share.least_records",
    "overlay.map_port",
    "overlay.relay",
    "overlay.upload_limit",
    "overlay.download_limit",
)


def load_config(
    file: Path | None, *, flags: Mapping[str, Any], environ: Mapping[str, str]
) -> Config:
    """Read the configuration from all its sources.

    If `file` is None, $GOSSIPD_CONFIG is read, or else the default file if that exists. The keys of
    `flags` are dotted, as in 'overlay.listen'. Raises SchemaError.
    """
    problems: list[Problem] = []
    named = named_file(file, environ)
    path = named or default_config_file()
    layers = [
        (str(path), read_file(path, problems)) if named or path.exists() else ("", {}),
        ("environment", read_environ(environ, problems)),
        ("command line", nested(flags)),
    ]
    return config_of(layers, path, problems)


def named_file(file: Path | None, environ: Mapping[str, str]) -> Path | None:
    """Return the file that a flag (`file`) or else $GOSSIPD_CONFIG names, or None."""
    return file or (Path(environ["GOSSIPD_CONFIG"]) if "GOSSIPD_CONFIG" in environ else None)


def config_of(
    layers: Sequence[tuple[str, dict[str, Any]]], path: Path, problems: list[Problem]
) -> Config:
    """Check and merge the sources into a Config.

    `layers` has the name and the table of each source; a later source overrides an earlier one.
    `path` is the configuration file. `problems` has what went wrong while the sources were read.
    Raises SchemaError with these problems and all new ones.
    """
    # Check each source alone first, so that a problem names the source that has it.
    for source, table in layers:
        try:
            parse(Config, table, source=source, check=check_source_alone)
        except SchemaError as error:
            problems += error.problems
    if problems:
        raise SchemaError(problems)
    merged: dict[str, Any] = {}
    for _, table in layers:
        _merge(merged, table)
    # Complete the name of the training data: ward.csv becomes csv:ward.csv.
    if training_data := merged.get("data", {}).get("source"):
        merged["data"]["source"] = source_of(training_data)
    config = parse(Config, merged, source="configuration", check=check_merged)
    return dataclasses.replace(config, file=str(path.absolute()))


def read_file(path: Path, problems: list[Problem]) -> dict[str, Any]:
    """Read a TOML file. If that fails, append the reasons to `problems`, and return {}."""
    try:
        return read_toml(path)
    except FileNotFoundError:
        hint = f"write one with: gossipd init {quote(str(path))}"
        problems.append(Problem(str(path), "", "the file does not exist", hint))
    except OSError as error:
        problems.append(Problem(str(path), "", f"cannot be read: {error}"))
    except SchemaError as error:
        problems += error.problems
    return {}


def read_environ(environ: Mapping[str, str], problems: list[Problem]) -> dict[str, Any]:
    """Return the table of the settings in the variables GOSSIPD_<SECTION>_<KEY>, and in short forms
    such as GOSSIPD_DATA_DIR. Unknown variables are appended to `problems`.
    """
    # By each variable's name: the section and the dataclass field of its setting. `settable` lists
    # the sections, and a section's `default_factory` is its dataclass.
    known = {
        f"GOSSIPD_{section.name}_{key.name}".upper(): (section.name, key)
        for section in settable(Config)
        for key in fields(section.default_factory)  # type: ignore[arg-type]
    }
    short_forms = {
        "GOSSIPD_DATA_DIR": "GOSSIPD_NODE_DATA_DIR",
        "GOSSIPD_NAME": "GOSSIPD_NODE_NAME",
        "GOSSIPD_LISTEN": "GOSSIPD_OVERLAY_LISTEN",
        "GOSSIPD_SOCKET": "GOSSIPD_CONTROL_SOCKET",
    }
    # These variables are not settings. They are read by gossipctl, by training scripts (which may
    # start programs that inherit them), and by load_config itself.
    non_settings = {
        "GOSSIPD_CONFIG", "GOSSIPD_URL", "GOSSIPD_TOKEN_FILE", "GOSSIPD_CA_FILE", "GOSSIPD_TIMEOUT",
        "GOSSIPD_JOB", "GOSSIPD_ALONE", "GOSSIPD_FIGURES", "GOSSIPD_SUPERVISED", "GOSSIPD_BASES",
        "GOSSIPD_SET", "GOSSIPD_FRESH", "GOSSIPD_CONFIG_OF_PARENT", "GOSSIPD_PREEMPTION_FILE",
        "GOSSIPD_RUNS_FILE", "GOSSIPD_SCRIPT_MARK", "GOSSIPD_QUEUED", "GOSSIPD_START",
    }  # fmt: skip
    table: dict[str, Any] = {}
    for name, text in environ.items():
        if not name.startswith("GOSSIPD_") or name in non_settings:
            continue
        if OF_A_SERVICE.fullmatch(f"{name}={text}"):
            continue
        if short_forms.get(name, name) not in known:
            hint = suggestion(name, [*known, *short_forms])
            problems.append(Problem("environment", name, "unknown variable", hint))
            continue
        section, key = known[short_forms.get(name, name)]
        table.setdefault(section, {})[key.name] = _from_text(text, str(key.type))
    return table


def _from_text(text: str, type_name: str) -> Any:
    """Parse the value of a variable, as shells, .env files and container tools write it.
    `type_name` is the setting's type. A value that cannot be parsed stays text, and is reported by
    the later check.
    """
    text = text.strip()
    # Remove enclosing quotes, which some tools pass on.
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        text = text[1:-1]
    if type_name == "str":
        return text
    if type_name.startswith("tuple"):
        return [item for item in re.split(r"[,\s]+", text) if item]
    if type_name == "bool":
        return {**dict.fromkeys(YES, True), **dict.fromkeys(NO, False)}.get(text.lower(), text)
    try:
        # Numbers and tables are written as in TOML.
        return parse_toml(f"value = {text}", source="environment")["value"]
    except SchemaError:
        return text


def nested(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Convert dotted keys to a table: {'a.b': 1} becomes {'a': {'b': 1}}."""
    table: dict[str, Any] = {}
    for dotted, value in flags.items():
        section, _, key = dotted.partition(".")
        table.setdefault(section, {})[key] = value
    return table


def _merge(merged: dict[str, Any], layer: Mapping[str, Any]) -> None:
    """Write the values of `layer` into `merged`. Tables are merged key by key, at any depth."""
    for key, value in layer.items():
        if isinstance(value, dict):
            _merge(merged.setdefault(key, {}), value)
        else:
            merged[key] = value


def reloaded(old: Config, new: Config) -> tuple[Config, list[str]]:
    """Return `old` with the new values of the RELOADED keys, and the other keys that differ."""
    updated = old
    for dotted in RELOADED:
        section_name, key = dotted.split(".")
        new_value = getattr(getattr(new, section_name), key)
        new_section = dataclasses.replace(getattr(updated, section_name), **{key: new_value})
        updated = dataclasses.replace(updated, **{section_name: new_section})
    before = dataclasses.asdict(updated)
    after = dataclasses.asdict(new)
    return updated, [
        f"{section.name}.{key}"
        for section in settable(Config)
        for key, value in before[section.name].items()
        if after[section.name][key] != value
    ]
