"""Stores the settings of a daemon's last start, so that `gossipd start` needs no flags next time.

Three things are remembered: where the configuration file is; the settings that describe the site
(its name, data and privacy limits; see `SITE`), wherever they came from; and the flags that
describe the machine (`MACHINE`). A restore forgets the latter, because it may be on another
machine. Tickets and other settings of a single start are not stored.

Rules kept here:
- a flag, an environment variable or a file that is named at this start overrides what is
  remembered;
- if no file is named, the last start's file is read again. A setting that has changed in it since
  the last start overrides what is remembered;
- if that file is gone, as after a restore on another machine, its site settings still apply;
- settings that restrict the use of the data (`LIMITS`) are remembered, and settings that permit
  more are not;
- paths of data are stored as absolute paths, so the working directory does not matter;
- an upload is remembered like a flag. Its settings (`OF_UPLOAD`) replace those of the file, until
  the user names new data. For example, the user starts with `--data a.csv`, and then chooses b.csv
  on the page. The same command then keeps b.csv, whereas `--data c.csv` replaces it.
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
from learner.job.data_sources import PATHS, is_source_name, missing_path, source_of, upload_with
from learner.job.references import is_code_reference
from learner.schema import Problem, toml_value
from overlay.identity.keys import write_secret

FILE = "start.json"
VERSION = 1
SOURCE = "data.source"
DATASETS = "data.dir"
# The dotted keys of the settings that describe the site, and are always remembered.
SITE = (
    "node.name",
    *(f"data.{key.name}" for key in fields(DataSettings)),
    *(f"privacy.{key.name}" for key in fields(PrivacySettings)),
)
SCRIPT = "learner.script"
SCRIPT_DIR = "learner.script_dir"
ADDRESSES = ("overlay.listen", "overlay.advertise")
# These are remembered if they were flags. A file or a variable lasts by itself.
MACHINE = (*ADDRESSES, "overlay.profile", SCRIPT, SCRIPT_DIR, "learner.threads", "learner.device")
# The keys of [data] that belong to an upload.
OF_UPLOAD = ("source", "matchings", *DataSettings().own)
# Each of these settings is remembered only if its function is true, which means that the value is
# stricter than the default.
LIMITS: dict[str, Callable[[Any], bool]] = {
    "overlay.outbound_only": lambda value: value is True,
    "learner.approve": lambda value: value == "always",
    "learner.code": lambda value: value == "refuse",
    "learner.jobs_from": lambda value: value == "founder",
    "share.least_records": lambda value: isinstance(value, int) and value > MIN_RECORDS,
}
FORGET = "gossipd start --forget"
OF_TRAIN = "the command of --train"
NO_SCRIPT_DIR = (
    "the training script cannot start, because its folder {} is gone; in its new folder, restart"
    " with gossipd start --train COMMAND"
)
UPLOAD_STAYS = "the data that were chosen on the page replace {}; to go back, choose that there"

Settings = dict[str, Any]  # values by dotted keys, such as 'data.source'


@dataclass(frozen=True, slots=True)
class Memory:
    """What is remembered of the last start. This is the content of FILE."""

    version: int = VERSION
    # The settings that did not come from the configuration file, or that override it.
    given: Settings = field(default_factory=dict)
    file: str = ""  # the path of the configuration file, or '' if there was none
    in_file: Settings = field(default_factory=dict)  # see `_watched_settings`
    folder: str = ""  # the working directory to which the file's paths of data are relative
    replaced: str = ""  # the data source that was given before an upload replaced it, or ''


@dataclass(frozen=True, slots=True)
class Start:
    """The result of `recall`."""

    config: Config  # the configuration of this start
    memory: Memory  # what is to be stored for the next start
    recalled: tuple[str, ...]  # the settings taken from the last start, as lines for the user
    warnings: tuple[str, ...]  # the problems with those settings, for the user


def recall(
    file: Path | None, *, flags: Mapping[str, Any], environ: Mapping[str, str], forget: bool = False
) -> Start:
    """Load the configuration like `load_config`, and add what the data directory remembers of the
    last start. With `forget`, nothing is added. Nothing is written here. Raises SchemaError.
    """
    problems: list[Problem] = []
    warnings: list[str] = []
    # Read this start's settings first, because they name the data directory with the memory.
    variables = read_environ(environ, problems)
    options = nested(flags)
    given_now = _dotted(variables) | _dotted(options)
    named = named_file(file, environ)
    config_file = _read_config_file(named or default_config_file(), is_required=bool(named))
    data_dir = _data_dir(_dotted(config_file.table) | given_now)
    last = Memory() if forget else _read(data_dir / FILE, warnings)

    remembered = dict(last.given)
    if not named and last.file:
        config_file = _file_of_last_start(last, default=config_file)
        remembered = _settings_of_lost_file(last, warnings) | remembered

    # Drop each remembered setting that is given now, or has changed in the file. All settings of a
    # named or different file count as changed.
    file_settings = _dotted(config_file.table)
    is_same_file = not named and str(config_file.path.absolute()) == last.file
    changed = _changed_keys(file_settings, last.in_file if is_same_file else {})
    if _keeps_upload(last, given_now, file_settings):
        # The file's [data] must not replace the upload merely because the file is named. So its
        # settings count as changed only if the user has edited them since the last start.
        edited = _changed_keys(file_settings, last.in_file)
        changed = {key for key in changed if key in edited or not key.startswith("data.")}
        # The command still names the data that the upload has replaced. Ignore them.
        if SOURCE in given_now:
            warnings.append(UPLOAD_STAYS.format(last.replaced))
            _drop_upload_keys(variables)
            _drop_upload_keys(options)
            given_now = _dotted(variables) | _dotted(options)
    remembered = {
        key: value for key, value in remembered.items() if key not in changed | given_now.keys()
    }
    _drop_outdated_flags(remembered, file_settings | remembered | given_now)
    had_upload = upload_with(str(last.given.get(SOURCE)))
    if had_upload:
        _separate_upload_settings(remembered, config_file.table.get("data"), warnings)
    # Keep the file's relative paths of data valid in another working directory.
    folder = _anchor_folder(file_settings, changed, last.folder if is_same_file else "")
    _anchor_paths(config_file.table, file_settings, folder)

    layers = [
        (str(config_file.path), config_file.table),
        (f"{data_dir / FILE} (see {FORGET})", _remembered_table(remembered, config_file, data_dir)),
        ("environment", variables),
        ("command line", options),
    ]
    config = config_of(layers, config_file.path, [*config_file.problems, *problems])
    _warn_of_missing_data(config, warnings)
    if (folder_of_script := config.learner.script_dir) and not os.path.isdir(folder_of_script):
        warnings.append(NO_SCRIPT_DIR.format(folder_of_script))
    # A lost file stays in the memory, because it may come back.
    has_file = is_same_file or config_file.path.exists()
    site_settings = _absolute(_site_settings(given_now), _working_directory())
    memory = Memory(
        given=remembered | site_settings | _machine_flags(flags),
        file=str(config_file.path.absolute()) if has_file else "",
        in_file=_watched_settings(file_settings),
        folder=folder if has_file else "",
        replaced=last.replaced if SOURCE in remembered else "",
    )
    return Start(config, memory, _describe_recalled(remembered, config_file), tuple(warnings))


@dataclass(frozen=True, slots=True)
class _ConfigFile:
    """A configuration file as it was read. `is_recalled` is true if it was named at the last start,
    and not at this one.
    """

    path: Path
    table: dict[str, Any]
    problems: list[Problem]
    is_recalled: bool = False


def _read_config_file(path: Path, *, is_required: bool) -> _ConfigFile:
    problems: list[Problem] = []
    table = read_file(path, problems) if is_required or path.exists() else {}
    return _ConfigFile(path, table, problems)


def _file_of_last_start(last: Memory, *, default: _ConfigFile) -> _ConfigFile:
    """Choose the configuration file for a start that names none."""
    path = Path(last.file)
    if path == default.path.absolute():
        return default
    if os.path.exists(path):
        return replace(_read_config_file(path, is_required=True), is_recalled=True)
    if default.path.exists():
        return default
    return replace(default, path=path)  # the missing file may come back


def _settings_of_lost_file(last: Memory, warnings: list[str]) -> Settings:
    """Return the site settings of the last start's file if it is gone, and otherwise {}."""
    if os.path.exists(last.file):
        return {}
    # Do not warn if it was the default file, and had no setting that is remembered.
    if last.in_file or Path(last.file) != default_config_file().absolute():
        warnings.append(_file_is_gone(last.file))
    return _absolute(_site_settings(last.in_file), last.folder)


