"""Chooses the cache folder for the features that a frozen pretrained base computes, and deletes
unused ones.

They lie beside the folder of bases, in `features/`. All jobs with one base share a folder. Code
that a job brings could read or forge the features of other data there, so it has a folder of its
own for each code and data source.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
import time
from pathlib import Path

from gossipd.bases.pin import Base
from gossipd.system.private import make_private_folder

FEATURES = "features"
FEATURES_NAME = "[0-9a-f]{64}(-[0-9a-f]{32})?"  # the pattern of `folder_for`
UNUSED_S = 30 * 86_400  # features that nothing has used for so long are deleted


def folder_for(bases_dir: Path, base: Base, *, code: str, attached: str, source: str) -> Path:
    """The folder for a job with this `model.code`, or else its hash in `model.attached`, and this
    peer's data source."""
    if not code and not attached:
        return bases_dir.parent / FEATURES / base.digest
    own = _digest([attached or _digest(code), source])
    return bases_dir.parent / FEATURES / f"{base.digest}-{own[:32]}"


def keep(folder: Path) -> None:
    """Create a folder that only its owner can read, or note that it is still used. Raises
    OSError."""
    if not folder.is_dir():
        make_private_folder(folder.parent)
        make_private_folder(folder)
    with contextlib.suppress(PermissionError):  # confined code: its daemon does it
        os.utime(folder)


def delete_unused(bases_dir: Path) -> None:
    """Delete the folders beside `bases_dir` that nothing has used for UNUSED_S."""
    with contextlib.suppress(OSError):
        for folder in (bases_dir.parent / FEATURES).iterdir():
            # The data directory may be a folder in which the owner has features too.
            is_ours = re.fullmatch(FEATURES_NAME, folder.name)
            if is_ours and time.time() - folder.stat().st_mtime > UNUSED_S:
                shutil.rmtree(folder, ignore_errors=True)


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()
