"""Keeps a copy of a data directory before an upgrade converts it, for `gossipd downgrade`.

The directory's format has a version, which an upgrade may raise. A copy is a folder inside the data
directory, with the database and the checkpoints.

Rules kept here:
- the copy is complete before the conversion begins, and stays until the user deletes it;
- checkpoints never change, so they are hard-linked and not copied. A copy first takes only the size
  of the database. Later it also takes the space of the checkpoints that were deleted elsewhere;
- going back loses nothing either: the converted data become such a copy themselves;
- if going back is killed, the directory has the data of one of the two versions, and the same
  command completes the rest;
- the copy's database lacks the owner's later decisions, such as a withdrawn approval. So going back
  drops whatever may be outdated (`stale_state.distrust`);
- key files are not copied: their format is the same in all versions, and an earlier key may be
  revoked by now.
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
# The folder of the added jobs. Each has a subfolder with its own CHECKPOINTS.
ADDED_JOBS = "jobs"
# The name of a copy's folder. It begins with the database's name, so `gossipd backup` leaves it
# out.
_NAME = re.compile(rf"{re.escape(DATABASE)}\.version-(\d+)")


@dataclass(frozen=True, slots=True)
class WentBack:
    """The result of returning to a copy. `distrusted` has a sentence for the owner about each kind
    of state that was dropped."""

    distrusted: dict[str, str]


@dataclass(frozen=True, slots=True)
class Copy:
    """A kept copy: the version of its data, and its folder."""

    version: int
    folder: Path

    def size_bytes(self) -> int:
        """Return the number of bytes that deleting the copy would free. Files with further hard
        links do not count.
        """
        statuses = [path.stat() for path in self.folder.rglob("*") if path.is_file()]
        return sum(status.st_size for status in statuses if status.st_nlink == 1)


def kept_copies(data_dir: Path) -> list[Copy]:
    """Return the kept copies, the newest version first."""
    named = [(_NAME.fullmatch(path.name), path) for path in data_dir.glob(f"{DATABASE}.*")]
    copies = [Copy(int(match[1]), path) for match, path in named if match]
    return sorted(copies, key=lambda copy: -copy.version)


def keep(data_dir: Path, version: int) -> Copy:
    """Copy the database and the checkpoints, which have this `version`. An earlier copy of the same
    version is replaced. Raises OSError or sqlite3.Error.
    """
    folder = data_dir / f"{DATABASE}.version-{version}"
    unfinished = folder.with_name(f"{folder.name}.part")
    files.remove_tree(unfinished, ignore_errors=True)
    make_private_folder(unfinished, exist_ok=False)
    with (
        closing(sqlite3.connect(data_dir / DATABASE)) as source,
        closing(sqlite3.connect(unfinished / DATABASE)) as target,
    ):
        source.backup(target)
    # Create it even if it stays empty: by it, `go_back` recognises a copy that covers added jobs.
    make_private_folder(unfinished / ADDED_JOBS)
    for relative_path in _checkpoint_folders(data_dir):
        _link_tree(data_dir / relative_path, unfinished / relative_path)
    if folder.exists():
        files.remove_tree(folder)
    files.replace(unfinished, folder)
    files.sync_folder(data_dir)
    return Copy(version, folder)


def go_back(data_dir: Path) -> WentBack | None:
    """Return to the newest copy of an earlier version. No daemon may be running. Returns None if
    there is no such copy. Raises OSError or sqlite3.Error.
    """
    database = data_dir / DATABASE
    # Rename the copy to `chosen`, so that an interrupted call continues with the same copy.
    chosen = data_dir / f"{DATABASE}.chosen"
    version = data_version(database)
    if not chosen.exists():
        older = [copy for copy in kept_copies(data_dir) if copy.version < version]
        if not older:
            return None
        files.replace(older[0].folder, chosen)
    distrusted = {}
    # If the copy's database is gone, an interrupted call had only its folder left to delete.
    if (chosen / DATABASE).exists():
        # Keep the converted data as a copy, unless an interrupted call has replaced them.
        if data_version(chosen / DATABASE) < version:
            keep(data_dir, version)
        # Add the copy's checkpoints, switch to its database, and only then delete the other
        # checkpoints. So the database in use has its checkpoints at every moment.
        for relative_path in _checkpoint_folders(chosen):
            _link_tree(chosen / relative_path, data_dir / relative_path)
        distrusted = _replace_database(database, chosen / DATABASE)
        # A copy that a release before 0.6.0 has made lacks the added jobs' checkpoints, so these
        # stay as they are.
        covers_added_jobs = (chosen / ADDED_JOBS).exists()
        covered = _checkpoint_folders(data_dir) if covers_added_jobs else [Path(CHECKPOINTS)]
        for relative_path in covered:
            _delete_others(data_dir / relative_path, chosen / relative_path)
        # The copy's database is deleted first.
        files.remove(chosen / DATABASE)
    files.remove_tree(chosen)
    return WentBack(distrusted)


def data_version(database: Path) -> int:
    """Return the version of the data directory that has this database. Raises sqlite3.Error."""
    # Read-only: closing an ordinary connection would write the WAL into the database.
    with closing(sqlite3.connect(files.read_only_uri(database), uri=True)) as db:
        return int(db.execute("PRAGMA user_version").fetchone()[0])


def _replace_database(database: Path, earlier: Path) -> dict[str, str]:
    """Return a sentence for each kind of state that was dropped because it may be outdated."""
    unfinished = database.with_name(f"{database.name}.part")
    for suffix in ("", "-wal", "-shm"):
        files.remove(Path(f"{unfinished}{suffix}"))
    shutil.copyfile(earlier, unfinished)
    with closing(sqlite3.connect(unfinished)) as db, db:
        distrusted = distrust(db, TABLES)
    # The old write-ahead log must not be applied to the new file. `keep` has saved its content.
    for suffix in ("-wal", "-shm"):
        files.remove(Path(f"{database}{suffix}"))
    files.replace(unfinished, database)
    files.sync_folder(database.parent)
    return distrusted


def _checkpoint_folders(root: Path) -> list[Path]:
    """Return the folders with each job's checkpoints, relative to a data directory or a copy."""
    added = sorted(root.glob(f"{ADDED_JOBS}/*/{CHECKPOINTS}"))
    return [Path(CHECKPOINTS), *(path.relative_to(root) for path in added)]


def _link_tree(source: Path, target: Path) -> None:
    """Hard-link all files of a folder into another folder, or copy them where the file system has
    no links.
    """
    for path in source.rglob("*"):
        destination = target / path.relative_to(source)
        if path.is_file() and not destination.exists():
            make_private_folder(destination.parent)
            files.link_or_copy(path, destination)


def _delete_others(folder: Path, wanted: Path) -> None:
    """Delete the files and subfolders of `folder` that the folder `wanted` does not have."""
    for path in folder.rglob("*"):
        if path.is_file() and not (wanted / path.relative_to(folder)).exists():
            files.remove(path)
    for path in sorted(folder.rglob("*"), reverse=True):
        if path.is_dir() and not (wanted / path.relative_to(folder)).exists():
            path.rmdir()