def _changed_keys(settings: Settings, before: Settings) -> set[str]:
    return {key for key, value in settings.items() if before.get(key) != value}


def _drop_outdated_flags(remembered: Settings, in_effect: Settings) -> None:
    """Remove the remembered flags that the settings `in_effect` leave without a meaning."""
    if SCRIPT not in remembered:
        remembered.pop(SCRIPT_DIR, None)
    if in_effect.get("overlay.outbound_only") is True:
        for key in ADDRESSES:
            remembered.pop(key, None)


def _drop_upload_keys(table: dict[str, Any]) -> None:
    for key in OF_UPLOAD:
        table.get("data", {}).pop(key, None)


def _anchor_paths(table: dict[str, Any], file_settings: Settings, folder: str) -> None:
    """Make the paths of data in a file's `table` absolute, if they are relative to a `folder` other
    than the working directory.
    """
    if folder != _working_directory():
        paths = {key: file_settings[key] for key in (SOURCE, DATASETS) if key in file_settings}
        for key, value in _absolute(paths, folder).items():
            table["data"][key.removeprefix("data.")] = value


def _remembered_table(remembered: Settings, file: _ConfigFile, data_dir: Path) -> dict[str, Any]:
    if file.is_recalled:
        # Keep the present data directory. The file may name it relative to another folder, or may
        # name the directory from which a backup was made.
        return nested(remembered | {"node.data_dir": str(data_dir)})
    return nested(remembered)


