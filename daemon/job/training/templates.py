"""Keeps a script's template separately from the values that the script has filled in.

When a script starts a run, it fits the template. The result is posted as a new version. The next
run must start from the template again, and not from the last fit.

The leader stores its template. Every other member derives a template from the posted job, and from
the leader's notice about what the file left open (`defaults.Choice`). So a member that takes over
also fits each run anew.

A job from a file lists which settings the file has: those of the run length in `length_keys`, and
those of [algorithm] in `algorithm_keys`. Both are None in a posted job and in its copies.
`written_length(job)` returns the run length that the file has, and `as_written(job, length)` resets
the rest of the run length to the defaults. `experiment.number` is 0 outside of an experiment.

Rules kept here:
- only a job that an owner has written becomes the template. A copy of the posted job, as from a
  script or from `job.repeat`, changes only the template's [study] and its `training.min_peers`;
- a changed file that goes on with the same training keeps the last fit, until a script fits anew;
- a script's fit changes a version only until that version has trained a round;
- earlier releases did not say whether the owner or a script set the length. It then counts as the
  owner's, unless it is the default, or `restore` finds that a script has fitted it.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import PostedJob, run_name
from daemon.job.scripts.experiments import Experiments
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import SavedRun, earlier_runs
from daemon.job.training.defaults import Choice, Defaults
from daemon.storage import audit
from learner.job.defaults import NAME, WEIGHTING, as_submitted
from learner.job.lengths import (
    DEFAULTS,
    as_written,
    open_length_keys,
    with_length_of,
    written_length,
)
from learner.job.plans import leaves_graph
from learner.job.reading import default_script_job, job_from_table
from learner.job.settings import Experiment, Job

# The keys in the store. Release 0.5.0 used the second key; its template has all
# settings of the length, even those that the owner did not write.
TEMPLATE_KEY = "script job as written"
OLD_TEMPLATE_KEY = "script template"


class Templates:
    """The template of one job at this peer."""

    def __init__(
        self, local: LocalPeer, board: JobBoard, defaults: Defaults, experiments: Experiments
    ) -> None:
        self._local = local
        self._board = board
        self._defaults = defaults
        self._experiments = experiments
        # A run of an earlier release whose rounds a script has fitted, or ''.
        self._fitted_run = ""

    async def restore(self, peer_dir: Path) -> None:
        """Complete what an earlier release has stored about a job for scripts."""
        posted = self._board.posted
        if posted is None or not posted.job.trains_script:
            return
        self._experiments.fill_in_plans(self.current())
        if self.is_assumed():
            await self._find_fitted_rounds(posted, peer_dir)

    async def _find_fitted_rounds(self, posted: PostedJob, peer_dir: Path) -> None:
        """Find out whether a script has fitted the rounds of a job of an earlier release."""
        # A script has fitted them if the previous version was the same job with the default rounds,
        # and never trained. Compute the name that such a run would have, from its version and its
        # job. The audit log shows whether it was posted, and the store whether it trained.
        training = replace(posted.job.training, rounds=DEFAULTS["rounds"])
        unfitted_run = run_name(
            posted.version - 1, replace(posted.job, training=training).to_json()
        )
        store = self._local.store
        # If the log cannot be read, the length counts as the owner's.
        with contextlib.suppress(OSError):
            was_posted = await store.in_thread(audit.about_run, peer_dir, unfitted_run)
            if was_posted and unfitted_run not in await store.in_thread(store.runs):
                self._fitted_run = posted.run

    def current(self) -> Job:
        """Return the template: the stored one, or else one that is derived from the posted job."""
        if (stored := self._stored()) is not None:
            return stored
        posted = self._board.posted
        if posted is None:
            return default_script_job()
        template = template_of(posted.job, self._defaults.current() or Choice())
        if posted.run != self._fitted_run:
            return template
        # A script has set the rounds under an earlier release (see `restore`), so they are open.
        length = dict(written_length(template))
        length.pop("rounds", None)
        return as_written(template, length)

    def is_assumed(self) -> bool:
        """Whether the template is only a guess, because an earlier release has begun the run, and
        has not said what its leader wrote.
        """
        choice = self._defaults.current()
        return choice is None or choice.length is None

    def _stored(self) -> Job | None:
        """Read the stored template. In one of release 0.5.0, default values count as left open."""
        store = self._local.store
        if text := store.get(TEMPLATE_KEY):
            return job_from_table(json.loads(text), source="the stored job")
        if text := store.get(OLD_TEMPLATE_KEY):
            job = job_from_table(json.loads(text), source="the stored job")
            return as_written(job, written_length(replace(job, length_keys=None)))
        return None

    def _store(self, template: Job | None) -> None:
        text = "" if template is None else json.dumps(as_submitted(template))
        store = self._local.store
        if text != store.get(TEMPLATE_KEY) or store.get(OLD_TEMPLATE_KEY):
            self._local.remember({TEMPLATE_KEY: text, OLD_TEMPLATE_KEY: ""})

    # A submission.

    def after(self, job: Job, *, is_by_script: bool) -> Job:
        """Return what the template will be once this peer has submitted `job`."""
        is_copy = is_by_script or job.length_keys is None or job.experiment.number > 0
        if is_copy and job.trains_script and (template := self.current()).trains_script:
            return replace(template, study=job.study)
        return as_written(replace(job, experiment=Experiment()), written_length(job))

    def with_last_fit(self, job: Job) -> Job:
        """Return an owner's `job` with the current run's fit filled in, if the job continues that
        run. Any other job is returned unchanged.

        Without the fit, the job would have the default length. The other peers would then train on
        to that length, or take it for another training and begin at round 0.
        """
        posted = self._board.posted
        if posted is None or posted.job.experiment.number or job.length_keys is None:
            return job
        template = self.current()
        if job.training.start == "fresh" or not job.is_same_training(template):
            return job
        still_open = set(open_length_keys(job)) & set(open_length_keys(template))
        job = with_length_of(job, posted.job, tuple(still_open))
        return self._with_last_weighting(job, posted)

    def _with_last_weighting(self, job: Job, posted: PostedJob) -> Job:
        """Return `job` with the current run's weighting of the peers, unless gossipd has chosen
        that. A script for the Flower framework sets the weighting in its fit.
        """
        weighting = posted.job.algorithm.weighting
        choice = self._defaults.current() or Choice()
        if WEIGHTING in choice.keys or weighting == job.algorithm.weighting:
            return job
        keys = None if job.algorithm_keys is None else (*job.algorithm_keys, WEIGHTING)
        algorithm = replace(job.algorithm, weighting=weighting)
        return replace(job, algorithm=algorithm, algorithm_keys=keys)

    def is_late_fit(self, job: Job, runs: Sequence[SavedRun]) -> bool:
        """Whether a script's `job` is only a new fit for a version that has already trained a round
        of its own. `runs` are the saved runs, the newest first.
        """
        posted = self._board.posted
        if posted is None:
            return False
        # The job is only a new fit if it differs in nothing but its length and algorithm.
        with_posted_fit = replace(with_length_of(job, posted.job), algorithm=posted.job.algorithm)
        if with_posted_fit != posted.job:
            return False
        states = (self._local.train_state(), *self._local.view.states().values())
        rounds = [state.round for state in states if state.run == posted.run]
        rounds += [_round_of(saved) for saved in runs if saved.run == posted.run]
        return max(rounds, default=0) > _continued_round(posted, runs)

    def on_submitted(self, posted: PostedJob, template: Job) -> None:
        """Store the template (from `after`) of a version that this peer has submitted. All later
        runs keep that version's `training.min_peers`.
        """
        training = replace(template.training, min_peers=posted.job.training.min_peers)
        template = replace(template, training=training)
        self._store(template if template.trains_script else None)
        # The experiment remembers from which template its runs were made.
        self._experiments.on_led(posted.job.experiment.number, template)

    def on_posted(self, *, leads: bool) -> None:
        """Delete the stored template unless this peer `leads` the new version."""
        if not leads:
            self._store(None)


def template_of(posted: Job, choice: Choice) -> Job:
    """Derive a template from a posted job: remove the run's identity, and the settings that the
    owner left to a script or to gossipd.
    """
    length = written_length(posted) if choice.length is None else choice.length
    job = as_written(replace(posted, experiment=Experiment()), length)
    # Infer whether the leader's file named the topology. If a file with an automatic plan names
    # none, gossipd sets `mixes_with_all`. So where that is missing, the file named one. This holds
    # only since 0.7.0, whose choices all have `scales_steps`.
    could_mix_with_all = (
        choice.scales_steps and (choice.plans or posted.plan.auto) and leaves_graph(job)
    )
    job = replace(job, names_graph=could_mix_with_all and not choice.mixes_with_all)
    if not choice.keys and not choice.plans:  # the file has left nothing else open
        return job
    # gossipd has chosen the algorithm, or the file has named one that can have a plan. These have
    # no keys in [algorithm] but the name and the weighting.
    written = tuple(key for key in (NAME, WEIGHTING) if key not in choice.keys)
    return replace(job, algorithm_keys=written, leaves_plan=choice.plans)


def _round_of(saved: SavedRun) -> int:
    return 0 if saved.metadata is None else saved.metadata.round


def _continued_round(posted: PostedJob, runs: Sequence[SavedRun]) -> int:
    """Return the round of an earlier version at which `posted` goes on; 0 if it begins anew."""
    candidates = earlier_runs(posted.job, runs, run=posted.run)
    if not candidates:
        return 0
    folder, _, is_same_training = candidates[0]
    continued = next(saved for saved in runs if str(saved.folder) == folder)
    return _round_of(continued) if is_same_training else 0
