"""Pins the base that a job file names, so that all peers use the same files.

Rules kept here:
- a job that has a pin keeps it. If the folder has other files by now, that is an error;
- the path of a folder is private, so the finished job has only the folder's name;
- a child process loads the base, because neither the daemon nor gossipctl loads torch.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from gossipd.bases.pin import Base, BaseError, is_folder
from gossipd.bases.storage import find, take, wrong_files
from gossipd.system.private import make_private_folder
from learner.job.bases.checks import ANEW
from learner.questions import PinBase
from learner.schema import Problem, SchemaError

# With a base, a job trains only a small head unless it says otherwise.
MODEL_DEFAULTS = {"name": "linear", "trained": "head"}


def written_base(table: dict[str, Any]) -> str:
    """Return `model.base` from a job's table, which may be unchecked; '' if it is missing or
    invalid.
    """
    model = table.get("model")
    written = model.get("base") if isinstance(model, dict) else ""
    return written if isinstance(written, str) and written.isprintable() else ""


def located(table: dict[str, Any], folder: Path) -> dict[str, Any]:
    """If a job's base is a local folder, return the table with its absolute path. `folder` is the
    directory of the job file.
    """
    if not (written := written_base(table)):
        return table
    pinned = table["model"].get("pinned")
    # A name such as timm/resnet18 may be on the hub or a folder. An existing folder wins, unless
    # the pin came from the hub.
    is_of_hub = isinstance(pinned, dict) and "revision" in pinned
    if is_folder(written) or (not is_of_hub and os.path.isdir(folder / written)):
        written = os.path.abspath(folder / os.path.expanduser(written))
    return {**table, "model": {**table["model"], "base": written}}


def base_for(written: str, pinned: dict[str, Any], source: str, bases_dir: Path | None) -> Base:
    """Return the base of a checked job, and pin it first if `pinned` is empty.

    A newly pinned base, or a base from a local folder, is stored in `bases_dir` (None means the
    current user's folder). This can take minutes, and shows the progress of a download on standard
    error. Raises SchemaError.
    """
    folder = Path(os.path.abspath(os.path.expanduser(written))) if is_folder(written) else None
    try:
        if bases_dir is not None:
            make_private_folder(bases_dir.parent)  # the data directory may not exist yet
        if not pinned:
            return _pinned_apart(str(folder or written), bases_dir)
        base = Base.read(pinned)
        if folder is not None:
            _copy_files(base, folder, bases_dir)
        return base
    except (BaseError, OSError) as error:
        raise SchemaError([Problem(source, "model.base", str(error))]) from None


def _copy_files(base: Base, folder: Path, bases_dir: Path | None) -> None:
    """Check a local folder against the pin, and copy its files to `bases_dir`, from where the other
    peers fetch them. Raises BaseError, OSError.
    """
    is_readable = os.access(folder, os.R_OK | os.X_OK)
    if is_readable and (wrong := wrong_files(folder, base)):
        raise BaseError(
            f"{folder / wrong[0].name} is not the file that the job pins; if you want the folder as"
            f" it is now, {ANEW}"
        )
    # An unreadable folder is no error if the base is stored already.
    try:
        if bases_dir is None:
            find(base, [folder])  # copies it to the user's cache
        else:
            take(bases_dir, base, [folder])
    except BaseError as error:
        if is_readable:
            raise
        who = "this user" if bases_dir is None else "the daemon"
        raise BaseError(
            f"{who} cannot read the folder {folder}; copy it to a place that {who} can read, and"
            f' name that. If other peers have the base already, write base = "{base.name}"'
        ) from error


def _pinned_apart(written: str, bases_dir: Path | None) -> Base:
    """Pin a base in a child process. Raises BaseError."""
    from learner.programs import DIED, ProgramFailed, ask  # imported here: few jobs need it

    try:
        return Base.read(ask(PinBase(written, str(bases_dir or ""))))
    except ProgramFailed as error:
        advice = f"; if {written} is too large, take a smaller base" if error.kind == DIED else ""
        raise BaseError(f"{error}{advice}") from None
