"""Finds the files that a column of pictures names, and recognises such a column for a draft.

A cell is a path, either absolute or relative to the table's folder. It may also be just a file's
name, with or without its extension, if exactly one picture up to DEPTH folders below the table has
that name.

A table that was uploaded through the page can name only files of the same upload.
"""

from __future__ import annotations

import functools
import os
import re
import unicodedata
from collections import Counter
from pathlib import Path

from gossipd.inputs.columns import NONE, is_missing
from gossipd.inputs.picture_files.formats import SUFFIXES
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.system.names import is_name
from learner.data.disk import masks
from learner.data.disk.left_out import FOR_SCRIPTS, by_suffix
from learner.data.disk.listing import is_picture
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table, missing
from learner.job.columns import Column
from learner.job.data_sources import upload_with

DEPTH = 2
# A predicted column with this many rows for each value, on average, has classes and not files, even
# if its values look like file names ("alarm.wav").
MIN_ROWS_PER_CLASS = 3
SAMPLED = 50  # the number of cells that decide whether a column names files
# Cells without a file extension are looked up only if the heading matches one of these. Numbers are
# looked up only if it matches OF_FILES.
OF_FILES = re.compile(r"image|img|picture|photo|foto|bild|scan|file|datei|path|dicom", re.I)
OF_IDS = re.compile(r"id(?![a-z])|name", re.I)
WHERE = Remedy(
    "write paths from the table's folder, or put the table beside the pictures. Code that a job"
    " brings needs their folder in learner.code_reads",
    page="choose a folder that has both the table and the pictures",
)
NOT_FOUND = Message(
    "many of the pictures that it names are not found",
    Remedy("write paths from the table's folder", page=WHERE.page),
)


class Finder:
    """Finds the files that the cells of a table name, starting from the table's folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._upload = upload_with(folder)  # the upload's folder; None if it is no upload

    def path(self, cell: str) -> str:
        """The absolute path of the file that a cell names, or ''."""
        written = cell.strip().replace("\\", "/")
        if not _has_value(written) or "\0" in written:
            return ""
        # A path that begins with the folder's own name may also be relative to the parent folder.
        candidates = [self._folder / os.path.expanduser(written)]
        if written.startswith(f"{self._folder.name}/"):
            candidates.append(self._folder.parent / written)
        if self._upload is not None:
            # An uploaded table must not reach files outside its upload, for example with "..".
            normalized = (Path(os.path.normpath(candidate)) for candidate in candidates)
            candidates = [
                candidate for candidate in normalized if _is_inside(candidate, self._upload)
            ]
        for candidate in candidates:
            if os.path.isfile(candidate):
                return str(candidate)
        # It is no path of a file, so try it as a name. Systems encode accents differently, and NFC
        # makes them equal.
        return self._by_name.get(unicodedata.normalize("NFC", written), "")

    @functools.cached_property
    def _by_name(self) -> dict[str, str]:
        """The pictures' paths, by all names that a cell may use: "a/b.png" has the keys "a/b.png",
        "a/b", "b.png" and "b". The value is '' if several pictures have that key.
        """
        paths: dict[str, str] = {}
        for folder, inner, files in os.walk(self._folder, followlinks=True):
            parts = Path(folder).relative_to(self._folder).parts
            # This keeps os.walk out of hidden folders, and out of those below DEPTH.
            inner[:] = [name for name in inner if name[0] != "." and len(parts) < DEPTH]
            for file in (file for file in files if file.lower().endswith(SUFFIXES)):
                for start in range(len(parts) + 1):
                    end = unicodedata.normalize("NFC", "/".join([*parts[start:], file]))
                    for name in (end, end.rpartition(".")[0]):
                        paths[name] = "" if name in paths else os.path.join(folder, file)
        return paths


def located(table: Table, cells: Cells) -> tuple[Cells, Message, bool]:
    """Look up the files that the cells name.

    Returns the absolute paths ('' if there is no file), a message about files that are not found,
    and whether those are too many. The message quotes no path, because a path may name a patient.
    """
    paths = cells.written.with_texts(Finder(table.folder).path)
    is_named = ~missing(cells)
    if not (lost := paths.rows_with([""]) & is_named).any():
        return paths, NO_MESSAGE, False
    message = Message(
        f"{lost.sum():,} of {is_named.sum():,} pictures are not found, or several files have their"
        f" name ({table.places(lost)})",
        WHERE,
    )
    return paths, message, bool(lost.sum() > (1 - MOSTLY) * is_named.sum())


def files_in(paths: Cells) -> list[Path]:
    """Return the distinct files of a column that `located` has resolved."""
    return [Path(text) for text in paths.counts if text]


def recognised(table: Table, name: str, *, is_predicted: bool) -> tuple[Column, Message] | None:
    """If a column's cells name files, return how a job should describe the column, and a comment
    for the owner. Otherwise return None.
    """
    cells = table.columns[name]
    heading_suggests_files = OF_FILES.search(name) is not None
    if cells.numbers is not None and (is_predicted or not heading_suggests_files):
        return None
    texts = cells.texts or cells.written.texts
    sampled_texts = [
        text.strip() for text in texts[:: len(texts) // SAMPLED + 1] if _has_value(text)
    ]
    are_classes = is_predicted and len(texts) <= len(cells) / MIN_ROWS_PER_CLASS
    if not sampled_texts or are_classes:
        return None
    # Leave the column out if most cells name files of a type that only a user's own script can
    # read. `file_type` is a message that describes that type. Cells with "@" are excluded, because
    # the end of an e-mail address may look like a file's extension.
    file_type, count = Counter(by_suffix(Path(text)) for text in sampled_texts).most_common(1)[0]
    if (
        file_type in FOR_SCRIPTS
        and 2 * count > len(sampled_texts)
        and not any("@" in text for text in sampled_texts)
    ):
        return Column("left out"), file_type
    # Without extensions, pictures need a heading that suggests them, and mostly distinct cells.
    with_extension = sum(text.lower().endswith(SUFFIXES) for text in sampled_texts)
    have_extensions = 2 * with_extension > len(sampled_texts)
    may_be_names = (heading_suggests_files or OF_IDS.search(name)) and 2 * len(texts) > len(cells)
    if not have_extensions and (is_predicted or not may_be_names):
        return None
    # Pictures that are to be predicted are probably segmentation masks.
    if is_predicted:
        return Column("left out"), masks.MASKS.prefixed("it names pictures, such as the ")
    # If the files are not found, tell the owner only if the column clearly names files.
    paths, _, are_many_lost = located(table, cells)
    files = files_in(paths)
    if are_many_lost or not any(map(is_picture, files[:SAMPLED])):
        return (Column("left out"), NOT_FOUND) if have_extensions or len(files) > SAMPLED else None
    # Masks must not be inputs. They show in their names, and in flat areas of a few colours.
    if masks.NAME.search(f"{name} {sampled_texts[0]}") and masks.are_flat(files):
        return Column("left out"), masks.MASKS
    # `flag` adds an input that says that the picture is missing, if some rows have none.
    column = Column("picture", flag="" in paths.counts)
    return column, Message("files, found from the table's folder")


def _is_inside(path: Path, folder: Path) -> bool:
    """Whether the path is below the folder, and has only valid file names from there on."""
    return path.is_relative_to(folder) and all(map(is_name, path.relative_to(folder).parts))


def _has_value(text: str) -> bool:
    return not is_missing(text) and text.lower() != NONE
