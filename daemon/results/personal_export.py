"""Adds a script's stored personal tensors to an exported model, at its owner's request.

They are listed as unhashed, so the file still has the hash that the members have signed.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from gossipd.script.personal import files as personal_files
from gossipd.script.personal.files import FOLDER, LAST, METADATA, OUTSIDE, PREFIX_BYTES
from gossipd.system.files import whole_file
from learner.metadata.model_hash import UNHASHED
from learner.protocol import candidates


def stored_file(run: Path, *, best: bool) -> Path | None:
    """Find the personal tensors of the last or the best model in a run's folder."""
    name = LAST
    if best:
        try:
            chosen = json.loads((run / candidates.FOLDER / candidates.CHOSEN).read_bytes())
        except (OSError, ValueError):  # only the owners' choice has personal tensors
            return None
        name = personal_files.candidate_file(chosen["key"])
    path = run / FOLDER / name
    return path if path.is_file() else None


def add_personal(exported: Path, stored: Path) -> None:
    """Append the tensors of the file `stored` that belong to the model's state_dict. Raises
    OSError, and ValueError if that file cannot be read.
    """
    personal = personal_files.read(stored)
    unfinished = exported.with_name(f".{exported.name[:200]}.personal")
    with (
        whole_file(exported, sync="nothing", unfinished=unfinished) as file,
        exported.open("rb") as source,
    ):
        shutil.copymode(exported, unfinished)
        header = json.loads(source.read(int.from_bytes(source.read(PREFIX_BYTES), "little")))
        added = [name for name in personal if name not in header and not name.startswith(OUTSIDE)]
        offset = exported.stat().st_size - source.tell()
        for name in added:
            header[name] = personal[name].description(offset)
            offset += len(personal[name].data)
        metadata = header.setdefault(METADATA, {})
        metadata[UNHASHED] = json.dumps([*json.loads(metadata.get(UNHASHED, "[]")), *added])
        file.write(personal_files.header_bytes(header))
        shutil.copyfileobj(source, file)
        for name in added:
            file.write(personal[name].data)
