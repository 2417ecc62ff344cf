"""Stores the settings of a daemon's last start in its data directory, so that `gossipd start` needs
no flags the next time.

An *upload* is a data file that the owner has chosen on the page in the browser.

It remembers where the configuration file is, and the settings that describe the site (`SITE`) from
all sources. Settings of the machine or of one start, such as addresses, tickets and commands, are
not stored: they may be wrong after a restore, and may contain secrets.

Rules kept here:
- a flag, a variable or a file that is named now wins over what is remembered;
- a file that is not named is read again. It wins where it has changed since the last start;
- if that file is gone, as after a restore on another machine, its settings of the site stay;
- the limits on the use of the data are remembered with the data. Permissions are not;
- paths of data are stored as absolute ones, so the working directory does not matter;
- data that were chosen on the page are remembered like a flag. Their settings (`OF_UPLOAD`) replace
  those of the file, and are dropped when other data are named. The data that they have replaced
  are no other data, so the same command goes on with the page's choice.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any

import msgspec

from daemon.config.loading import config_of, named_file, nested, read_environ, read_file
from daemon.config.settings import (
    Config,
    DataSettings,
    NodeSettings,
    PrivacySettings,
    default_config_file,
)
from gossipd.system.files import remove
from gossipd.tasks.withholding import MIN_RECORDS
from learner.job.data_sources import PATHS, SOURCES, missing_path, source_of, upload_with
from learner.job.references import is_code_reference
from learner.schema import Problem, toml_value
from overlay.identity.keys import write_secret

FILE = "start.json"
VERSION = 1
SOURCE = "data.source"
DATASETS = "data.dir"
SITE = (
    "node.name",
    *(f"data.{key.name}" for key in fields(DataSettings)),
    *(f"privacy.{key.name}" for key in fields(PrivacySettings)),
)
OF_UPLOAD = ("source", "matchings", *DataSettings().own)  # keys of [data]
# Further settings, which are remembered only where they are stricter than their default.
LIMITS: dict[str, Callable[[Any], bool]] = {
    "overlay.outbound_only": lambda value: value is True,
    "learner.approve": lambda value: value == "always",
    "learner.code": lambda value: value == "refuse",
    "learner.jobs_from": lambda value: value == "founder",
    "share.least_records": lambda value: isinstance(value, int) and value > MIN_RECORDS,
}
FORGET = "gossipd start --forget"
UPLOAD_STAYS = "the data that were chosen on the page replace {}; to go back, choose that there"

Settings = dict[str, Any]  # by dotted keys


@dataclass(frozen=True, slots=True)
class Memory:
    """The content of FILE. `given`: the settings that no file has, or that override it. `file`: the
    configuration file, '' if there was none. `in_file`: its settings as they are written there,
    and `folder`: the working directory to which its paths of data are relative. `replaced`: the
    source that was given before data were chosen on the page."""

    version: int = VERSION
    given: Settings = field(default_factory=dict)
    file: str = ""
    in_file: Settings = field(default_factory=dict)
    folder: str = ""
    replaced: str = ""


@dataclass(frozen=True, slots=True)
class Start:
    """The `config` of a start, and the `memory` for the next one. `recalled` says what it takes
    from the last start, and `warnings` what is wrong with that."""

    config: Config
    memory: Memory
    recalled: tuple[str, ...]
    warnings: tuple[str, ...]


def recall(
    file: Path | None, *, flags: Mapping[str, Any], environ: Mapping[str, str], forget: bool = False
) -> Start:
    """As `load_config`, with what the data directory remembers, unless that is to be forgotten.
    Nothing is written. Raises SchemaError."""
    problems: list[Problem] = []
    warnings: list[str] = []
    variables = read_environ(environ, problems)
    options = nested(flags)
    now = _dotted(variables) | _dotted(options)
    named = named_file(file, environ)
    config_file = _read_config_file(named or default_config_file(), is_required=bool(named))
    data_dir = _data_dir(_dotted(config_file.table) | now)
    last = Memory() if forget else _read(data_dir / FILE, warnings)

    kept = dict(last.given)
    if not named and last.file:
        config_file = _file_of_last_start(last, default=config_file)
        kept = _settings_of_lost_file(last, warnings) | kept

    # What is named now, or has changed in the file, replaces what is remembered.
    written = _dotted(config_file.table)
    is_same_file = not named and str(config_file.path.absolute()) == last.file
    changed = _changed_keys(written, last.in_file if is_same_file else {})
    if _keeps_upload(last, now, written):
        edited = _changed_keys(written, last.in_file)
        changed = {key for key in changed if key in edited or not key.startswith("data.")}
        if SOURCE in now:
            warnings.append(UPLOAD_STAYS.format(last.replaced))
            _drop_settings_of_data(variables)
            _drop_settings_of_data(options)
            now = _dotted(variables) | _dotted(options)
    kept = {key: value for key, value in kept.items() if key not in changed | now.keys()}
    if upload_with(str(last.given.get(SOURCE))):
        _separate_upload_settings(kept, config_file.table.get("data"), warnings)
    folder = _base_folder(written, changed, last.folder if is_same_file else "")
    _anchor_paths(config_file.table, written, folder)

    layers = [
        (str(config_file.path), config_file.table),
        (f"{data_dir / FILE} (see {FORGET})", _remembered_table(kept, config_file, data_dir)),
        ("environment", variables),
        ("command line", options),
    ]
    config = config_of(layers, config_file.path, [*config_file.problems, *problems])
    _warn_of_missing_data(config, warnings)
    has_file = is_same_file or config_file.path.exists()
    memory = Memory(
        given=kept | _absolute(_site_settings(now), _working_directory()),
        file=str(config_file.path.absolute()) if has_file else "",
        in_file=_watched_settings(written),
        folder=folder if has_file else "",
        replaced=last.replaced if SOURCE in kept else "",
    )
    return Start(config, memory, _describe_recalled(kept, config_file), tuple(warnings))


@dataclass(frozen=True, slots=True)
class _ConfigFile:
    """A configuration file as it was read. It `is_recalled` if only the last start has named it."""

    path: Path
    table: dict[str, Any]
    problems: list[Problem]
    is_recalled: bool = False


def _read_config_file(path: Path, *, is_required: bool) -> _ConfigFile:
    problems: list[Problem] = []
    table = read_file(path, problems) if is_required or path.exists() else {}
    return _ConfigFile(path, table, problems)


def _file_of_last_start(last: Memory, *, default: _ConfigFile) -> _ConfigFile:
    """Choose the file of a start that names none."""
    path = Path(last.file)
    if path == default.path.absolute():
        return default
    if os.path.exists(path):
        return replace(_read_config_file(path, is_required=True), is_recalled=True)
    if default.path.exists():
        return default
    return replace(default, path=path)  # it may return


def _settings_of_lost_file(last: Memory, warnings: list[str]) -> Settings:
    """Return the site's settings of the last start's file, if that file is gone."""
    if os.path.exists(last.file):
        return {}
    if last.in_file or Path(last.file) != default_config_file().absolute():
        warnings.append(_file_is_gone(last.file))
    return _absolute(_site_settings(last.in_file), last.folder)


def _changed_keys(settings: Settings, before: Settings) -> set[str]:
    return {key for key, value in settings.items() if before.get(key) != value}


def _drop_settings_of_data(table: dict[str, Any]) -> None:
    for key in OF_UPLOAD:
        table.get("data", {}).pop(key, None)


def _anchor_paths(table: dict[str, Any], written: Settings, folder: str) -> None:
    """Make a file's paths of data absolute, if they are relative to another folder than this."""
    if folder != _working_directory():
        paths = {key: written[key] for key in (SOURCE, DATASETS) if key in written}
        for key, value in _absolute(paths, folder).items():
            table["data"][key.removeprefix("data.")] = value


