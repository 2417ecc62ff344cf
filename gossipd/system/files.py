"""Writes, replaces, removes, links and opens files in the same way on Linux, macOS and Windows.

`write_whole`, `whole_file` and `whole_path` write atomically: a reader sees the old contents or the
new contents, never a part.

Windows cannot replace or remove a file that a program has open or mapped. Virus scanners and
readers keep files open for moments, so these functions retry on Windows. A caller must close its
own files first.

All functions raise OSError.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import shutil
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, Literal

from gossipd.system.private import open_private

# How much of an atomic write is flushed to the disk, and so survives a power cut:
# - "nothing": the file may be damaged afterwards;
# - "contents": the path has either the old or the new file;
# - "name": the folder's entry is flushed too, so the path has the new file.
Sync = Literal["nothing", "contents", "name"]

# Windows' errors for a file in use: access denied, sharing violation, lock violation, and a folder
# that is not empty because a deleted file in it is still open.
IN_USE = (5, 32, 33, 145)
RETRY_DELAYS_S = (0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.6, 0.6)  # short, since the daemon may wait
# The maximum bytes of a file's name within its temporary name. File systems allow 255 in total.
MAX_STEM_BYTES = 240

# Whether a file cannot be deleted or replaced while it is memory-mapped, as by a tensor that was
# loaded from it.
MAPPING_HOLDS_FILE = sys.platform == "win32"

# The mode of a folder that hides a file until it moves out. On Windows, the file would inherit the
# permissions of a private folder, and keep them.
STAGING_FOLDER_MODE = 0o777 if sys.platform == "win32" else 0o700

_SEEKING = threading.Lock()  # Windows needs two calls to read at an offset

_unsynced_devices: set[int] = set()  # the file systems of which this process has warned


def write_whole(
    path: Path, data: bytes | bytearray | memoryview, *, private: bool = False, sync: Sync = "name"
) -> None:
    """Write `data` with `whole_file`, which explains the options."""
    with whole_file(path, private=private, sync=sync) as file:
        file.write(data)


@contextlib.contextmanager
def whole_file(
    path: Path, *, private: bool = False, sync: Sync = "name", unfinished: Path | None = None
) -> Iterator[BinaryIO]:
    """Open a new file that replaces `path` if the block ends without an exception.

    If `private` is true, only this user can read the file. `unfinished` is the temporary path at
    which the file is written. The default is always the same hidden name beside `path`, so that
    crashes leave at most one temporary file. Writers that may run at the same time must each pass a
    different `unfinished`.
    """
    opener = open_private if private else None
    # This function does the flushing itself, so that the file need not be opened again.
    with whole_path(path, sync="nothing", unfinished=unfinished) as temporary:  # noqa: SIM117
        with open(temporary, "x+b", opener=opener) as file:
            yield file
            file.flush()
            if sync != "nothing":
                sync_file(file.fileno())
    if sync == "name":
        sync_folder(path.parent)


@contextlib.contextmanager
def whole_path(
    path: Path, *, sync: Sync = "name", unfinished: Path | None = None
) -> Iterator[Path]:
    """Like `whole_file`, but yield the temporary path, for a library that opens the file itself."""
    if unfinished is None:
        stem = os.fsencode(path.name)[:MAX_STEM_BYTES].decode(errors="ignore")
        unfinished = path.with_name(f".{stem}.new")
    remove(unfinished)  # a crash may have left it
    try:
        yield unfinished
        if sync != "nothing":
            # Windows flushes only a file that is open for writing.
            _sync_path(unfinished, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY)
        replace(unfinished, path)
    except BaseException:
        with contextlib.suppress(OSError):  # do not hide the original error
            remove(unfinished)
        raise
    if sync == "name":
        sync_folder(path.parent)


def view_rest(file: BinaryIO) -> memoryview:
    """Return the bytes from a file's position on, for a large file that is only ever replaced
    whole. Its pages are read when they are used, and the system can drop them again.

    The view outlasts the open file, and changes to it stay in this process. A process that shrinks
    the file kills this one, so the daemon uses `Scratch.read` instead.
    """
    start = file.tell()
    stop = os.fstat(file.fileno()).st_size
    if not MAPPING_HOLDS_FILE:
        with contextlib.suppress(OSError, ValueError):  # it is empty, or its file system cannot
            return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))[start:stop]
    rest = memoryview(bytearray(stop - start))
    return rest[: file.readinto(rest)]  # type: ignore[attr-defined]


def view_file(path: Path) -> memoryview:
    """Return all bytes of a file, as `view_rest` does."""
    with path.open("rb") as file:
        return view_rest(file)


def allow_gaps(descriptor: int) -> None:
    """Prepare a new file for writes in any order. NTFS would first fill each gap with zeros, and
    so write much of the file twice. Other file systems leave gaps anyway, or cannot."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        with contextlib.suppress(OSError):  # FAT has no sparse files
            windows_files.make_sparse(descriptor)