def _warn_of_missing_data(config: Config, warnings: list[str]) -> None:
    if config.learner.enabled and (missing := missing_path(config.data.source)):
        warnings.append(
            f"this peer cannot train without its data: {missing}; put it back, or restart with"
            " gossipd start --data FILE"
        )


def _describe_recalled(remembered: Settings, file: _ConfigFile) -> tuple[str, ...]:
    recalled = []
    if file.is_recalled:
        recalled.append(f"the settings in {file.path}")
    for key, value in remembered.items():
        if key == SCRIPT and value:  # not the command itself, whose arguments may be secret
            recalled.append(f"{OF_TRAIN}, in {remembered.get(SCRIPT_DIR)}")
        elif key != SCRIPT_DIR and value not in ("", {}, []):
            recalled.append(f"{key} = {toml_value(value)}")
    return tuple(recalled)


def _keeps_upload(last: Memory, given_now: Settings, file_settings: Settings) -> bool:
    """Whether the last start's upload stays in use: its file still exists, and the user names no
    new data. `given_now` has the settings from this start's flags and variables.
    """
    source = str(last.given.get(SOURCE))
    # `upload_with` tells whether a data source is in an upload.
    if not upload_with(source) or missing_path(source):
        return False
    named = _absolute(given_now, _working_directory()).get(SOURCE)
    is_new_in_command = named not in (None, last.replaced)
    is_new_in_file = file_settings.get(SOURCE) not in (None, last.in_file.get(SOURCE))
    return not is_new_in_command and not is_new_in_file


def _separate_upload_settings(
    remembered: Settings, data_section: object, warnings: list[str]
) -> None:
    """Make sure that the settings of an upload and those of other data are not mixed.

    If the upload stays, its settings are removed from the file's [data] section (`data_section`).
    If it is replaced, they are removed from `remembered`.
    """
    # `recall` has already removed SOURCE from `remembered` if other data replace the upload.
    is_replaced = SOURCE not in remembered
    if is_replaced:
        warnings.append("the data that are named now replace those that were chosen on the page")
    for key in OF_UPLOAD:
        if is_replaced:
            remembered.pop(f"data.{key}", None)
        elif f"data.{key}" in remembered and isinstance(data_section, dict):
            data_section.pop(key, None)


def without_remembered_script(start: Start) -> Start:
    """Leave the remembered --train out of a start whose caller runs a script itself. It stays in
    the memory for later starts."""
    if not start.memory.given.get(SCRIPT):
        return start
    config = replace(start.config, learner=replace(start.config.learner, script=""))
    recalled = tuple(line for line in start.recalled if not line.startswith(OF_TRAIN))
    return replace(start, config=config, recalled=recalled)


def remember_also(data_dir: Path, settings: Settings) -> None:
    """Remember further settings of SITE, as if they had been flags of the last start. Raises
    OSError.
    """
    last = _read(data_dir / FILE, [])
    # A new SOURCE here is an upload. Note which data it replaces, unless those are an upload too.
    if SOURCE in settings and not upload_with(before := str(last.given.get(SOURCE, ""))):
        last = replace(last, replaced=before)
    _write(data_dir / FILE, replace(last, given=last.given | settings))


