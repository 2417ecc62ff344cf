"""Keeps a copy of each file of the user that a script changes outside its mirror.

A script reaches such a file by an absolute path, for example after `Path.resolve` of a link.

Rules kept here:
- a copy is complete before any script changes the file, and the first copy is never replaced;
- a file that is younger than the comparison is a script's own, and gets no copy. Nor does one in a
  compiler's cache. A hidden folder is the user's like any other;
- a file of the user that gets no copy because of its size is noted.
"""

from __future__ import annotations

import contextlib
import filecmp
import json
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from gossipd.trial.mirror import Mirror, files_in, stamp_of

ORIGINALS_FOLDER = "originals"  # within the comparison's folder
UNCOPIED_FOLDER = "uncopied"  # beside it; has an empty file for each that was too large
# The folders that Python, Triton, CUDA and PyTorch fill again by themselves.
COMPILER_CACHES = ("__pycache__", ".triton", ".nv")
INDUCTOR_CACHE = "torchinductor_"  # the user's name follows
UNFINISHED = ".gossipd-"  # how the name of a copy begins until it is complete


@dataclass(frozen=True, slots=True)
class Originals:
    """The copies of one comparison."""

    root: Path  # they are laid out as in a mirror
    directory: Path  # the user's working directory
    began_at: float  # the Unix time at which the comparison began

    def to_text(self) -> str:
        """Encode this for an environment variable."""
        return json.dumps([str(self.root), str(self.directory), self.began_at])

    @classmethod
    def from_text(cls, text: str) -> Originals:
        """The inverse of `to_text`."""
        root, directory, began_at = json.loads(text)
        return cls(Path(root), Path(directory), began_at)

    def keep(self, file: Path) -> None:
        """Copy a file that is about to change, unless it needs no copy. Raises OSError."""
        copy = Mirror(self.root).place_of(file)
        if not copy.exists() and self._is_of_user(file):
            copy_once(file, copy)

    def note_uncopied(self, file: Path) -> None:
        """Note that a file may change although it is too large for a copy. Raises OSError."""
        if self._is_of_user(file) and not Mirror(self.root).place_of(file).exists():
            marker = Mirror(self.root.with_name(UNCOPIED_FOLDER)).place_of(file)
            marker.parent.mkdir(parents=True, exist_ok=True)
            marker.touch()

    def take_uncopied(self) -> set[Path]:
        """Return the files of `note_uncopied`, and forget them."""
        markers = Mirror(self.root.with_name(UNCOPIED_FOLDER))
        files = set()
        for marker in files_in(markers.root):
            files.add(markers.original_of(marker))
            marker.unlink()
        return files

    def _is_of_user(self, file: Path) -> bool:
        # The names of the working directory and its parents do not count.
        folders = [folder for folder in file.parents if not self.directory.is_relative_to(folder)]
        if any(is_compiler_cache(folder.name) for folder in folders):
            return False
        with contextlib.suppress(OSError):
            status = file.stat()
            is_older = min(status.st_mtime, status.st_ctime) < self.began_at
            return is_older and status.st_size > 0 and file.is_file()
        return False


def copy_once(file: Path, copy: Path) -> None:
    """Make a copy that appears whole. If several processes do that, the first copy stays."""
    copy.parent.mkdir(parents=True, exist_ok=True)
    unfinished = copy.with_name(f"{UNFINISHED}{os.getpid()}")
    try:
        shutil.copy2(file, unfinished)
        _put_in_place(unfinished, copy)
    finally:
        unfinished.unlink(missing_ok=True)


def _put_in_place(unfinished: Path, copy: Path) -> None:
    try:
        os.link(unfinished, copy)  # unlike a rename, this replaces nothing
    except OSError:  # another process was faster, or the file system has no hard links
        if not copy.exists():
            unfinished.rename(copy)


def changed_files(root: Path) -> Iterator[tuple[Path, Path]]:
    """Yield each changed or deleted file with its copy, and delete the other copies in `root`."""
    for copy in files_in(root):
        file = Mirror(root).original_of(copy)
        if copy.name.startswith(UNFINISHED) or _is_unchanged(file, copy):
            with contextlib.suppress(OSError):
                copy.unlink()
        else:
            yield file, copy


def _is_unchanged(file: Path, copy: Path) -> bool:
    # Compare the content too, because a write to a memory map does not always change the time.
    try:
        return stamp_of(file) == stamp_of(copy) and filecmp.cmp(file, copy, shallow=False)
    except OSError:
        return False


def is_compiler_cache(folder_name: str) -> bool:
    return folder_name in COMPILER_CACHES or folder_name.startswith(INDUCTOR_CACHE)
