"""Remembers each experiment's versions, so that a restarted script finds the runs it has done.

An experiment is recognized by its config, by the leader's code, by its first model, by its plan,
and by those settings of its template that affect the training.
"""

from __future__ import annotations

import json
from typing import Any

import msgspec

from daemon.job.posting.posted_job import PostedJob, digest_of
from daemon.job.state.contribution import read_tally
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.run_code import read_run_code
from gossipd.script.runs.config_values import Config, are_equal
from learner.job.partial_files import plan_of
from learner.job.sections.plan import PlanSettings
from learner.job.settings import Experiment, Job
from learner.schema import table_without

EXPERIMENTS_KEY = "experiments"  # the key in the store


class Origin(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """From which model the runs of an experiment begin. The first three fields are those of
    `Experiment`. With `evaluates`, the runs take no step."""

    parent: str = ""
    parent_best: bool = False
    parent_sha256: str = ""
    evaluates: bool = False

    @classmethod
    def of(cls, job: Job) -> Origin:
        return cls(
            parent=job.experiment.parent,
            parent_best=job.experiment.parent_best,
            parent_sha256=job.experiment.parent_sha256,
            evaluates=not job.training.rounds,
        )


class KnownExperiment(msgspec.Struct):
    """An experiment of which this peer has seen a run."""

    config: dict[str, Any]
    template_digest: str = ""  # '' unless this peer was the experiment's leader
    versions: dict[str, list[str]] = {}  # by a run's name: the ids of its versions, oldest first
    origin: Origin = Origin()
    offer: str = ""  # the hash of the script that its last version has offered
    plan: PlanSettings | None = None  # that of its template; None unless this peer has led it


class Experiments:
    """The experiments of one job at this peer."""

    def __init__(self, local: LocalPeer) -> None:
        self._local = local
        stored = local.store.get(EXPERIMENTS_KEY, "{}")
        self._known = msgspec.json.decode(stored, type=dict[int, KnownExperiment])

    def on_led(self, number: int, template: Job) -> None:
        """Record that this peer has submitted a run of experiment `number` from this template."""
        known = self._known.get(number)
        led_with = template_digest(template), plan_of(template)
        if known is not None and (known.template_digest, known.plan) != led_with:
            known.template_digest, known.plan = led_with
            self._save()

    def fill_in_plans(self, template: Job) -> None:
        """Releases up to 0.9.0 have stored no plan, and went on with an experiment under any plan.
        So give such experiments the plan of the current `template`."""
        led = [known for known in self._known.values() if known.template_digest]
        if without_plan := [known for known in led if known.plan is None]:
            for known in without_plan:
                known.plan = plan_of(template)
            self._save()

    def on_posted(self, posted: PostedJob) -> None:
        """Add a new version of the job to its experiment, if it belongs to an experiment."""
        experiment = posted.job.experiment
        if not experiment.number or posted.run in self.versions(experiment):
            return
        known = self._known.get(experiment.number)
        # A known number with another config belongs to another experiment, which this one replaces.
        if known is None or not are_equal(known.config, experiment.config):
            known = KnownExperiment(experiment.config, origin=Origin.of(posted.job))
            self._known[experiment.number] = known
        known.offer = experiment.script
        known.versions.setdefault(experiment.run, []).append(posted.run)
        self._save()

    def _save(self) -> None:
        self._local.remember({EXPERIMENTS_KEY: msgspec.json.encode(self._known).decode()})

    def versions(self, experiment: Experiment) -> list[str]:
        """Return the ids of the versions of the run that `experiment` names, the oldest first."""
        known = self._known.get(experiment.number)
        if known is None or not are_equal(known.config, experiment.config):
            return []
        return known.versions.get(experiment.run, [])

    def related_versions(self, job: Job, *, also: str = "") -> list[str] | None:
        """Return the versions whose checkpoints a run of `job` may need: those of the same run, and
        `also`. Returns None, for all versions, if the job belongs to no experiment.

        Reading only these checkpoints keeps the start of a run fast, however many runs a sweep has.
        """
        if not job.experiment.number:
            return None
        return [version for version in {*self.versions(job.experiment), also} if version]

    def finished_version(self, experiment: Experiment) -> str:
        """Return the id of the version with which a run has ended here; '' if it has not."""
        versions = self.versions(experiment)
        return versions[-1] if versions and self.is_finished(versions[-1]) else ""

    def has_finished_run(self, number: int) -> bool:
        """Whether any run of an experiment has ended here."""
        versions = self._known[number].versions.values()
        return any(self.is_finished(run_versions[-1]) for run_versions in versions)

    def is_finished(self, version: str) -> bool:
        """Whether the version with this id has ended here, with a final model."""
        contribution = self._local.contribution
        # The current version's tally is in memory, and the others are in the store.
        is_current = version == contribution.run
        tally = contribution.tally if is_current else read_tally(self._local.store, version)
        return tally is not None and tally.has_final_model

    def newest_first(self) -> list[tuple[int, KnownExperiment]]:
        """List the experiments with their numbers."""
        return sorted(self._known.items(), key=lambda item: item[0], reverse=True)

    def led_before(self, config: Config, template: Job, origin: Origin, *, after: int) -> list[int]:
        """List the experiments that this peer has led with this config, template and origin, the
        newest first. Numbers up to `after` are ignored, because a fresh start was asked for then.
        """
        digest = template_digest(template)
        return [
            number
            for number, known in self.newest_first()
            if known.template_digest == digest and are_equal(known.config, config)
            if known.plan == plan_of(template) and known.origin == origin and number > after
        ]

    def all_versions(self, number: int) -> list[str]:
        """Return the ids of the versions of all runs of an experiment, the oldest first."""
        versions = [version for run in self._known[number].versions.values() for version in run]
        return sorted(versions, key=lambda version: int(version.partition("-")[0]))

    def offer_of(self, number: int) -> str:
        """Return the hash of the script that an experiment has offered last, or ''."""
        return self._known[number].offer if number in self._known else ""

    def config_of(self, version: str) -> Config:
        """Return the config of a version; empty if it belongs to no experiment."""
        for known in self._known.values():
            if any(version in versions for versions in known.versions.values()):
                return known.config
        return {}

    def is_interrupted(self, number: int) -> bool:
        """Whether an experiment has a run that has not ended here."""
        versions = self._known[number].versions.values()
        return not all(self.is_finished(run_versions[-1]) for run_versions in versions)

    def is_edited(self, versions: list[str], code: str) -> bool:
        """Whether this peer's script has last trained these versions with other code than that with
        the keyed hash `code`. False if one of the two is not known."""
        recorded = read_run_code(self._local.run_table, versions).own
        return bool(code and recorded) and recorded[-1] != code


def template_digest(template: Job) -> str:
    """Return a digest of the settings that decide the result of a run.

    Settings at their defaults are left out, so the digest stays the same when a release adds a
    setting.
    """
    # Also leave out the settings that may change while a training goes on (`continues`). But the
    # number of rounds and the algorithm's keys always count.
    table = table_without(
        template, lambda setting, value: setting.continues or value == setting.default
    )
    decisive = [table, template.training.rounds, template.algorithm_keys]
    return digest_of(json.dumps(decisive, sort_keys=True))
