"""Finds this user's data directories. Each belongs to one network.

They are the default one, those in the studies folder beside it, and those that `gossipd open` was
given. Each of the last has a file with its path in the studies folder, so that no two programs
write one list. Clients name a directory by its id, never by its path.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from daemon.config.settings import default_data_dir
from daemon.storage.database import DATABASE
from gossipd.system import files, locks
from gossipd.system.private import make_private_folder

ID_DIGITS = 12  # enough against collisions, and few enough to type
NAME_BYTES = 4  # of a new directory: the path of its socket may have only about 100 bytes


def studies_folder() -> Path:
    """Return the folder with the directories that the home page has made."""
    return default_data_dir().absolute().with_name("gossipd-studies")


def data_directories(*also: Path) -> list[Path]:
    """List this user's data directories, running or stopped, with those given `also`.

    Raises OSError."""
    folder = studies_folder()
    registered = [Path(os.fsdecode(file.read_bytes())) for file in sorted(folder.glob("*.path"))]
    candidates = [default_data_dir(), *registered, *sorted(folder.glob("*")), *also]
    used = [path for path in candidates if path.is_absolute() and os.path.isfile(path / DATABASE)]
    return list({directory_id(path): path for path in used}.values())


def directory_id(data_dir: Path) -> str:
    """Return the name by which clients know a data directory."""
    return hashlib.sha256(os.fsencode(data_dir.resolve())).hexdigest()[:ID_DIGITS]


def register(data_dir: Path) -> None:
    """Let `data_directories` find this one from now on. Raises OSError."""
    if directory_id(data_dir) not in map(directory_id, data_directories()):
        make_private_folder(studies_folder())
        _path_file(data_dir).write_bytes(os.fsencode(data_dir.absolute()))


def unregister(data_dir: Path) -> None:
    """Undo `register`. Raises OSError."""
    files.remove(_path_file(data_dir))


@contextmanager
def choosing_directory() -> Iterator[None]:
    """Wait until no other thread or program chooses a directory for a study. Raises OSError."""
    make_private_folder(studies_folder())
    with (studies_folder() / "choosing.lock").open("ab") as file, locks.locked(file.fileno()):
        yield


def new_directory() -> Path:
    """Make an empty directory in the studies folder. Raises OSError."""
    make_private_folder(studies_folder())
    data_dir = studies_folder() / secrets.token_hex(NAME_BYTES)
    make_private_folder(data_dir, exist_ok=False)
    return data_dir


def _path_file(data_dir: Path) -> Path:
    return studies_folder() / f"{directory_id(data_dir)}.path"
