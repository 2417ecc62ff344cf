"""Opens a data directory's store, and converts the directory if an earlier release has written it.

The database's `user_version` is the version of the whole directory. Rules kept here:
- every release has a version of its own, even if it converts nothing. It may store jobs and
  checkpoints that the release before cannot read, so there must be a copy to go back to;
- a directory of a later version is refused and not changed;
- before the first step, a copy of the old data is kept (`daemon.storage.kept`);
- every step can be repeated, and the version is written last. So the next start completes an
  interrupted conversion.

The versions:
- 0: all directories before they had a version. A run's name contained the digest of its job as the
  running release wrote it out, so the name changed whenever a release added a setting;
- 1: a run's name contains the digest of its job as it was submitted;
- 2: a job needs the owner's approval. The job that was there before gets it;
- 3: each notice has a row of its own. Before, a job had one list of them;
- 4: checkpoints have format 2 (`learner.metadata.checkpoint_contents`). Those of format 1 stay
  readable, so nothing is converted;
- 5: notices can have a signature for their job. Those without one stay valid;
- 6: that of 0.8.0. Nothing is converted;
- 7: a checkpoint has the count of its model's training. For one without it, a run counts its stored
  rounds when it resumes (`daemon.job.round.counter`);
- 8: that of 0.10.0. Nothing is converted.
"""

from __future__ import annotations

import json
import logging
import shutil
import sqlite3
from collections.abc import Iterable
from pathlib import Path

from daemon.job.posting.notice_table import read_stored
from daemon.job.posting.posted_job import run_name
from daemon.job.posting.spreading import read_offer
from daemon.job.training.checkpoint_folders import checkpoint_dir
from daemon.storage.kept import data_version, keep
from daemon.storage.rescue import is_damage
from daemon.storage.store import Store, StoreFull
from gossipd.system import files

log = logging.getLogger("gossipd")

# The version of each release's data directory. Up to 0.5.0, several releases have shared one
# version.
DATA_VERSIONS = {
    "0.1.0": 2,
    "0.2.0": 2,
    "0.3.0": 2,
    "0.4.0": 3,
    "0.5.0": 3,
    "0.6.0": 4,
    "0.7.0": 5,
    "0.8.0": 6,
    "0.9.0": 7,
    "0.10.0": 8,
}
VERSION = max(DATA_VERSIONS.values())
# The store's key for the version of which a copy was kept. With it, an interrupted conversion does
# not make the copy again from half-converted data.
KEPT = "kept_version"


class DirectoryTooNew(Exception):
    """A later version of this program wrote the data directory."""


def open_store(data_dir: Path) -> Store:
    """Open the directory's database. Raises DirectoryTooNew, StoreFailed, OSError or
    sqlite3.Error."""
    path = data_dir / "state.db"
    _check_version(path)
    store = Store(path, version=VERSION)
    try:
        version = store.version
        if version < VERSION:
            _keep_copy(store, data_dir, version)
        if version < 1:
            _rename_current_run(store, data_dir)
        if version < 2:
            _approve_current_run(store)
        # Do this for every version: a database that was repaired after damage may have lost its
        # version number.
        _split_notices(store)
        if version < VERSION:
            store.set_version(VERSION)
    except BaseException:
        store.close()
        raise
    return store


def _keep_copy(store: Store, data_dir: Path, version: int) -> None:
    if store.get(KEPT) == str(version):
        return
    try:
        copy = keep(data_dir, version)
    except (OSError, sqlite3.Error) as error:
        free = shutil.disk_usage(data_dir).free
        raise StoreFull(
            f"this version of gossipd converts {data_dir}, and cannot keep a copy for the version"
            f" before ({error}); free some space ({free / 1e6:.0f} MB are free) and start again"
        ) from None
    store.put({KEPT: str(version)})
    log.info(
        "%s is converted for this version of gossipd; %s has the data for the version before"
        " (gossipctl doctor)",
        data_dir,
        copy.folder,
    )


def _check_version(path: Path) -> None:
    if not path.exists():
        return
    try:
        version = data_version(path)
    except sqlite3.Error as error:
        if is_damage(error):
            return  # the store will repair the damaged database when it opens it
        raise
    if version > VERSION:
        raise DirectoryTooNew(
            f"{path.parent} was written by a later version of gossipd (its data have version"
            f" {version}, this program supports {VERSION}); install that version again. Its"
            " gossipd downgrade returns to the data from before the update"
        )


def _rename_current_run(store: Store, data_dir: Path) -> None:
    """Convert version 0 to 1. Earlier runs keep their names."""
    if not (stored := store.get("job_offer")):  # the posted job
        return
    offer = read_offer(stored)
    run = run_name(offer.version, offer.text)
    folders = checkpoint_dir(data_dir, run).parent
    names = [path.name for path in folders.iterdir()] if folders.is_dir() else []
    if old := _old_name(run, names):
        files.replace(folders / old, folders / run)
    if old := _old_name(run, store.runs()):
        store.rename_run(old, run)


def _approve_current_run(store: Store) -> None:
    """Convert version 1 to 2."""
    if stored := store.get("job_offer"):
        offer = read_offer(stored)
        store.put({"job_approved": run_name(offer.version, offer.text)})


def _split_notices(store: Store) -> None:
    """Convert version 2 to 3. If a notice already has a row, that row is kept."""
    # The first job's list has the key "notices", and an added job's "job ID notices".
    for key in [*store.keys_like("notices"), *store.keys_like("job * notices")]:
        job = "" if key == "notices" else key.split()[1]
        try:
            listed = json.loads(store.get(key))
        except ValueError:
            log.warning("stored notices are damaged; neighbours that have them send them again")
            listed = []
        texts = {}
        for text in [*listed, *store.notices(job)]:
            if (notice := read_stored(text)) is not None:
                texts[notice.key] = text
        store.put_notices(texts, job)
        store.delete(key)


def _old_name(run: str, names: Iterable[str]) -> str:
    """Return the name that the current `run` had in version 0; '' if it is already called `run`, or
    is not in `names`.

    A name is the job's version number and its digest, as in "3-1f…". Of several names with the same
    number, the one with the highest digest was current.
    """
    version = run.partition("-")[0]
    same_version = [name for name in names if name.partition("-")[0] == version]
    return "" if run in same_version else max(same_version, default="")