def _remembered_table(kept: Settings, file: _ConfigFile, data_dir: Path) -> dict[str, Any]:
    if file.is_recalled:
        # It may name a data directory relative to another folder, or the one of a backup.
        return nested(kept | {"node.data_dir": str(data_dir)})
    return nested(kept)


def _warn_of_missing_data(config: Config, warnings: list[str]) -> None:
    if config.learner.enabled and (missing := missing_path(config.data.source)):
        warnings.append(
            f"this peer cannot train without its data: {missing}; put it back, or restart with"
            " gossipd start --data FILE"
        )


def _describe_recalled(kept: Settings, file: _ConfigFile) -> tuple[str, ...]:
    """List what a start takes from the last one, for its owner."""
    recalled = []
    if file.is_recalled:
        recalled.append(f"the settings in {file.path}")
    for key, value in kept.items():
        if value not in ("", {}, []):
            recalled.append(f"{key} = {toml_value(value)}")
    return tuple(recalled)


def _keeps_upload(last: Memory, now: Settings, written: Settings) -> bool:
    """Whether data were chosen on the page, are still there, and no new ones are named."""
    source = str(last.given.get(SOURCE))
    if not upload_with(source) or missing_path(source):
        return False
    named = _absolute(now, _working_directory()).get(SOURCE)
    return named in (None, last.replaced) and written.get(SOURCE) in (
        None,
        last.in_file.get(SOURCE),
    )


