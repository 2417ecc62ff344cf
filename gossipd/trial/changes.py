"""Decides what must happen before a script changes a path, so that the user's files stay safe.

Two watchers report the changes: `writes` within the script's process, and on Linux the kernel
(`learner.sandbox.file_changes`). Both may report the same change; the second then finds nothing to
do.

Rules kept here:
- within a mirror, each link on the path is replaced by a copy first (`Mirror.detach`);
- outside, the user's file is copied first (`originals`);
- memory maps and databases are often opened for writing, but only read. A file that is too large
  to copy for each owner therefore gets one *shared copy*. Once a script has written into that,
  later ones get their own.
"""

from __future__ import annotations

import enum
import filecmp
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from gossipd.trial.mirror import MAX_COPIED_BYTES, Mirror, files_in, stamp_of
from gossipd.trial.originals import UNFINISHED, Originals, copy_once

SHARED_FOLDER = "shared"  # beside the folder of the originals, and laid out like it
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC  # an `open` without them only reads
# Above this size, a file outside the mirror that is opened to UPDATE is taken for a data set, and
# gets a note in place of a copy. So does one that would take most of the free space.
MAX_UNSURE_BYTES = 2 << 30


class Change(enum.Enum):
    """What a script is about to do with a path."""

    # These follow a link at the path's end.
    OVERWRITE = enum.auto()  # discard the file's content
    # Change its content, or its time: `Originals` knows the user's files by their age.
    EDIT = enum.auto()
    UPDATE = enum.auto()  # open it for both reading and writing
    OTHER = enum.auto()  # anything that leaves the content of files as it is, such as chmod
    # These change only a folder's entry.
    ADD = enum.auto()
    REMOVE = enum.auto()  # also either side of a renaming

    @classmethod
    def of_open(cls, flags: int) -> Change | None:
        """Return the change of an `open` with these flags; None if it only reads."""
        if not flags & WRITING:
            return None
        if flags & os.O_TRUNC:
            return cls.OVERWRITE
        return cls.UPDATE if flags & (os.O_RDWR | os.O_APPEND) == os.O_RDWR else cls.EDIT


def before_change(
    path: Path, change: Change, mirror: Mirror | None, originals: Originals | None
) -> Path | None:
    """Prepare for the change of an absolute path. Returns the real path if the change is outside
    the mirror, and otherwise None. Raises OSError; the script must not make the change then.
    """
    if "__pycache__" in path.parts or (change is Change.ADD and os.path.lexists(path)):
        return None
    if mirror is not None:
        mirror.detach(path.parent)
        is_shared = change is Change.UPDATE and originals and _share(path, mirror, originals)
        if not is_shared and change not in (Change.ADD, Change.REMOVE):
            mirror.detach(path, keeps_content=change is not Change.OVERWRITE)
    path = path.parent.resolve() / path.name  # if the last name is a link, it is not followed
    if mirror is not None and path.is_relative_to(mirror.root):
        return None
    if originals is not None:
        _keep_originals(path, change, originals)
    return path


def _keep_originals(path: Path, change: Change, originals: Originals) -> None:
    """Copy the files that a change may destroy, or note one that is too large for that."""
    own_folder = originals.root.parent  # the comparison's
    files = endangered(path, change)
    if change is Change.UPDATE and os.path.isfile(path):
        has_room = 2 * path.stat().st_size <= shutil.disk_usage(own_folder).free
        if not (files and has_room):
            if not path.resolve().is_relative_to(own_folder):
                originals.note_uncopied(path.resolve())
            return
    for file in files:
        if not file.is_relative_to(own_folder):
            originals.keep(file)


def endangered(path: Path, change: Change) -> list[Path]:
    """Return the files whose content a change may destroy."""
    if change is Change.UPDATE and os.path.isfile(path) and path.stat().st_size > MAX_UNSURE_BYTES:
        return []
    if change in (Change.OVERWRITE, Change.EDIT, Change.UPDATE):
        return [Path(os.path.realpath(path))]
    return files_in(path) if change is Change.REMOVE else []


def _share(path: Path, mirror: Mirror, originals: Originals) -> bool:
    """If `path` is a link of the mirror to a large file, let it lead to that file's shared copy.
    Returns whether it does now.
    """
    if not (path.is_symlink() and path.is_file()):
        return False
    # Follow the script's own links, to the last one within the mirror.
    link = path.parent.resolve() / path.name
    while (step := link.parent / link.readlink()).parent == link.parent and step.is_symlink():
        link = step
    source = link.resolve()
    shared = Mirror(originals.root.with_name(SHARED_FOLDER))
    if source.is_relative_to(shared.root):
        return True
    leads_out = link.is_relative_to(mirror.root) and not source.is_relative_to(mirror.root)
    if not leads_out or source.stat().st_size <= MAX_COPIED_BYTES:
        return False
    copy = shared.place_of(source)
    if not copy.exists():
        copy_once(source, copy)
    if stamp_of(copy) != stamp_of(source):  # another owner has written into it
        return False
    new_link = link.with_name(f"{UNFINISHED}{os.getpid()}")
    new_link.symlink_to(copy)
    new_link.replace(link)
    return True


def written_shared_copies(root: Path) -> Iterator[Path]:
    """Yield each file whose shared copy in `root` was written into, and delete the other copies."""
    for copy in files_in(root):
        source = Mirror(root).original_of(copy)
        # Compare the content, because a write to a memory map does not always change the time.
        is_whole = not copy.name.startswith(UNFINISHED)
        if is_whole and source.is_file() and not filecmp.cmp(source, copy, shallow=False):
            yield source
        else:
            copy.unlink()
