"""Implements `gossipctl model export FOLDER`, for `from_pretrained` of transformers or PEFT.

Rules kept here:
- files arrive in a hidden folder, and get their places only when all are whole;
- a file with other contents is replaced only with --overwrite, and the answer names it.
"""

from __future__ import annotations

import contextlib
import filecmp
import json
import os
import tempfile
from pathlib import Path
from typing import Any

from cli.transfers import RESULT, fetch_folder, write_errors
from gossipd.client import REFUSED, ControlError, Target
from gossipd.system import files

# The file by which transformers recognizes a PEFT adapter.
ADAPTER = "adapter_config.json"


def is_folder(named: str) -> bool:
    """Whether the user means a folder: one that exists, or a name that ends with a slash."""
    return named.endswith(("/", os.sep)) or Path(named).is_dir()


def export_folder(target: Target, folder: Path, *, overwrite: bool, **params: Any) -> Any:
    """Fetch the model's files from the daemon, and put them into `folder`. Raises ControlError.

    `params` go to the API's method `model.export_folder`. Returns that method's result, plus the
    keys `path` and, if any file was replaced, `replaced`.
    """
    folder = folder.absolute()
    is_new = not folder.exists()
    try:
        with write_errors(folder):
            folder.mkdir(exist_ok=True)
            files.check_writable(folder)
            with tempfile.TemporaryDirectory(prefix=".gossipctl-", dir=folder) as hidden:
                fetch_folder(target, Path(hidden), **params)
                result = json.loads((Path(hidden) / RESULT).read_text(encoding="utf-8"))
                replaced = _move(Path(hidden), folder, overwrite=overwrite)
    finally:
        if is_new:
            with contextlib.suppress(OSError):  # fails if the export has put files there
                folder.rmdir()
    return result | {"path": str(folder)} | ({"replaced": replaced} if replaced else {})


def _move(arrived: Path, folder: Path, *, overwrite: bool) -> list[str]:
    """Move the files, and return the names of those that `folder` had with other contents."""
    names = sorted(path.name for path in arrived.iterdir() if path.name != RESULT)
    there = [name for name in names if os.path.lexists(folder / name)]
    if inner := [name for name in there if (folder / name).is_dir()]:
        raise _in_the_way(f"{folder / inner[0]} is a folder; choose another place")
    if ADAPTER not in names and (folder / ADAPTER).exists():
        raise _in_the_way(
            f"{folder} has {ADAPTER}, which transformers would load too; choose another folder"
        )
    _, other, unreadable = filecmp.cmpfiles(arrived, folder, there, shallow=False)
    replaced = sorted(other + unreadable)
    if replaced and not overwrite:
        raise _in_the_way(
            f"{folder} has another {', '.join(replaced)}; choose a new folder, or add --overwrite"
        )
    for name in names:
        files.replace(arrived / name, folder / name)
    return replaced


def _in_the_way(message: str) -> ControlError:
    return ControlError(REFUSED, f"nothing was written: {message}", {"kind": "bad_path"})
