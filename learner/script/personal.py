"""Passes the files of a script's personal tensors on to a run that continues an earlier one.

A script attaches before the learner loads the earlier model. So this follows the same rule as that
loading: the first of the earlier runs that has the script's layout.
"""

from __future__ import annotations

from pathlib import Path

from gossipd.script.personal.files import FOLDER, LAST
from gossipd.system.files import link_or_copy
from learner.metadata.checkpoint_metadata import checkpoint_files

EarlierRuns = tuple[tuple[str, str, bool], ...]
"""See `Configure.earlier`."""


def take_over(run: Path, earlier: EarlierRuns, layout: str) -> None:
    """Link the files into `run`, the folder of the checkpoints, if it has none. Raises OSError."""
    if (run / FOLDER).exists() or checkpoint_files(run):
        return
    for folder, earlier_layout, continues_training in earlier:
        if earlier_layout == layout:
            # The candidates' files are named by their rounds, which another training counts anew.
            for path in Path(folder, FOLDER).glob("[!.]*" if continues_training else LAST):
                (run / FOLDER).mkdir(mode=0o700, parents=True, exist_ok=True)
                link_or_copy(path, run / FOLDER / path.name)
            return