def sync_file(descriptor: int) -> None:
    """Flush the contents of a file that is open for writing to the disk."""
    if sys.platform == "darwin":
        import fcntl

        # Apple's fsync leaves the data in the drive's cache. F_FULLFSYNC does not, but some file
        # systems lack it. Then fall back to fsync, unless the disk has failed or is full.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno in (errno.EIO, errno.ENOSPC, errno.EDQUOT):
                raise
    os.fsync(descriptor)


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries to the disk, so that a new or renamed file survives a power cut.

    Some network and FUSE file systems cannot do that. This then only warns, and the write counts as
    done, as in SQLite.
    """
    if sys.platform == "win32":
        from gossipd.system import windows_files

        windows_files.sync_folder(folder)
    else:
        try:
            _sync_path(folder, os.O_RDONLY)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS):
                raise
            _warn_of_unsynced(folder)


def _warn_of_unsynced(folder: Path) -> None:
    import logging  # only here, so that commands start quickly

    if (device := folder.stat().st_dev) not in _unsynced_devices:
        _unsynced_devices.add(device)
        logging.getLogger("gossipd").warning(
            "the file system of %s refuses to flush a folder (fsync), so a power cut may lose the"
            " newest files there; a local disk is safer",
            folder,
        )


def is_disk_full(error: OSError) -> bool:
    """Whether an error means that the disk, or this user's share of it, has no room."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


def replace(source: Path, target: Path) -> None:
    """Rename a file or folder. A file at `target` is replaced; a folder must not be there."""
    if sys.platform == "win32" and target.is_dir():  # Windows would say "access denied"
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(target))
    _retry_while_in_use(lambda: source.replace(target))


def remove(path: Path) -> None:
    """Delete a file, if it exists."""
    _retry_while_in_use(lambda: path.unlink(missing_ok=True))


def remove_tree(folder: Path, *, ignore_errors: bool = False) -> None:
    """Delete a folder with all in it, like `shutil.rmtree`."""
    try:
        _retry_while_in_use(lambda: _remove_tree_once(folder))
    except OSError:
        if not ignore_errors:
            raise
        shutil.rmtree(folder, ignore_errors=True)  # delete as much as possible


def link_or_copy(source: Path, target: Path) -> None:
    """Create a hard link to `source`, or a copy where links are impossible. Use this only for a
    file that never changes.
    """
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


def open_no_link(path: Path, flags: int) -> int:
    """Open a file in binary mode, and return its descriptor. A symbolic link raises ELOOP, and a
    named pipe does not block.

    A new file is given to the owner of its folder. Otherwise a command that root runs would create
    a file that the owner cannot open.
    """
    if sys.platform == "win32":
        if path.is_symlink():
            raise OSError(errno.ELOOP, "it is a symbolic link", str(path))
        return os.open(path, flags | os.O_BINARY)  # it inherits the folder's ACL
    else:
        descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        if flags & os.O_CREAT:
            # Only root may change the owner, and only root needs to.
            with contextlib.suppress(OSError):
                os.fchown(descriptor, path.parent.stat().st_uid, -1)
        return descriptor


def check_writable(folder: Path) -> None:
    """Raise the error that creating a file in a folder would raise."""
    if sys.platform == "win32":
        # `tempfile` cannot be used on Windows. It asks `os.access`, which ignores ACLs, and so it
        # would try two billion names in a folder that is not writable.
        probe = folder / f".{os.urandom(6).hex()}.part"
        os.close(os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_TEMPORARY))
    else:
        import tempfile

        tempfile.TemporaryFile(dir=folder).close()


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read up to `size` bytes at an offset, from any thread. The file's position may change."""
    if sys.platform == "win32":
        with _SEEKING:
            os.lseek(descriptor, offset, os.SEEK_SET)
            return os.read(descriptor, size)
    else:
        return os.pread(descriptor, size, offset)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write at an offset, from any thread, and return the number of bytes written. The file's
    position may change.
    """
    if sys.platform == "win32":
        with _SEEKING:
            os.lseek(descriptor, offset, os.SEEK_SET)
            return os.write(descriptor, data)
    else:
        return os.pwrite(descriptor, data, offset)


def changed_ns(path: Path, status: os.stat_result) -> int:
    """Return the time of a file's last change in nanoseconds, even if a program has set the file's
    mtime back. `status` is the file's `stat` result.
    """
    if sys.platform == "win32":  # on Windows, ctime is the time of creation
        from gossipd.system import windows_files

        changed = windows_files.changed_ns(path)
        return changed if changed > 0 else status.st_mtime_ns
    else:
        return status.st_ctime_ns


def read_only_uri(database: Path) -> str:
    """Return the URI with which SQLite opens a database only to read it."""
    location = database.absolute().as_uri().removeprefix("file://")
    # SQLite refuses a host in a URI. So a Windows network path becomes file:////server/share.
    if not location.startswith("/"):
        location = f"//{location}"
    return f"file://{location}?mode=ro"


def _remove_tree_once(folder: Path) -> None:
    try:
        shutil.rmtree(folder)
    except PermissionError:
        # Windows refuses to delete read-only files. Make them writable for the next attempt.
        if sys.platform == "win32":
            for path in (folder, *folder.rglob("*")):
                with contextlib.suppress(OSError):
                    path.chmod(stat.S_IWRITE)
        raise


def _sync_path(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        sync_file(descriptor)
    except OSError as error:
        text = f"{error.strerror}, while flushing to the disk (fsync)"
        raise OSError(error.errno, text, str(path)) from error
    finally:
        os.close(descriptor)


def _retry_while_in_use(action: Callable[[], object]) -> None:
    for delay_s in RETRY_DELAYS_S:
        try:
            action()
            return
        except OSError as error:
            if getattr(error, "winerror", None) not in IN_USE:
                raise
        time.sleep(delay_s)
    action()
