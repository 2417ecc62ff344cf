"""Loads a run's data, and splits them so that no record that trained the model is held out.

The owner's data can change during a run or between runs, and a fresh random split could then
evaluate the model on records that trained it. So the run's folder stores the history of the split
(`learner.data.held_out.history`). `Past` is the history that was found at the start. A run that
continues the model of an earlier run inherits that run's history.

Earlier releases trained on a table with misread rows. Such a run goes on while its data stay the
same. Every other run is refused, whichever version of the preparation its job names.

This module also decides whether this peer's site may train an intercept of its own.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from pathlib import Path

from learner.data import dataset as data
from learner.data.features.setting import Report, Setting
from learner.data.held_out import history
from learner.data.held_out.history import Past, past_of
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.data_sources import check_source
from learner.job.settings import Job
from learner.protocol import messages
from learner.training.base_rate import is_rate_of_few
from learner.training.device import choose

logger = logging.getLogger("learner")

NO_INTERCEPT = (
    "this peer stands for no site in model.site_intercepts, so the model assumes the other sites'"
    " median base rate here; the job's author can add your site"
)
FEW_FOR_INTERCEPT = (
    "your site trains no intercept of its own, because that would tell the outcomes of under"
    " {limit} records; the model assumes the other sites' median base rate here"
)


class RunData:
    """A learner's data set, with the history of its split.

    Attributes:
    - `dataset`: the data, split into training and held-out records;
    - `notes`: remarks about the data, for the owner;
    - `changed`: describes the last change of the data in this run, or is '';
    - `since`: the round after which that change happened, or 0.
    """

    def __init__(
        self, job: Job, command: messages.Configure, continues: str, report: Report
    ) -> None:
        """Load the data. Raises LearnerError.

        `continues` is the earlier run whose model this run continues, or ''. It is a guess, because
        the model is built after the data. So call `fits` once the model exists, and then `begin`.
        `report` gets the progress while a base computes its features.
        """
        if command.source and (wrong := check_source(command.source)):
            raise LearnerError("data", f"the configured data source: {wrong}")
        self._job = job
        self._command = command
        self._folder = Path(command.checkpoint_dir)
        self._past = self._past_with(continues)
        self._guessed_run = continues
        own = OwnTable(**command.own)  # the owner's settings for reading a table
        setting = Setting(command.bases, lambda: choose(command.device), report)  # for the base
        # `_unwritten` is the history that `write` still has to store, or None if there is none.
        self.dataset, self._unwritten = data.load_job_for_run(
            job, command.source, command.data_dir, own, self._past, setting
        )
        has_other_data = self._past.is_new or self._past.is_inherited or self.dataset.changed
        if self.dataset.misread is not None and has_other_data:
            raise self.dataset.misread
        self.dataset = replace(self.dataset, site=command.site)
        self.notes = (*self.dataset.notes, *data.privacy_notes(job, self.dataset))
        # Other sites see an intercept, and it reveals the site's base rate. So a site gets none if
        # that rate rests on too few records.
        if job.model.site_intercepts and not command.site:
            self.notes += (NO_INTERCEPT,)
        elif job.model.site_intercepts and is_rate_of_few(job, self.dataset, command.least_records):
            self.dataset = replace(self.dataset, site="", site_without_intercept=command.site)
            self.notes += (FEW_FOR_INTERCEPT.format(limit=command.least_records),)
        self.changed = ""
        self.since = 0
        self._has_write_failed = False

    def fits(self, continues: str) -> bool:
        """Return whether the split is right for a model that continues the run `continues`."""
        if continues == self._guessed_run or self._unwritten is None:
            return True
        if not (self._past.is_new or self._past.is_inherited):  # the run has a past of its own
            return True
        # The guess was wrong. That is harmless only if neither run had a history to pass on.
        return self._past.is_new and self._past_with(continues).is_new

    def begin(self, round: int, trained: int) -> None:
        """Adopt the split, and note whether the data have changed. The model has had `round` rounds
        in this run, and `trained` rounds including earlier runs.
        """
        if (current := self._unwritten) is None:
            return
        if self._past.is_inherited:  # a change in the earlier run is no change in this run
            current = replace(current, changed="", since=0)
        if self.dataset.changed and trained:  # a change does not matter to an untrained model
            current = replace(current, changed=self.dataset.changed, since=round)
        self.changed = current.changed
        self.since = current.since
        # The folder may have this history already: `reading` is a digest of the records and the
        # settings. Write it anyway if its summary file is missing, as after an older release.
        stored = None if self._past.is_inherited else self._past.history
        is_stored = stored is not None and stored.reading == current.reading
        self._unwritten = None if is_stored and history.has_summary(self._folder) else current
        self._past = Past(current.is_shared)  # an empty past, to free the old history's memory

    def write(self, *, again: bool = False) -> None:
        """Store the split. Call this just before the model is trained or saved. Until then, the
        daemon may restart this learner to read the data with another version of the preparation.

        After a failure, later calls retry only if `again` is true. A failure is only logged,
        because saving a checkpoint will report a full disk.
        """
        if self._unwritten is None or (self._has_write_failed and not again):
            return
        try:
            history.write(self._folder, self._unwritten)
            self._unwritten = None
        except OSError as error:
            self._has_write_failed = True
            logger.warning("the list of this run's training records is not written: %s", error)

    def _past_with(self, continues: str) -> Past:
        """Return this run's own history or, if it has none, the history of the run `continues`."""
        command = self._command
        is_shared = self._job.partition.kind != "none"  # whether all peers split one data set
        past = past_of(self._folder, command.source) if command.resume else Past(is_shared)
        if past.is_new and command.resume:
            for folder, _, _ in command.earlier:  # the runs that this run could continue
                if Path(folder).name == continues:
                    past = replace(past_of(Path(folder), command.source), is_inherited=True)
        return replace(past, is_shared=is_shared)
