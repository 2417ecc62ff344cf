"""Backs up a data directory: writes a copy of it as a tar file, and restores such a copy.

Rules kept here:
- a copy can be made while the daemon runs: the database is copied by SQLite, and checkpoints never
  change once they have their name;
- a copy has this peer's private key, so the file is made readable only for its owner;
- a copy has none of the owner's records, and no hash from which a record can be guessed, except for
  the fingerprints of whole tables that releases up to 0.5.0 have stored
  (docs/operation/upgrading.md), and for a script's personal tensors;
- a copy has the personal tensors, because no other peer can give them back. They may describe
  single records, so the command says when it has copied any (`has_personal_tensors`);
- a copy is unpacked into an empty directory only, and no file of it lands elsewhere. This is
  checked here, because Python has `extractall(filter=)` only from 3.11.4 on;
- nothing is unpacked before the sizes and names of all files are checked;
- a copy from one system is unpacked on any other;
- a copy lacks the decisions that were made after it, such as a withdrawn approval. So its database
  is put in place only after `distrust` has dropped whatever may be outdated. For the same reason, a
  copy has no SECRET_FILES, such as tokens that may be revoked by now.
"""

from __future__ import annotations

import contextlib
import logging
import lzma
import os
import shutil
import sqlite3
import tarfile
import tempfile
import zlib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from daemon.storage import audit, record_hashes
from daemon.storage.database import DATABASE
from daemon.storage.kept import ADDED_JOBS, CHECKPOINTS
from daemon.storage.permissions import close_to_others
from daemon.storage.stale_state import FILES, SECRET_FILES, TABLES, distrust
from gossipd.inputs.limits import amount, beyond_expansion
from gossipd.script.personal import files as personal_files
from gossipd.system import names
from gossipd.system.files import replace, whole_file
from gossipd.system.private import is_private, make_private_folder, open_private

log = logging.getLogger("gossipd")

# Not copied: locks, logs, data sets that can be downloaded again, and the features that a
# pretrained model has computed. Features are as private as their records, and may be larger than
# all the rest. The database's own files are left out too, because `_add_database` adds it.
LOCKS = ("lock", "run.lock", "run.daemon.lock")
LEFT_OUT = (*LOCKS, "*.log", "*.log.1", "datasets/*", "features/*", f"{DATABASE}*", "*.part")
CACHES = ("studies.json",)  # not copied: what `gossipctl studies` has read of a stopped directory
# Not copied: the owner's records, predictions for them, and hashes from which their values can be
# recovered. An offered script may have left records in its folder.
DATA = ("uploads/*", "transfers/*", "offered/*", "jobs/*/offered/*", *record_hashes.PATTERNS)
# Not copied: unfinished downloads of pretrained models. Complete models are copied, because
# checkpoints are useless without them.
UNFINISHED = ("bases/*.partial/*", "bases/*.hub/*", "bases/.*")
# Not copied: sockets, which on Windows are files with a secret.
ADDRESSES = ("control.sock", "control*.script")
# The size limit for a file's name and attributes, which tarfile reads into memory at once.
MAX_HEADER_BYTES = 1 << 16
# Each file counts as at least this size, to limit archives with very many empty files.
FILE_BYTES = 1 << 15
DAMAGED = (tarfile.TarError, EOFError, zlib.error, lzma.LZMAError, RecursionError, ValueError)


class BackupFailed(Exception):
    """A copy cannot be made or unpacked; the message says why and what to do."""


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore."""

    distrusted: dict[str, str]  # a sentence for each kind of dropped state (`stale_state.distrust`)
    is_relay: bool  # whether the copy belongs to a relay, and not to a peer that trains


def back_up(data_dir: Path, file: Path) -> int:
    """Write a copy of the directory to a tar file, and return its size in bytes. Raises
    BackupFailed, OSError."""
    if not (data_dir / DATABASE).exists():
        raise BackupFailed(f"{data_dir} is no data directory of gossipd; name it with --data-dir")
    if file.exists():
        raise BackupFailed(f"{file} exists already; name another file")
    audit.note(data_dir, "backup", path=str(file.absolute()))
    unfinished = file.with_name(f"{file.name}.part")
    left_out = (*LEFT_OUT, *CACHES, *DATA, *UNFINISHED, *SECRET_FILES, *ADDRESSES)
    with (
        whole_file(file, private=True, sync="contents", unfinished=unfinished) as output,
        # Store the targets of symbolic links, because the links would be broken on another machine.
        tarfile.open(fileobj=output, mode="w", dereference=True) as tar,
    ):
        _add_database(tar, data_dir / DATABASE)
        for path in sorted(data_dir.rglob("*")):
            name = path.relative_to(data_dir).as_posix()
            if not _matches(name, left_out) and path.is_file():
                # The daemon may delete an old checkpoint at the same time.
                with contextlib.suppress(FileNotFoundError):
                    tar.add(path, name)
    if not is_private(file):  # for example on most USB sticks
        log.warning("%s has this peer's key, and its disk lets other users read it", file)
    return file.stat().st_size


def has_personal_tensors(data_dir: Path) -> bool:
    """Whether a copy of this directory has personal tensors, of any job."""
    jobs = (data_dir, *data_dir.glob(f"{ADDED_JOBS}/*"))
    runs = (run for job in jobs for run in job.glob(f"{CHECKPOINTS}/*"))
    return any(map(personal_files.are_stored, runs))


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _add_database(tar: tarfile.TarFile, path: Path) -> None:
    """Add a consistent copy of the database, even while the daemon writes. Raises BackupFailed."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / DATABASE
        try:
            with (
                contextlib.closing(sqlite3.connect(path)) as source,
                contextlib.closing(sqlite3.connect(copy)) as target,
            ):
                source.backup(target)
            # Delete the digests of the owner's records from the copy, without a trace.
            record_hashes.rewrite(copy, record_hashes.delete_digests)
        except sqlite3.Error as error:
            raise BackupFailed(f"cannot copy {path}: {error}") from None
        tar.add(copy, DATABASE)