def _separate_upload_settings(kept: Settings, in_file: object, warnings: list[str]) -> None:
    """Keep the settings of uploaded data and those of other data apart."""
    if SOURCE not in kept:
        warnings.append("the data that are named now replace those that were chosen on the page")
    for key in OF_UPLOAD:
        if SOURCE not in kept:
            kept.pop(f"data.{key}", None)
        elif f"data.{key}" in kept and isinstance(in_file, dict):
            in_file.pop(key, None)


def remember_also(data_dir: Path, settings: Settings) -> None:
    """Add settings of the SITE, as if they had been flags of the last start. Raises OSError."""
    last = _read(data_dir / FILE, [])
    if SOURCE in settings and not upload_with(before := str(last.given.get(SOURCE, ""))):
        last = replace(last, replaced=before)
    _write(data_dir / FILE, replace(last, given=last.given | settings))


def forget_setting(data_dir: Path, key: str) -> None:
    """Undo `remember_also` for one setting. Raises OSError."""
    last = _read(data_dir / FILE, [])
    kept = {name: value for name, value in last.given.items() if name != key}
    _write(data_dir / FILE, replace(last, given=kept))


def remember(start: Start) -> None:
    """Store a start's memory. The caller holds the data directory. Raises OSError."""
    _write(start.config.data_dir / FILE, start.memory)


def _write(path: Path, memory: Memory) -> None:
    if memory == Memory():
        remove(path)
    else:
        write_secret(path, json.dumps(asdict(memory), indent=2).encode() + b"\n")


def _read(path: Path, warnings: list[str]) -> Memory:
    """Read the stored memory. Return an empty one, and add a warning, if the file cannot be
    used."""
    try:
        stored = json.loads(path.read_bytes())
        if isinstance(stored, dict) and stored.get("version") != VERSION:
            raise ValueError("another version of gossipd wrote it")
        memory = msgspec.convert(stored, Memory)
    except (FileNotFoundError, NotADirectoryError):
        return Memory()
    except (OSError, ValueError, RecursionError) as error:
        warnings.append(
            f"{path} cannot be read ({error}), so nothing of the last start is remembered; give"
            " --data and --config again"
        )
        return Memory()
    site_settings = _site_settings(memory.given)
    in_file = _watched_settings(memory.in_file)
    return replace(memory, given=site_settings, in_file=in_file)


def _file_is_gone(file: str) -> str:
    return (
        f"{file} is gone. Its name, data, column settings and privacy limits are remembered, its"
        " other settings are not; put it back, name another with --config, or begin anew with"
        f" {FORGET}"
    )


def _data_dir(settings: Settings) -> Path:
    """The data directory of settings that are not checked yet."""
    named = settings.get("node.data_dir")
    return Config(node=NodeSettings(data_dir=named if isinstance(named, str) else "")).data_dir


def _dotted(table: Mapping[str, Any]) -> Settings:
    """The reverse of `nested`."""
    parts = {name: part for name, part in table.items() if isinstance(part, dict)}
    return {f"{name}.{key}": value for name, part in parts.items() for key, value in part.items()}


def _site_settings(settings: Settings) -> Settings:
    return {
        key: value
        for key, value in settings.items()
        if key in SITE or (key in LIMITS and LIMITS[key](value))
    }


def _watched_settings(settings: Settings) -> Settings:
    """Select the site's settings and all LIMITS, also those that are not strict, so that a change
    of them is noticed."""
    return {key: value for key, value in settings.items() if key in SITE or key in LIMITS}


def _working_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:  # it was deleted
        return os.sep


def _base_folder(written: Settings, changed: set[str], last: str) -> str:
    """The folder to which a file's paths are relative: the `last` one, unless the file names other
    data now, and these are found from the working directory."""
    source = written.get(SOURCE)
    is_here = SOURCE in changed and isinstance(source, str) and not missing_path(source)
    return _working_directory() if is_here or not last else last


def _absolute(settings: Settings, folder: str) -> Settings:
    """The settings with paths of data that hold in any working directory."""
    absolute = dict(settings)
    if isinstance(path := absolute.get(DATASETS), str) and path:
        absolute[DATASETS] = os.path.join(folder, os.path.expanduser(path))
    source = absolute.get(SOURCE)
    if isinstance(source, str) and source not in ("", *SOURCES) and not is_code_reference(source):
        kind, colon, path = source.partition(":")
        prefix, path = (f"{kind}:", path) if colon and kind in PATHS else ("", source)
        absolute[SOURCE] = source_of(prefix + os.path.join(folder, os.path.expanduser(path)))
        if absolute[SOURCE].partition(":")[0] not in PATHS:  # only a folder has no known ending
            absolute[SOURCE] = f"folder:{absolute[SOURCE]}"
    return absolute
