"""Checks file names that come from outside: from an upload, a peer or an archive.

On Windows, `..\\x` and `C:x` leave a folder, `a:b` is a stream of `a`, `aux.csv` is a device,
and `a.` is `a`. Windows and macOS ignore the case of letters, and macOS also how accents are
encoded. A name is *portable* if it means one ordinary file on all three systems.

A name that only this machine uses is checked by the rules of this system alone (`is_name`). So
Linux accepts names that Windows would refuse.
"""

from __future__ import annotations

import os
import re
import sys
import unicodedata
from collections.abc import Iterable
from pathlib import Path

IS_WINDOWS = sys.platform == "win32"
IGNORES_CASE = sys.platform in ("win32", "darwin")  # as their disks do by default
# The longest path of a Unix socket, in bytes: on all systems (macOS has the lower limit), and here.
MAX_SOCKET_PATH = 103
MAX_SOCKET_PATH_HERE = 107 if sys.platform == "linux" else MAX_SOCKET_PATH
# Windows' limits in UTF-16 units, unless an administrator has enabled long paths. A folder's path
# must leave room for a file name of 12 characters.
MAX_WINDOWS_PATH = 259
MAX_WINDOWS_FOLDER = 247

# What Windows refuses: certain characters, a final dot or space, and the names of its devices.
_FORBIDDEN = re.compile(r'[\x00-\x1f<>:"/\\|?*]|[. ]\Z')
_DEVICE = re.compile(
    r"(con|conin\$|conout\$|prn|aux|nul|(com|lpt)[0-9¹²³]) *(\.|\Z)", re.IGNORECASE
)


def is_portable(name: str) -> bool:
    """Whether a name means one file in its folder on every system."""
    return bool(name) and not _FORBIDDEN.search(name) and not _DEVICE.match(name)


def is_name(name: str) -> bool:
    """Whether a name means one file in its folder on this system."""
    if IS_WINDOWS:
        return is_portable(name)
    return name not in ("", ".", "..") and "/" not in name and "\0" not in name


def portable(name: str) -> str:
    """Make a name portable with underscores. Two different names may give the same result."""
    name = _FORBIDDEN.sub("_", name)
    return name if is_portable(name) else f"_{name}"


def inside(folder: Path, relative: str) -> Path:
    """Join `folder` and a relative path that has forward slashes. The result stays inside `folder`.

    Raises ValueError if a component of the path is not a valid file name on this system.
    """
    parts = relative.split("/")
    if not all(is_name(part) for part in parts):
        raise ValueError(f"{relative!r} is outside the folder, or no file name on this system")
    return folder.joinpath(*parts)


def is_alias(path: Path) -> bool:
    """Check whether `path` exists only because the system ignores case, so that the stored name is
    spelled differently. Raises OSError.
    """
    if not IGNORES_CASE or not path.exists():
        return False
    # Compare in one encoding of accents, which does not count as another spelling.
    stored = {unicodedata.normalize("NFD", name) for name in os.listdir(path.parent)}
    return unicodedata.normalize("NFD", path.name) not in stored


def fits_socket(path: Path, *, max_bytes: int = MAX_SOCKET_PATH) -> bool:
    """Check whether a path is short enough for a Unix socket. On Windows, the address of a local
    connection is an ordinary file, so the answer is always yes.
    """
    return IS_WINDOWS or len(os.fsencode(path)) <= max_bytes


def excess_length(file: Path) -> int:
    """Return by how many characters a file's absolute path is too long for Windows, or 0."""
    if not limits_paths():
        return 0
    file_length = len(str(file).encode("utf-16-le", "surrogatepass")) // 2
    folder_length = len(str(file.parent).encode("utf-16-le", "surrogatepass")) // 2
    return max(0, file_length - MAX_WINDOWS_PATH, folder_length - MAX_WINDOWS_FOLDER)


def limits_paths() -> bool:
    """Whether this process runs on Windows without long paths."""
    if sys.platform == "win32":
        import ctypes

        are_enabled = getattr(ctypes.WinDLL("ntdll"), "RtlAreLongPathsEnabled", None)
        if are_enabled is None:  # before Windows 10, version 1607
            return True
        are_enabled.restype = ctypes.c_ubyte
        return not are_enabled()
    else:
        return False


def folded(name: str) -> str:
    """Normalize a name's case and accents. Two names give the same result if some system treats
    them as the same file.
    """
    # `casefold` alone would keep ı apart from i, although both have the capital I.
    return unicodedata.normalize("NFD", name).upper().casefold()


def collision(names: Iterable[str]) -> tuple[str, str] | None:
    """Return two of the names that would be the same file on this system, or None."""
    if not IGNORES_CASE:
        return None
    first_names: dict[str, str] = {}
    for name in names:
        key = folded(name)
        if key in first_names:
            return first_names[key], name
        first_names[key] = name
    return None
