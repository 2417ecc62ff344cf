"""Keeps a run's best model when the run goes on under a new version of the job.

Each version has its own folder and notices. If a new one continues the round count, as after a
change of `training.min_peers`, it takes over the earlier version's best model and candidates, and
this peer's ballot. Every voter does that for itself, so the scores of all of them return.

A verdict stands unless the new version has rounds left. Then its model is a candidate again.
"""

from __future__ import annotations

import json
from pathlib import Path

from daemon.job.best.ballots import BALLOT
from daemon.job.monitors.best_model import FILE, STORED, store_best
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import saved_runs
from daemon.job.training.configuration import Start
from gossipd.system.files import link_or_copy
from learner.protocol.candidates import FOLDER

LAST_BALLOT = "ballot of an earlier version"  # the store's key for [version, text]


def set_ballot_aside(local: LocalPeer, notices: Notices, run: str) -> None:
    """Store this peer's ballot of an earlier version, before `run` begins and deletes it."""
    notice = notices.own(BALLOT.name)
    if notice is not None and notice.run != run:
        local.remember({LAST_BALLOT: json.dumps([notice.run, notice.text])})


def take_over_best(local: LocalPeer, notices: Notices, start: Start) -> None:
    """Take over the choice of the version that `start` continues, if there is one."""
    if not (start.configured.continues and start.configured.round):
        return
    earlier = start.folder.with_name(start.configured.continues)
    try:
        has_ballot = _take_ballot(local, notices, earlier, start)
        if has_ballot or _has_same_metric(earlier, start):
            _take_model(local, earlier, start.folder)
    except OSError as error:
        local.report("checkpoint.failed", {"reason": f"the best model so far: {error}"})


def _take_ballot(local: LocalPeer, notices: Notices, earlier: Path, start: Start) -> bool:
    """Returns whether the owners go on choosing together."""
    folder = start.folder
    run, text = json.loads(local.store.get(LAST_BALLOT, '["", ""]'))
    ballot = BALLOT.value_of(text) if run == earlier.name and text else None
    if ballot is None:
        return False
    # Do not wait for the first round: until then, the other voters would copy the old verdict.
    if start.configured.round < start.posted.job.training.rounds:
        ballot = ballot.reopened(local.overlay.my_id)
    if local.overlay.my_id not in notices.read(BALLOT, folder.name):  # not after a restart
        for path in (earlier / FOLDER).glob("[!.]*"):
            _link(path, folder / FOLDER)
        notices.publish(BALLOT, ballot, run=folder.name, at_once=True)
    return True


def _has_same_metric(earlier: Path, start: Start) -> bool:
    jobs = [saved.job for saved in saved_runs(earlier.parents[1], [earlier.name])]
    best_by = start.posted.job.training.best_by
    return any(job is not None and job.training.best_by == best_by for job in jobs)


def _take_model(local: LocalPeer, earlier: Path, folder: Path) -> None:
    stored = json.loads(local.store.get(STORED, "{}"))
    if stored.get("run") == earlier.name and (earlier / FILE).is_file():
        _link(earlier / FILE, folder)
        store_best(local, stored | {"run": folder.name})


def _link(source: Path, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    if not (folder / source.name).exists():
        link_or_copy(source, folder / source.name)
