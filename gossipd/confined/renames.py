"""Lets confined code move a file into another folder, also with Landlock's first version.

That version (Linux 5.13 to 5.18) refuses each such rename with EXDEV, as if the folders were on
different disks. Triton stores its kernels that way, and other caches do too. So `os.rename` and
`os.replace` fall back on a copy, as `mv` does. Readers still find the old target or the whole new
one.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import secrets
import shutil
from collections.abc import Callable
from typing import Any

Rename = Callable[..., None]


def adapt() -> None:
    """Give the fallback to the two functions of `os`, and so to `pathlib`."""
    os.rename = _with_fallback(os.rename)  # noqa: TID251
    os.replace = _with_fallback(os.replace)  # noqa: TID251


def _with_fallback(rename: Rename) -> Rename:
    @functools.wraps(rename)
    def rename_or_copy(src: Any, dst: Any, **folders: int | None) -> None:
        try:
            rename(src, dst, **folders)
        except OSError as error:
            has_descriptors = any(folder is not None for folder in folders.values())
            if error.errno != errno.EXDEV or has_descriptors:
                raise
            _move(rename, os.path.abspath(os.fsdecode(src)), os.path.abspath(os.fsdecode(dst)))

    return rename_or_copy


def _move(rename: Rename, source: str, target: str) -> None:
    """Copy a file or a folder to beside its target, rename it there, and remove the source."""
    rename(source, source)  # changes nothing, and fails if the source may not be removed
    copy = os.path.join(os.path.dirname(target), f".moving-{secrets.token_hex(8)}")
    try:
        _copy(source, copy)
        rename(copy, target)
    except OSError:
        with contextlib.suppress(OSError):
            _remove(copy)
        raise
    _remove(source)


def _copy(source: str, target: str) -> None:
    """Create each copy with its mode, because the sandbox allows no `chmod`."""
    mode = os.stat(source).st_mode
    if os.path.isdir(source):
        os.mkdir(target, mode)
        for name in os.listdir(source):
            _copy(os.path.join(source, name), os.path.join(target, name))
        return
    with_mode = functools.partial(os.open, mode=mode)
    with open(source, "rb") as original, open(target, "xb", opener=with_mode) as copy:
        shutil.copyfileobj(original, copy)


def _remove(path: str) -> None:
    if os.path.isdir(path):
        shutil.rmtree(path)
    else:
        os.remove(path)
