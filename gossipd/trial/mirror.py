"""Builds a mirror, gives it its own copy of what a script changes, and prunes it afterwards.

The user's `/home/ann/project` is at `ROOT/home/ann/project`. The folders above it have links to all
their other entries, so paths with `..` work. Small files are copied, and large ones are linked.

A path in the mirror is a *place*.

A folder is either one link, or is mirrored with all its subfolders. Otherwise a script would miss
files: `os.walk` and `rglob` follow a link at which they begin, but skip the links below it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

SMALL_BYTES = 1 << 20
MAX_COPIED_BYTES = 32 << 20  # in one mirror; Python files are always copied
MAX_ENTRIES = 1000  # a larger folder stays a link until the script writes into it


class Mirror:
    """One owner's mirror. Methods raise OSError."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._copied_bytes = 0

    def place_of(self, path: Path) -> Path:
        """Return where an absolute path is in the mirror."""
        return self.root.joinpath(*path.parts[1:])

    def original_of(self, place: Path) -> Path:
        """The inverse of `place_of`."""
        return self.root.anchor / place.relative_to(self.root)

    def add_folder(self, folder: Path) -> None:
        """Mirror a folder of the user, and link what lies beside and above it."""
        # An earlier call may have put links where this one needs real folders or copies.
        for level in (*reversed(folder.parents), folder):
            place = self.place_of(level)
            if place.is_symlink():
                place.unlink()
            place.mkdir(parents=True, exist_ok=True)
            for entry in _entries(level):
                entry_place = place / entry.name
                if level == folder and entry_place.is_symlink():
                    entry_place.unlink()
                if os.path.lexists(entry_place):
                    continue
                if level == folder:
                    self.add(entry, entry_place)
                else:
                    _link(entry, entry_place)

    def add(self, source: Path, place: Path) -> None:
        """Mirror a file or folder at a place that does not exist yet. A folder is only linked if it
        is large, or if it contains this mirror, which would otherwise be copied into itself."""
        has_many_entries = any(islice(_walk(source), MAX_ENTRIES, None))
        if has_many_entries or self.root.is_relative_to(source):
            _link(source, place)
        else:
            self._add_tree(source, place)

    def _add_tree(self, source: Path, place: Path) -> None:
        if _is_real_folder(source) and self.root.is_relative_to(source):  # it holds this mirror
            place.mkdir()
            for entry in _entries(source):
                _link(entry, place / entry.name)
        elif os.path.islink(source) and source.readlink().parent == Path():
            # A link within one folder, such as last.pt → 5.pt, shall lead to the mirror's file.
            _link(source.readlink(), place)
        elif _is_real_folder(source):
            place.mkdir()
            for entry in _entries(source):
                self._add_tree(entry, place / entry.name)
        elif self._is_small_file(source):
            self._copied_bytes += source.stat().st_size
            shutil.copy2(source, place)
        else:
            _link(source, place)

    def _is_small_file(self, path: Path) -> bool:
        if os.path.islink(path) or not os.path.isfile(path) or not os.access(path, os.R_OK):
            return False
        max_bytes = min(SMALL_BYTES, MAX_COPIED_BYTES - self._copied_bytes)
        return path.suffix == ".py" or path.stat().st_size <= max_bytes

    def detach(self, path: Path, *, keeps_content: bool = True) -> None:
        """Make sure that a change of an absolute path stays within the mirror. Each link on the
        path that leads out is replaced by a mirror or copy of its target. Without `keeps_content`,
        a file's copy is empty."""
        for level in (*reversed(path.parents), path):
            if not level.is_symlink() or not level.parent.resolve().is_relative_to(self.root):
                continue
            source = level.resolve()
            if source.is_relative_to(self.root):  # the script's own link
                continue
            # Build it aside, because the script's workers may read there meanwhile.
            unfinished = level.with_name(f".gossipd-{os.getpid()}")
            if source.is_dir():
                self._add_tree(source, unfinished)
            elif source.is_file() and keeps_content:
                shutil.copy2(source, unfinished)
            elif source.is_file():
                unfinished.touch()
            else:  # a broken link, or a device
                continue
            _put_in_place(unfinished, level)

    def new_entries(self, folder: Path | None = None) -> Iterator[Path]:
        """Yield the topmost files and folders that the user does not have."""
        for entry in _entries(folder or self.root):
            if entry.is_symlink() or entry.name == "__pycache__":
                continue
            if not os.path.lexists(self.original_of(entry)):
                yield entry
            elif entry.is_dir():
                yield from self.new_entries(entry)

    def prune(self, prepared: Mirror) -> None:
        """Delete the links and the unchanged copies. A copy is of a user's file, or of one in
        `prepared`, which has the downloads that all owners share."""
        for place in reversed([self.root, *_walk(self.root)]):
            original = self.original_of(place)
            sources = original, prepared.place_of(original)
            is_needless = place.is_symlink() or place.parent.name == "__pycache__"
            with contextlib.suppress(OSError):  # a folder with written files stays
                if _is_real_folder(place):
                    place.rmdir()
                elif is_needless or stamp_of(place) in map(stamp_of, sources):
                    place.unlink()


def _put_in_place(new: Path, link: Path) -> None:
    """Replace a link, unless another process of the script has done that meanwhile."""
    try:
        if link.is_symlink():
            link.unlink(missing_ok=True)
        if not link.exists():
            new.rename(link)
    except OSError:
        if link.is_symlink() or not link.exists():
            raise
    if new.is_dir():
        shutil.rmtree(new)
    else:
        new.unlink(missing_ok=True)


def stamp_of(file: Path) -> tuple[int, int] | None:
    """Return a file's size and the time of its last change; None if there is no such file."""
    try:
        status = file.stat()
    except OSError:
        return None
    return status.st_size, status.st_mtime_ns


def files_in(path: Path) -> list[Path]:
    """List the files at or below a path, without links."""
    return [file for file in (path, *_walk(path)) if file.is_file() and not file.is_symlink()]


def _walk(folder: Path) -> Iterator[Path]:
    """Yield all that is in a folder, each subfolder before its entries. Follows no link."""
    for entry in _entries(folder) if _is_real_folder(folder) else ():
        yield entry
        yield from _walk(entry)


def _entries(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except (PermissionError, FileNotFoundError):  # the script cannot list it either
        return []


def _is_real_folder(path: Path) -> bool:
    return not os.path.islink(path) and os.path.isdir(path)


def _link(source: Path, place: Path) -> None:
    place.symlink_to(source, target_is_directory=os.name == "nt" and os.path.isdir(source))
