"""Decides about which jobs an owner is asked, and which later jobs an approval covers. No I/O.

Rules kept here:
- another member's job that would train on this owner's own records waits for the owner's approval
  (`learner.approve`), and so does every job that contains code or needs a base;
- the same job again needs no second approval, unless it is private and has spent some of its ε. Nor
  does a job for scripts that differs only by using dpsgd in place of scaffold, because it sends
  less;
- an approval of a script's run covers the script's other runs with the same config, unless they
  are private;
- an offered script runs only if its text is the last one that the owner has approved by its hash.
  That approval holds for later runs, but no other approval extends to another text;
- a job can ask the sites to lower their threshold for small cells. An approval of that is for one
  run, so its owner is asked again about the next.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from enum import Enum, auto

from daemon.job.posting.posted_job import PostedJob, digest_of
from learner.job.defaults import is_fallback
from learner.job.reading import job_from_json
from learner.job.settings import Job
from learner.metadata.totals import asked_threshold, has_plain_totals, has_totals
from learner.schema import as_table


class Intent(Enum):
    """What is known of an owner who submits a job."""

    NEW = auto()
    REPEAT = auto()  # repeats the job on purpose, with the data as they are today
    REVIEWED = auto()  # has read and confirmed what changes from the current version


@dataclass(frozen=True, slots=True)
class Approval:
    """The owner's last approval of a job. All fields are texts, because they are stored as such."""

    run: str = ""  # the approved run; '' if the owner has approved none
    text: str = ""  # the job's JSON
    kind: str = ""  # `kind_of` the job if later jobs of this kind are approved too, otherwise ''
    # Approving a private job grants its ε once. If none of it was spent when the same job is
    # submitted again, the approval moves to that new run.
    moved_to: str = ""
    lowered_for: str = ""  # `run` if the owner has also approved its lower threshold, otherwise ''
    repeat_of_owner: str = ""  # `run` if the owner has ordered it by job.repeat, otherwise ''
    # 'yes' if a standing approval also covers a few new records in the owner's data; otherwise ''.
    # Owners are told so since 0.6.0, and their earlier approvals do not cover that.
    covers_growth: str = ""
    # The last offered script that the owner has read (`OwnerLimits.offer_terms`), and the run with
    # which it was approved. Only `job.approve` sets them, and no submission does.
    script: str = ""
    script_run: str = ""

    @property
    def covers_later_jobs(self) -> bool:
        """Whether the approval is standing: it also covers later jobs of the same `kind`."""
        return bool(self.kind)

    @property
    def job(self) -> Job | None:
        """The approved job; None if the owner has approved none."""
        return job_from_json(self.text, source="the last job") if self.text else None

    def extends_to(self, posted: PostedJob) -> bool:
        """Whether a later run is approved too: it has the same job, or one of the approved kind."""
        if self.lowered_for and asked_threshold(posted.job):  # it asks for a lower threshold again
            return False
        # A private job would spend more ε. If it has spent none so far, `moved_to` covers it.
        if not posted.job.privacy.active and self.is_for_same_job(posted):
            return True
        if not self.covers_later_jobs:
            return False
        # Compute the kind again: the stored `kind` is outdated once a release adds a setting.
        approved = self.job
        return approved is not None and kind_of(approved) == kind_of(posted.job)

    def is_for_same_job(self, posted: PostedJob) -> bool:
        """Whether a posted job counts as the approved one, by the rules above.

        It may also leave out sites (`study.without`), because the owner has approved training with
        as few as `training.min_peers`."""
        if posted.text == self.text:
            return True
        left_out = posted.job.study.without
        if not (left_out or posted.job.trains_script):
            return False
        approved = self.job
        if approved is None:
            return False
        # A fallback is the same job with dpsgd.
        if is_fallback(posted.job, approved) or _is_other_run(posted.job, approved):
            return True
        if not left_out:
            return False
        if has_plain_totals(posted.job) and not has_plain_totals(approved):
            return False  # so few sites remain that their totals are no longer masked
        return replace(approved, study=replace(approved.study, without=left_out)) == posted.job


def _is_other_run(job: Job, approved: Job) -> bool:
    """Whether `job` is a run of a script with the approved config. It may have up to twice the
    rounds, because folds differ in size."""
    # The number 0 means no experiment.
    are_both_experiments = job.experiment.number and approved.experiment.number
    if not are_both_experiments or job.privacy.active:
        return False
    # Give the approved job what may differ: the rounds, up to the limit, the experiment's number
    # and the run's name. The result must equal `job`.
    rounds = min(job.training.rounds, 2 * approved.training.rounds)
    training = replace(approved.training, rounds=rounds)
    like_approved = replace(
        approved,
        training=training,
        experiment=replace(
            approved.experiment, number=job.experiment.number, run=job.experiment.run
        ),
    )
    # Compare the JSON texts, because in Python `True == 1`.
    return like_approved.to_json() == job.to_json()


def kind_of(job: Job) -> str:
    """Return a job's *kind*: a digest of the settings that an owner decides on. A standing approval
    covers all jobs of one kind.
    """
    table = as_table(job)
    decisive_settings = [table[key] for key in ("model", "data", "privacy")]
    if has_totals(job):
        decisive_settings += [table.get("statistics"), job.study.evaluation, job.study.expected]
    return digest_of(json.dumps(decisive_settings))


def why_asked(job: Job, *, approve: str, private_data: str) -> str:
    """Return why the owner must be asked before another member's job runs here, or ''.

    `approve` is the setting learner.approve. `private_data` is the job's data source here, or '' if
    that is public or gossipd reads none."""
    if job.brings_code:
        return f"the job {job.name} brings code that would run on this machine"
    if approve == "never":
        return ""
    if private_data:
        action = "train" if job.trains else "compute totals"
        return f"the job {job.name} would {action} on your data ({private_data})"
    if job.base is not None:
        return f"the job {job.name} needs the pretrained model {job.base}"
    if approve == "always" and job.experiment.number:  # the job is a run of a script with a config
        return f"{job.experiment} of the job {job.name} is new"
    if approve == "always":
        return f"the job {job.name} is new"
    return ""