class _LimitedTarInfo(tarfile.TarInfo):
    """A file in an archive, with a limit on its headers."""

    def _proc_member(self, tar: tarfile.TarFile) -> tarfile.TarInfo:  # tarfile's hook for this
        # Long names and attributes are stored as entries that are no regular files.
        if not self.isreg() and self.size > MAX_HEADER_BYTES:
            limit = amount(MAX_HEADER_BYTES)
            raise tarfile.TarError(f"a header has {amount(self.size)}, and the limit is {limit}")
        entry: tarfile.TarInfo = super()._proc_member(tar)  # type: ignore[misc]
        return entry


def restore(file: Path, data_dir: Path) -> Restored:
    """Unpack a copy into a new data directory. Raises BackupFailed, OSError."""
    make_private_folder(data_dir)
    if any(data_dir.iterdir()):
        raise BackupFailed(f"{data_dir} is not empty; name another directory with --data-dir")
    close_to_others(data_dir)
    try:
        with tarfile.open(file, tarinfo=_LimitedTarInfo) as tar:
            _check_sizes(tar, file, data_dir)
            entries = dict(_local_names(tar, file))
            if DATABASE not in entries:
                raise BackupFailed(f"{file} is no copy of a data directory")
            # Unpack the database first. Otherwise an interrupted restore could leave only the
            # private key. A daemon would then start with a new database, and not know that it was
            # restored.
            restored = _unpack_database(tar, entries.pop(DATABASE), data_dir / DATABASE)
            for name, entry in entries.items():
                # Earlier releases have put some of these files into their copies.
                if not _matches(name, SECRET_FILES):
                    _unpack(tar, entry, names.inside(data_dir, name))
    except (*DAMAGED, sqlite3.Error) as error:
        raise BackupFailed(f"{file} cannot be unpacked: {error}; take another copy") from None
    audit.note(data_dir, "restore", path=str(file.absolute()))
    return restored


def _unpack_database(tar: tarfile.TarFile, entry: tarfile.TarInfo, path: Path) -> Restored:
    unfinished = path.with_name(f"{path.name}.part")
    _unpack(tar, entry, unfinished)
    with contextlib.closing(sqlite3.connect(unfinished)) as db, db:
        distrusted = distrust(db, (*TABLES, FILES))  # all tables and all other files are stale
        # Only a relay stores its network's profile (the time constants of failure detection).
        is_relay = db.execute("SELECT 1 FROM meta WHERE key = 'profile'").fetchone() is not None
    replace(unfinished, path)
    return Restored(distrusted, is_relay)


def _check_sizes(tar: tarfile.TarFile, file: Path, data_dir: Path) -> None:
    """Refuse an archive that expands too much, or does not fit the disk. This reads only the files'
    sizes, not their contents. Raises BackupFailed."""
    size = file.stat().st_size
    free = shutil.disk_usage(data_dir).free
    needed = 0  # the bytes that the files need on disk
    counted = 0  # the same, but with at least FILE_BYTES for each file
    for entry in tar:
        needed += max(entry.size, 0)
        counted += max(entry.size, FILE_BYTES)
        # Refuse a decompression bomb. `tar.offset` counts the bytes that tarfile has decompressed,
        # headers included.
        if excess := beyond_expansion(max(counted, tar.offset), size):
            raise BackupFailed(f"{file} {excess}; if it is a copy, decompress it to a .tar file")
        if needed > free:
            raise BackupFailed(
                f"{file} needs at least {amount(needed)}, and {amount(free)} are free in"
                f" {data_dir}; make room, or name another directory with --data-dir"
            )


def _local_names(tar: tarfile.TarFile, file: Path) -> list[tuple[str, tarfile.TarInfo]]:
    """Return each file of the archive, with a relative path that is valid on this system.

    gossipd's own names are valid everywhere, but the owner may have added files. Raises
    BackupFailed, and TarError for what `back_up` never writes.
    """
    entries = []
    for entry in tar:
        if entry.isdir():
            continue
        path = PurePosixPath(entry.name)
        # Only regular files inside the directory are allowed. Test the path by the archive's rules
        # and by this system's, because Windows has other absolute paths.
        is_absolute = path.is_absolute() or Path(entry.name).is_absolute()
        if not entry.isreg() or is_absolute or ".." in path.parts:
            raise tarfile.TarError(f"{entry.name!r} is a link, a device or outside the directory")
        name = "/".join(
            part if names.is_name(part) else names.portable(part) for part in path.parts
        )
        if name != str(path):
            log.warning("%r is no file name on this system, and becomes %r", entry.name, name)
        entries.append((name, entry))
    # Two names may be one file here, for example if they differ only in case.
    if pair := names.collision(name for name, _ in entries):
        raise BackupFailed(
            f"{file} has {pair[0]!r} and {pair[1]!r}, which this system takes for one file;"
            " rename one of them, and make the copy again"
        )
    return entries


def _unpack(tar: tarfile.TarFile, entry: tarfile.TarInfo, path: Path) -> None:
    """Create one file of a copy, which only its owner can read."""
    source = tar.extractfile(entry)
    assert source is not None  # it is a regular file
    make_private_folder(path.parent)
    with source, open(path, "xb", opener=open_private) as target:
        shutil.copyfileobj(source, target)
    os.utime(path, (entry.mtime, entry.mtime))
