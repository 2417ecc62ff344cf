"""Passes the files of a script's personal tensors on to a run that continues an earlier one.

A script attaches before the learner loads the earlier model. So this follows the same rule as that
loading: the first of the earlier runs that has the script's layout.
"""

from __future__ import annotations

from pathlib import Path

from gossipd.script.personal.files import EARLIER, FOLDER, LAST
from gossipd.system.files import link_or_copy
from learner.metadata.checkpoint_metadata import checkpoint_files

EarlierRuns = tuple[tuple[str, str, bool], ...]
"""See `Configure.earlier`."""
# An empty file beside FOLDER. Without it, a folder that its owner has moved away would come back.
TAKEN = "personal.taken"


def take_over(run: Path, earlier: EarlierRuns, layout: str) -> None:
    """Link the files into `run`, the folder of the checkpoints, once. Raises OSError."""
    if (run / FOLDER).exists() or (run / TAKEN).exists() or checkpoint_files(run):
        return
    for folder, earlier_layout, continues_training in earlier:
        if earlier_layout == layout:
            for name, path in _files(Path(folder, FOLDER), continues_training).items():
                (run / FOLDER).mkdir(mode=0o700, parents=True, exist_ok=True)
                link_or_copy(path, run / FOLDER / name)
                (run / TAKEN).touch(mode=0o600)
            return


def _files(folder: Path, continues_training: bool) -> dict[str, Path]:
    """Return the earlier run's files by their names in the new run."""
    if continues_training:
        return {path.name: path for path in folder.glob("[!.]*")}
    # The candidates' files are named by their rounds, which another training counts anew.
    for name in (LAST, EARLIER):
        if (folder / name).is_file():
            return {EARLIER: folder / name}
    return {}
