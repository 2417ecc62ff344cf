"""Chooses the cache folder for the features that a base computes, and deletes unused ones.

A frozen base's features are computed once for each record. The cache folders are in the directory
`features/`, next to the directory of bases. Normally, all jobs with the same base share one.

A job can also bring its own model code, which is not trusted. In a shared folder, that code could
read or forge the features of other data. So such a job gets a separate folder for each combination
of code and data source.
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
FEATURES_NAME = "[0-9a-f]{64}(-[0-9a-f]{32})?"  # matches the names that `folder_for` gives
UNUSED_S = 30 * 86_400


def folder_for(bases_dir: Path, base: Base, *, code: str, attached: str, source: str) -> Path:
    """Return the path of a job's cache folder.

    `code` is the source text that the job brings (`model.code`). If the text travels separately,
    `attached` is its hash (`model.attached`). Both are '' for a job without code. `source` is this
    peer's data source.
    """
    if not code and not attached:
        return bases_dir.parent / FEATURES / base.digest
    code_and_source_digest = _digest([attached or _digest(code), source])
    return bases_dir.parent / FEATURES / f"{base.digest}-{code_and_source_digest[:32]}"


def keep(folder: Path) -> None:
    """Create the folder if needed, and mark it as used for `delete_unused`. Raises OSError."""
    if not folder.is_dir():
        make_private_folder(folder.parent)
        make_private_folder(folder)
    # A sandboxed process may not change the time; its daemon does that instead.
    with contextlib.suppress(PermissionError):
        os.utime(folder)


def delete_unused(bases_dir: Path) -> None:
    """Delete the cache folders that have not been used for UNUSED_S. Errors are ignored."""
    with contextlib.suppress(OSError):
        for folder in (bases_dir.parent / FEATURES).iterdir():
            # The user may have unrelated files in a folder called `features`. Never delete those.
            is_ours = re.fullmatch(FEATURES_NAME, folder.name)
            if is_ours and time.time() - folder.stat().st_mtime > UNUSED_S:
                shutil.rmtree(folder, ignore_errors=True)


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()
