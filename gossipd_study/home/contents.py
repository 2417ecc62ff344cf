"""Tells gossipd's files in a data directory from its owner's: `--data-dir` may name any folder.

Rules kept here:
- a path is gossipd's only if some release makes that name, in that place;
- a folder that gossipd has named by an id or a hash is gossipd's with all its content, except for
  the configured data and another data directory;
- nothing behind a link is deleted, because other directories may share it.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from pathlib import Path

from daemon.storage.database import DATABASE
from learner.job.bases.feature_folders import FEATURES_NAME
from learner.job.data_sources import path_of

LOCK = "lock"  # its holder deletes it, once that has closed it

# Regular expressions for paths below the data directory.
JOB = "jobs/[0-9a-f]{16}"
RUN = "[0-9]+-[0-9a-f]{16}"
HASH = "[0-9a-f]{64}"
UPLOAD = "uploads/[0-9a-f]{32}"
MODELS = f"({JOB}/)?checkpoints/{RUN}"
KEPT_COPY = r"state\.db\.(version-[0-9]+(\.part)?|chosen)"
OF_DAEMON = (
    r"daemon\.log|control\.sock|control(\.[0-9a-f]{8})?\.(script|new)|inherited\.toml"
    r"|[0-9a-f]{8}\.(job|new)|run(\.daemon)?\.lock|studies\.json"
)
SHARED_FOLDERS = (
    "uploads|transfers|features|approved_records|bases|jobs",
    JOB,
    f"({JOB}/)?(checkpoints|totals|columns)",
)
OWN_FOLDERS = (
    UPLOAD,
    MODELS,
    KEPT_COPY,
    f"({JOB}/)?totals/{RUN}",
    f"({JOB}/)?(offered|queue)",
    f"features/{FEATURES_NAME}",
    r"transfers/transfer-[0-9a-f]{16}\.part",
    rf"bases/(\.unused-)?{HASH}(\.partial|\.hub)?",
    r"bases/\.taking-\w+",
)
OWN_FILES = (
    OF_DAEMON,
    rf"({JOB}/)?checkpoints/received-{RUN}",
    r"uploads/steps(-[0-9a-f]{16})?\.json",
    r"approved_records/[0-9]+-[0-9a-f]*-[0-9a-f]+\.(npz|cells)",
    r"approved_records/([0-9a-f]{16})?\.part",
    rf"({JOB}/)?columns/({HASH}\.json|\.{HASH}\.tmp)",
    rf"({JOB}/)?((learner|script|daemon)\.log(\.1)?|withdrawal|audit\.(jsonl|head))",
    rf"{JOB}/data\.json",
    r"(tokens|start)\.json|(control|read)\.token|[0-9a-f]{8}\.preempted",
    r"(authority|deputy)\.key|identity\.(pem|next)|network\.crt",
    r"state\.db(\.rescued|\.damaged-[0-9]{8}-[0-9]{6})?(\.part)?(-wal|-shm|-journal)?",
)
UNFINISHED = re.compile(r"(^|/)\.([^/]+)\.new$")  # as `write_secret` names a file at first


@dataclass(slots=True)
class Contents:
    """The paths in a data directory, by what a deletion does with them."""

    own: list[Path] = field(default_factory=list)  # are deleted; a folder follows its content
    foreign: list[Path] = field(default_factory=list)  # stay
    # The places with gossipd's files to which links among the `own` lead.
    linked: list[Path] = field(default_factory=list)


def contents_of(data_dir: Path, source: str) -> Contents:
    """Sort all that is in a directory whose `data.source` is given. Raises OSError."""
    contents = Contents()
    data = os.path.realpath(os.path.expanduser(path_of(source))) if path_of(source) else ""

    def add(path: Path, is_in_own_folder: bool) -> None:
        name = path.relative_to(data_dir).as_posix()
        is_own = is_in_own_folder or _has_own_name(path, name)
        is_shared = path.is_dir() and _matches(name, *SHARED_FOLDERS)
        is_data = is_own and not re.match(UPLOAD, name) and os.path.realpath(path) == data
        if is_data or not (is_own or is_shared) or _is_data_directory(path, name):
            contents.foreign.append(path)
        elif is_link(path):
            if is_own or _has_own_content(path, name):
                contents.own.append(path)
                contents.linked.append(Path(os.path.realpath(path)))
            else:
                contents.foreign.append(path)
        elif path.is_dir():
            foreign_before = len(contents.foreign)
            for child in sorted(path.iterdir()):
                add(child, is_own)
            if len(contents.foreign) == foreign_before:
                contents.own.append(path)
        else:
            contents.own.append(path)

    for path in sorted(data_dir.iterdir()):
        if path.name != LOCK:
            add(path, False)
    return contents


def model_folders(data_dir: Path) -> list[str]:
    """List the folders with the checkpoints of runs, as relative paths. Needs no database."""
    paths = [*data_dir.glob("checkpoints/*"), *data_dir.glob("jobs/*/checkpoints/*")]
    names = sorted(path.relative_to(data_dir).as_posix() for path in paths)
    return [name for name in names if _matches(name, MODELS)]


def is_link(path: Path) -> bool:
    """Check for a symbolic link, or for a junction of Windows, which `is_symlink` misses."""
    try:
        os.readlink(path)
    except (OSError, ValueError):  # the latter for Windows' other reparse points, as of OneDrive
        return False
    return True


def _has_own_name(path: Path, name: str) -> bool:
    if path.is_dir():
        return _matches(name, *OWN_FOLDERS)
    return _matches(UNFINISHED.sub(r"\1\2", name), *OWN_FILES)


def _has_own_content(folder: Path, name: str) -> bool:
    patterns = (*SHARED_FOLDERS, *OWN_FOLDERS, *OWN_FILES)
    return any(_matches(f"{name}/{child.name}", *patterns) for child in folder.iterdir())


def _is_data_directory(path: Path, name: str) -> bool:
    """Check for another data directory. At the top, the names of its files already protect it."""
    return "/" in name and not re.match(UPLOAD, name) and os.path.isfile(path / DATABASE)


def _matches(name: str, *patterns: str) -> bool:
    return any(re.fullmatch(pattern, name) for pattern in patterns)
