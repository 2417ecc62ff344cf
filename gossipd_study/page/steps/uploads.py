"""The files that the owner has chosen in the browser, as copies in the data directory.

A browser tells no paths, so the page sends the content. It names an upload by an id, and therefore
cannot name any other file of this machine.

Rules kept here:
- an upload is one file or one folder, below a folder with its id that only the owner can read;
- uploads hold records, so backups leave them out, as they do all data.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from gossipd.messages import Message
from gossipd.quantities import counted
from gossipd.system import names
from gossipd.system.files import remove_tree

FOLDER = "uploads"
ID = re.compile(r"[0-9a-f]{32}")
MAX_DEPTH = 32
MAX_NAME_BYTES = 255
# The folder of an upload, in an absolute path or a data source.
POSIX_UPLOAD = r"/(?:[^/\n:;]+/)*?uploads/[0-9a-f]{32}/"
WINDOWS_UPLOAD = r"(?:[A-Za-z]:|\\)\\++(?:[^\\\n:;]+\\++)*?uploads\\++[0-9a-f]{32}\\++"
UPLOAD = re.compile(rf"(?:csv:|folder:)?(?<![^\s(:'\"])(?:{POSIX_UPLOAD}|{WINDOWS_UPLOAD})")


class NoUpload(Exception):
    """An id or a name is not that of an upload. The message is for the owner."""


class Uploads:
    """The uploads of a data directory."""

    def __init__(self, data_dir: Path) -> None:
        self.folder = data_dir.absolute() / FOLDER

    def path(self, upload: str) -> Path:
        """The uploaded file, or the uploaded folder. Raises NoUpload."""
        files = list(self._folder_of(upload).glob("*"))
        if len(files) != 1:
            raise NoUpload("The file has not arrived, or is gone. Choose it again.")
        return files[0]

    def place(self, upload: str, name: str) -> Path:
        """Where the file with this relative path belongs. Raises NoUpload, OSError."""
        parts = name.split("/")
        if len(parts) > MAX_DEPTH or not all(map(_is_name, parts)):
            raise NoUpload(f"The name {name[:200]!r} cannot be used. Rename the file.")
        folder = self._folder_of(upload)
        if excess := names.excess_length(folder.joinpath(*parts)):
            raise NoUpload(
                f"The path of {name[:300]!r} is too long for Windows in gossipd's folder. Shorten"
                f" its names by {counted(excess, 'character')}, or ask IT to enable long paths"
                " (LongPathsEnabled) and to restart gossipd."
            )
        if any(other.name != parts[0] for other in folder.glob("*")):
            raise NoUpload("Choose one file or one folder.")
        place = folder
        for part in parts:
            place /= part
            if names.is_alias(place):  # two classes or patients would become one
                raise NoUpload(
                    f"This computer cannot tell {part!r} from another name in the same folder."
                    " Rename one of them."
                )
        return place

    def remove(self, upload: str) -> None:
        """Delete an upload, if it exists. Raises NoUpload for a text that is no id."""
        remove_tree(self._folder_of(upload), ignore_errors=True)

    def _folder_of(self, upload: str) -> Path:
        if not ID.fullmatch(upload):
            raise NoUpload("The id of an upload has 32 hexadecimal digits. Choose the file again.")
        return self.folder / upload


def leaves_upload(sheet: str) -> bool:
    """Whether FILE#SHEET could be read as a path to another folder."""
    return ".." in sheet.replace(os.sep, "/").split("/")


def without_paths(text: str) -> str:
    """Shorten the paths of uploads to the names by which the owner knows the files."""
    return UPLOAD.sub("", text)


def page_text(message: Message) -> str:
    """Return a message with its remedies, as the page shows it."""
    return without_paths(str(message.for_page()))


def _is_name(part: str) -> bool:
    return names.is_name(part) and len(part.encode()) <= MAX_NAME_BYTES