def forget_setting(data_dir: Path, key: str) -> None:
    """Undo `remember_also` for one setting. Raises OSError."""
    last = _read(data_dir / FILE, [])
    remembered = {name: value for name, value in last.given.items() if name != key}
    _write(data_dir / FILE, replace(last, given=remembered))


def forget_machine(data_dir: Path) -> list[str]:
    """Forget the flags of MACHINE, and return their keys. Raises OSError."""
    last = _read(data_dir / FILE, [])
    forgotten = _machine_flags(last.given)
    if forgotten:
        _write(data_dir / FILE, replace(last, given=_site_settings(last.given)))
    return [key for key, value in forgotten.items() if value and key != SCRIPT_DIR]


def remember(start: Start) -> None:
    """Store what the next start should remember. The caller must have locked the data directory.
    Raises OSError.
    """
    _write(start.config.data_dir / FILE, start.memory)


def _write(path: Path, memory: Memory) -> None:
    """Store the memory in a file that only this user can read. An empty memory needs no file."""
    if memory == Memory():
        remove(path)
    else:
        write_secret(path, json.dumps(asdict(memory), indent=2).encode() + b"\n")


def _read(path: Path, warnings: list[str]) -> Memory:
    """Return the stored memory, or an empty one. A file that cannot be used adds a warning."""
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
    # Ignore any setting in the file that must not be remembered, such as a permission.
    given = _site_settings(memory.given) | _machine_flags(memory.given)
    return replace(memory, given=given, in_file=_watched_settings(memory.in_file))


def _file_is_gone(file: str) -> str:
    return (
        f"{file} is gone. Its name, data, column settings and privacy limits are remembered, its"
        " other settings are not; put it back, name another with --config, or begin anew with"
        f" {FORGET}"
    )


def _data_dir(settings: Settings) -> Path:
    """Return the data directory that these settings name. The settings are not checked yet."""
    named = settings.get("node.data_dir")
    return Config(node=NodeSettings(data_dir=named if isinstance(named, str) else "")).data_dir


def _dotted(table: Mapping[str, Any]) -> Settings:
    """Convert a table of sections to dotted keys. This is the reverse of `nested`."""
    parts = {name: part for name, part in table.items() if isinstance(part, dict)}
    return {f"{name}.{key}": value for name, part in parts.items() for key, value in part.items()}


def _site_settings(settings: Settings) -> Settings:
    """Select what may be remembered: the settings of SITE, and the strict ones of LIMITS."""
    return {
        key: value
        for key, value in settings.items()
        if key in SITE or (key in LIMITS and LIMITS[key](value))
    }


def _machine_flags(flags: Mapping[str, Any]) -> Settings:
    return {key: value for key, value in flags.items() if key in MACHINE}


def _watched_settings(settings: Settings) -> Settings:
    """Select the settings of SITE, LIMITS and MACHINE. Limits that are not strict are included, so
    that the next start notices when they change in the file.
    """
    return {key: value for key, value in settings.items() if key in (*SITE, *LIMITS, *MACHINE)}


def _working_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:  # the working directory was deleted
        return os.sep


def _anchor_folder(file_settings: Settings, changed: set[str], last_folder: str) -> str:
    """Return the folder to which the configuration file's paths of data are relative.

    That is the last start's folder. It is the working directory if there is no `last_folder`, or if
    the file now names other data and these can be found from the working directory.
    """
    source = file_settings.get(SOURCE)
    is_new_and_here = SOURCE in changed and isinstance(source, str) and not missing_path(source)
    return _working_directory() if is_new_and_here or not last_folder else last_folder


def _absolute(settings: Settings, folder: str) -> Settings:
    """Return the settings with their paths of data resolved against `folder`."""
    absolute = dict(settings)
    if isinstance(path := absolute.get(DATASETS), str) and path:
        absolute[DATASETS] = os.path.join(folder, os.path.expanduser(path))
    source = absolute.get(SOURCE)
    # A path may begin with its kind, as in 'folder:pictures'. `source_of` adds the kind that a
    # file's extension implies.
    if (
        isinstance(source, str)
        and source
        and not is_source_name(source, folder)
        and not is_code_reference(source)
    ):
        kind, colon, path = source.partition(":")
        prefix, path = (f"{kind}:", path) if colon and kind in PATHS else ("", source)
        absolute[SOURCE] = source_of(prefix + os.path.join(folder, os.path.expanduser(path)))
        # A path without a known file extension is a folder.
        if absolute[SOURCE].partition(":")[0] not in PATHS:
            absolute[SOURCE] = f"folder:{absolute[SOURCE]}"
    return absolute
