"""Keeps a *copy* of a data directory before an upgrade converts it, and returns to that copy for
`gossipd downgrade`.

Rules kept here:
- the copy is complete before the conversion begins, and stays until the owner deletes it;
- checkpoints never change, so they are linked: a copy takes the size of the database, and later
  that of the checkpoints that only it still has;
- going back loses nothing either: the converted data become such a copy themselves. After `kill -9`
  the data of one of the two versions are in use, and the same command completes the rest;
- the copy's database does not know what has changed since, like a backup (`stale_state`);
- key files are not copied. All versions read them, and an earlier key may be revoked by now.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from daemon.storage.database import DATABASE
from daemon.storage.stale_state import TABLES, distrust
from gossipd.system import files
from gossipd.system.private import make_private_folder

CHECKPOINTS = "checkpoints"
ADDED_JOBS = "jobs"  # each has its own folder with CHECKPOINTS
# `gossipd backup` leaves out all names that begin with that of the database.
_NAME = re.compile(rf"{re.escape(DATABASE)}\.version-(\d+)")


@dataclass(frozen=True, slots=True)
class WentBack:
    """A copy is in use again. `distrusted` is the result of `stale_state.distrust`."""

    distrusted: dict[str, str]


@dataclass(frozen=True, slots=True)
class Copy:
    """A kept copy: the version of its data, and its folder."""

    version: int
    folder: Path

    def size_bytes(self) -> int:
        """What deleting it would free."""
        statuses = [path.stat() for path in self.folder.rglob("*") if path.is_file()]
        return sum(status.st_size for status in statuses if status.st_nlink == 1)


def kept_copies(data_dir: Path) -> list[Copy]:
    """The kept copies, the newest version first."""
    named = [(_NAME.fullmatch(path.name), path) for path in data_dir.glob(f"{DATABASE}.*")]
    copies = [Copy(int(match[1]), path) for match, path in named if match]
    return sorted(copies, key=lambda copy: -copy.version)


def keep(data_dir: Path, version: int) -> Copy:
    """Copy what `version` of the data consists of, in place of an earlier copy of the same version.
    Raises OSError or sqlite3.Error."""
    folder = data_dir / f"{DATABASE}.version-{version}"
    unfinished = folder.with_name(f"{folder.name}.part")
    files.remove_tree(unfinished, ignore_errors=True)
    make_private_folder(unfinished, exist_ok=False)
    with (
        closing(sqlite3.connect(data_dir / DATABASE)) as source,
        closing(sqlite3.connect(unfinished / DATABASE)) as target,
    ):
        source.backup(target)
    make_private_folder(unfinished / ADDED_JOBS)  # also if empty: see `go_back`
    for place in _checkpoint_folders(data_dir):
        _link_tree(data_dir / place, unfinished / place)
    if folder.exists():
        files.remove_tree(folder)
    files.replace(unfinished, folder)
    files.sync_folder(data_dir)
    return Copy(version, folder)


def go_back(data_dir: Path) -> WentBack | None:
    """Use the newest copy of an earlier version, while no daemon runs. None if there is none.
    Raises OSError or sqlite3.Error."""
    database = data_dir / DATABASE
    chosen = data_dir / f"{DATABASE}.chosen"
    version = data_version(database)
    if not chosen.exists():
        older = [copy for copy in kept_copies(data_dir) if copy.version < version]
        if not older:
            return None
        files.replace(older[0].folder, chosen)
    distrusted = {}
    if (chosen / DATABASE).exists():
        if data_version(chosen / DATABASE) < version:
            keep(data_dir, version)
        for place in _checkpoint_folders(chosen):
            _link_tree(chosen / place, data_dir / place)
        distrusted = _replace_database(database, chosen / DATABASE)
        # A copy that a release before 0.6.0 has made says nothing about added jobs.
        has_added_jobs = (chosen / ADDED_JOBS).exists()
        for place in _checkpoint_folders(data_dir) if has_added_jobs else [Path(CHECKPOINTS)]:
            _delete_others(data_dir / place, chosen / place)
        files.remove(chosen / DATABASE)  # first: without the other files, it must not be used again
    files.remove_tree(chosen)
    return WentBack(distrusted)


def data_version(database: Path) -> int:
    """The version of the data directory with this database. Raises sqlite3.Error."""
    # Read-only: closing an ordinary connection would write the WAL into the database.
    with closing(sqlite3.connect(files.read_only_uri(database), uri=True)) as db:
        return int(db.execute("PRAGMA user_version").fetchone()[0])


def _replace_database(database: Path, earlier: Path) -> dict[str, str]:
    unfinished = database.with_name(f"{database.name}.part")
    for end in ("", "-wal", "-shm"):
        files.remove(Path(f"{unfinished}{end}"))
    shutil.copyfile(earlier, unfinished)
    with closing(sqlite3.connect(unfinished)) as db, db:
        distrusted = distrust(db, TABLES)
    for end in ("-wal", "-shm"):  # `keep` has written all that was in them into the database
        files.remove(Path(f"{database}{end}"))
    files.replace(unfinished, database)
    files.sync_folder(database.parent)
    return distrusted


def _checkpoint_folders(root: Path) -> list[Path]:
    """Return the folders with each job's checkpoints, relative to a data directory or a copy."""
    added = sorted(root.glob(f"{ADDED_JOBS}/*/{CHECKPOINTS}"))
    return [Path(CHECKPOINTS), *(path.relative_to(root) for path in added)]


def _link_tree(source: Path, target: Path) -> None:
    """Link all files of a folder into another, or copy them where the file system has no links."""
    for path in source.rglob("*"):
        place = target / path.relative_to(source)
        if path.is_file() and not place.exists():
            make_private_folder(place.parent)
            files.link_or_copy(path, place)


def _delete_others(folder: Path, wanted: Path) -> None:
    """Delete the files that another folder does not have."""
    for path in folder.rglob("*"):
        if path.is_file() and not (wanted / path.relative_to(folder)).exists():
            files.remove(path)
    for path in sorted(folder.rglob("*"), reverse=True):
        if path.is_dir() and not (wanted / path.relative_to(folder)).exists():
            path.rmdir()
