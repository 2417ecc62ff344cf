"""Finds the pictures in class folders. Each other file is counted with a reason (`left_out`).

NO_MESSAGE is false in a condition, and means that there is no reason to leave a file out.

Rules kept here:
- each version of the preparation keeps its own list of files, because another list would change
  which records an existing job holds out. Versions 1 and 2 select by the ending, and follow no
  symbolic link to a folder;
- version 3 follows symbolic links, but never to a folder that contains the data or the link. A
  picture that several links lead to is used once, at its real path if that is among them;
- only headers are read. A damaged picture stays in the list, so that the error names it when it is
  read.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from gossipd.inputs.picture_files import dicom, formats
from gossipd.inputs.pictures import PictureDamaged, PictureRefused, opened
from gossipd.inputs.preparation import AS_STORED, BY_RECORD
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.data.disk import left_out as reasons
from learner.data.disk.left_out import FILE, FOLDER, IN_PART, LINK, LeftOut

# Operating systems leave these beside pictures. They count as hidden, like names that begin with a
# dot.
SYSTEM_FOLDERS = ("__macosx", "@eadir", "$recycle.bin", "system volume information", "lost+found")
SYSTEM_FILES = ("thumbs.db", "desktop.ini")
# Formats that cannot hold several pictures, like the pages of a TIFF, and so need not be opened.
ONE_PAGE = (".jpg", ".jpeg", ".jpe", ".jfif", ".bmp", ".ppm", ".pgm", ".pnm")
# The default remedy for a picture that "is read only with data.preparation = 3".
NEWER_JOB = "submit the job with it"


@dataclass(frozen=True, slots=True)
class Listing:
    """The result of `listed`."""

    pictures: list[list[Path]]  # the sorted pictures of each requested folder
    ids: dict[Path, dicom.Ids] = field(default_factory=dict)  # from the headers of DICOM files
    left_out: LeftOut = field(default_factory=LeftOut)


@dataclass(frozen=True, slots=True)
class _Entry:
    """A file, folder or symbolic link that the walk has found."""

    path: Path
    real: str  # the path with all symbolic links resolved
    folder_index: int | None  # of the class folder that it is in; None if it is in none
    what: str = FILE  # FILE, FOLDER or LINK
    is_hidden: bool = False
    problem: Message = NO_MESSAGE  # if set, why it was not entered or read


def listed(
    root: Path,
    folders: Sequence[Path],
    *,
    preparation: int,
    white: float = 0.0,
    advice: str = NEWER_JOB,
) -> Listing:
    """List the pictures in each of the class `folders`, which are `root` itself or are below it.

    `white` is 0 for the format's default. `advice` says what to do about pictures that only a newer
    version of the preparation reads.
    """
    # Versions 1 and 2 choose their pictures here, and the walk below only counts the other files.
    # From version 3 on, the walk chooses the pictures.
    is_old = preparation < BY_RECORD
    listing = Listing([_by_ending(folder, preparation) if is_old else [] for folder in folders])
    chosen_by_ending = {file for files in listing.pictures for file in files}
    used_real_paths: set[str] = set()
    outside_or_hidden: list[_Entry] = []
    for entry in _walk(root, folders):
        file = entry.path
        if file in chosen_by_ending:
            # An old version uses this file even if the current one would refuse it, for example for
            # having several pages. Report that it is read only in part.
            used_real_paths.add(entry.real)
            if not entry.problem and (refusal := _refusal(file, white)):
                listing.left_out.add(file, refusal, verdict=IN_PART)
        elif entry.problem:
            listing.left_out.add(file, entry.problem, what=entry.what)
        elif entry.folder_index is None or entry.is_hidden:
            # Decide after the walk: a symbolic link in a class folder may lead to this file.
            outside_or_hidden.append(entry)
        elif is_old:
            listing.left_out.add(file, _why_unused_by_old_version(file, advice))
        elif reason := _why_unused(file, white, listing.ids):
            listing.left_out.add(file, reason)
        else:
            used_real_paths.add(entry.real)
            listing.pictures[entry.folder_index].append(file)
    parents = {folder.parent for folder in folders} | {root}
    for entry in outside_or_hidden:
        if entry.real not in used_real_paths:
            listing.left_out.add(entry.path, _why_outside_or_hidden(entry, parents))
    for files in listing.pictures:
        # Compare the paths' components as strings, because Windows' paths ignore case.
        files.sort(key=lambda file: file.parts)
    return listing


def is_picture(file: Path) -> bool:
    """Whether a file is a picture, judged by its ending, or else by its first bytes."""
    try:
        return file.suffix.lower() in formats.SUFFIXES or (
            file.is_file() and bool(formats.format_of(file))
        )
    except OSError:
        return False


def ids_of(file: Path) -> dicom.Ids | None:
    """The ids in a DICOM header. None if the file is not DICOM, or is damaged."""
    try:
        return dicom.ids_of(file) if formats.format_of(file) == formats.DICOM else None
    except (OSError, PictureDamaged):
        return None


def _by_ending(folder: Path, preparation: int) -> list[Path]:
    """List pictures by their ending, as versions 1 and 2 do. Version 2 skips files such as
    "._scan.png", in which macOS keeps metadata."""
    files = folder.rglob("*")
    if preparation == AS_STORED:
        return [file for file in files if file.suffix.lower() in formats.FIRST_SUFFIXES]
    return [f for f in files if f.suffix.lower() in formats.SECOND_SUFFIXES and f.name[0] != "."]


def _why_unused(file: Path, white: float, ids: dict[Path, dicom.Ids]) -> Message:
    """Return why a file is not used, or NO_MESSAGE. Adds the ids of a DICOM file to `ids`."""
    has_picture_ending = file.suffix.lower() in formats.SUFFIXES
    try:
        file_format = formats.format_of(file)
        if not has_picture_ending and (reason := reasons.by_suffix(file)) != reasons.UNKNOWN:
            return reason
        if not has_picture_ending and not file_format:
            return reasons.UNKNOWN
        if file_format != formats.DICOM:
            return _refusal(file, white, file_format)
        formats.check_decoder(file_format)
        ids[file] = dicom.ids_of(file)
    except PermissionError:
        return reasons.FORBIDDEN
    except PictureRefused as refusal:
        return Message.of(refusal)
    except (PictureDamaged, OSError):
        pass  # a damaged picture stays in the list
    return NO_MESSAGE


def _refusal(file: Path, white: float, file_format: str = "") -> Message:
    """Return why an intact picture is refused, such as for having several pages, or NO_MESSAGE.
    If the `file_format` is not given, an ending in ONE_PAGE is trusted."""
    if not file_format and file.suffix.lower() in ONE_PAGE:
        return NO_MESSAGE
    try:
        with opened(file, white=white):
            return NO_MESSAGE
    except PictureDamaged as error:
        # PictureRefused is a subclass of PictureDamaged. Only a refused picture is left out.
        return Message.of(error) if isinstance(error, PictureRefused) else NO_MESSAGE


def _why_unused_by_old_version(file: Path, advice: str) -> Message:
    suffix = file.suffix.lower()
    if (reason := reasons.by_suffix(file)) != reasons.UNKNOWN:
        return reason
    try:
        file_format = formats.format_of(file)
    except OSError:
        return reasons.FORBIDDEN
    if not file_format and suffix not in formats.SUFFIXES:
        return reasons.UNKNOWN
    # The file is a picture that a newer version would read. If even version 1 knows its ending, it
    # was skipped because it is behind a symbolic link to a folder.
    what = file_format or ("a linked folder" if suffix in formats.FIRST_SUFFIXES else suffix)
    return Message(
        f"{what} is read only with data.preparation = {BY_RECORD}",
        Remedy(advice, page="save the pictures as PNG"),
        page=f"{what} is not read in this study",
    )


def _why_outside_or_hidden(entry: _Entry, parents: set[Path]) -> Message:
    """`parents` are the folders that directly contain class folders."""
    if entry.is_hidden:
        return reasons.HIDDEN
    if not is_picture(entry.path):
        return reasons.by_suffix(entry.path)
    return reasons.BESIDE_CLASSES if entry.path.parent in parents else reasons.BESIDE_SPLIT_FOLDERS


def _walk(root: Path, folders: Sequence[Path]) -> Iterator[_Entry]:
    """Yield all files, and the folders and symbolic links that cannot be entered.

    The walk is depth-first. Links are followed only when no other entry waits, so that a picture is
    found at its real path before it is found through a link.
    """
    folder_indices = {folder: folder_index for folder_index, folder in enumerate(folders)}
    # Outside the class folders, a link to a folder is followed only if it is a class folder or a
    # split folder itself.
    class_and_split_folders = {*folders, *(folder.parent for folder in folders)}
    top = os.path.realpath(root)
    waiting = [_Entry(root, top, folder_indices.get(root), FOLDER)]
    links: deque[_Entry] = deque()
    # For each real path: the index of the class folder in which it was first found.
    first_found_in: dict[str, int] = {}
    while waiting or links:
        entry = waiting.pop() if waiting else _followed(links.popleft(), top)
        # A file or folder that was found before, on another path, is only reported.
        if entry.folder_index is not None and not entry.is_hidden and not entry.problem:
            if (first := first_found_in.get(entry.real)) is not None:
                duplicate_reason = (
                    reasons.TWICE if first == entry.folder_index else reasons.OTHER_CLASS
                )
                yield _Entry(
                    entry.path, entry.real, entry.folder_index, LINK, problem=duplicate_reason
                )
                continue
            first_found_in[entry.real] = entry.folder_index
        if entry.what == FILE or entry.problem:
            yield entry
            continue
        try:
            with os.scandir(entry.path) as inside:
                children = [
                    _child(entry, dir_entry, folder_indices)
                    for dir_entry in sorted(inside, key=os.fspath)
                ]
        except OSError as error:
            why = _why_unlistable(entry, error)
            yield _Entry(entry.path, entry.real, entry.folder_index, FOLDER, problem=why)
            continue
        for child in children:
            if child.what != LINK:
                continue
            if child.is_hidden:
                yield _Entry(child.path, child.real, child.folder_index, is_hidden=True)
            elif (
                child.folder_index is None
                and child.path not in class_and_split_folders
                and os.path.isdir(child.path)
            ):
                yield _Entry(
                    child.path, child.real, None, LINK, problem=reasons.BESIDE_SPLIT_FOLDERS
                )
            else:
                links.append(child)
        # `waiting` is a stack, so the reversed children are taken in sorted order.
        waiting += [child for child in reversed(children) if child.what != LINK]


def _why_unlistable(folder: _Entry, error: OSError) -> Message:
    if folder.is_hidden:  # it would not be used anyway
        return reasons.HIDDEN
    return reasons.FORBIDDEN if isinstance(error, PermissionError) else Message(str(error.strerror))


def _child(parent: _Entry, dir_entry: os.DirEntry[str], folder_indices: dict[Path, int]) -> _Entry:
    """Make the entry for one name in the folder `parent`. A link is not resolved yet."""
    path = parent.path / dir_entry.name
    name = dir_entry.name.lower()
    what = LINK if _is_link(dir_entry) else FOLDER if dir_entry.is_dir() else FILE
    folder_index = (
        parent.folder_index if what == FILE else folder_indices.get(path, parent.folder_index)
    )
    is_hidden = parent.is_hidden or name[0] == "." or name in (*SYSTEM_FOLDERS, *SYSTEM_FILES)
    problem = reasons.NO_FILE if what == FILE and not dir_entry.is_file() else NO_MESSAGE
    return _Entry(
        path, os.path.join(parent.real, dir_entry.name), folder_index, what, is_hidden, problem
    )


def _is_link(entry: os.DirEntry[str]) -> bool:
    """Check for a symbolic link, or for a junction of Windows, which `is_symlink` misses."""
    try:
        return entry.is_symlink() or (entry.is_dir() and bool(os.readlink(entry)))
    except (OSError, ValueError):
        return False


def _followed(link: _Entry, top: str) -> _Entry:
    """Resolve a symbolic link to an entry for its target. `top` is the real path of the whole data
    folder.
    """
    real = os.path.realpath(link.real)
    if os.path.isfile(real):
        return _Entry(link.path, real, link.folder_index)
    problem = NO_MESSAGE
    if not os.path.isdir(real):
        problem = reasons.NO_FILE if os.path.exists(real) else _why_missing(real)
    elif Path(top).is_relative_to(real) or Path(link.real).is_relative_to(real):
        # The target contains the data folder or the link itself, so the walk would never end.
        problem = reasons.LOOP
    return _Entry(link.path, real, link.folder_index, LINK if problem else FOLDER, problem=problem)


def _why_missing(real: str) -> Message:
    """Tell a broken link from a forbidden target. `os.path.exists` is false for both."""
    try:
        os.stat(real)
    except PermissionError:
        return reasons.FORBIDDEN
    except OSError:
        pass
    return reasons.BROKEN
