"""Remember which versions of the job belong to which experiment, and the leader's template.

Rules kept here:
- the template is the last job that this peer's owner has submitted. What a script has planned for
  a run is never in it, so no run takes the plan of the one before;
- an experiment is known by its config and by its template, as far as that decides the training.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import msgspec

from daemon.job.posting.posted_job import PostedJob, digest_of
from daemon.job.state.contribution import read_tally
from daemon.job.state.local_peer import LocalPeer
from gossipd.script.config_values import Config, are_equal
from learner.job.defaults import as_submitted
from learner.job.reading import job_from_table
from learner.job.settings import Experiment, Job
from learner.schema import table_without

# In the store.
EXPERIMENTS_KEY = "experiments"
TEMPLATE_KEY = "script template"


class KnownExperiment(msgspec.Struct):
    """An experiment of which this peer has seen a run."""

    config: dict[str, Any]
    template_digest: str = ""  # '' unless this peer has led it
    versions: dict[str, list[str]] = {}  # by a run's name: the ids of its versions, oldest first


class Experiments:
    """The experiments of one job at this peer."""

    def __init__(self, local: LocalPeer) -> None:
        self._local = local
        stored = local.store.get(EXPERIMENTS_KEY, "{}")
        self._known = msgspec.json.decode(stored, type=dict[int, KnownExperiment])

    # The template.

    def template(self) -> Job | None:
        """Return the template; None if the owner has submitted no job for scripts."""
        text = self._local.store.get(TEMPLATE_KEY)
        return job_from_table(json.loads(text), source="the stored job") if text else None

    def on_submitted(self, posted: PostedJob, job: Job) -> None:
        """This peer has submitted a version: its owner as `job`, or its script from the template
        `job`. A copy of a script's run, as from `job.repeat`, changes only the template's sites.
        All runs keep the smallest group that the version has got."""
        template = self.template() if job.experiment.number else None
        if template is None:
            template = replace(job, experiment=Experiment())
        else:
            template = replace(template, study=job.study)
        training = replace(template.training, min_peers=posted.job.training.min_peers)
        template = replace(template, training=training)
        text = json.dumps(as_submitted(template)) if job.trains_script else ""
        self._store_template(text)
        known = self._known.get(posted.job.experiment.number)
        if known is not None and known.template_digest != (digest := template_digest(template)):
            known.template_digest = digest
            self._save()

    def _store_template(self, text: str) -> None:
        if text != self._local.store.get(TEMPLATE_KEY):
            self._local.remember({TEMPLATE_KEY: text})

    # The runs.

    def on_posted(self, posted: PostedJob, *, leads: bool) -> None:
        """Enter a version of the job. That of another member outdates this peer's template."""
        if not leads:
            self._store_template("")
        experiment = posted.job.experiment
        if not experiment.number or posted.run in self.versions(experiment):
            return
        known = self._known.get(experiment.number)
        if known is None or not are_equal(known.config, experiment.config):
            known = KnownExperiment(experiment.config)
            self._known[experiment.number] = known
        known.versions.setdefault(experiment.run, []).append(posted.run)
        self._save()

    def _save(self) -> None:
        self._local.remember({EXPERIMENTS_KEY: msgspec.json.encode(self._known).decode()})

    def versions(self, experiment: Experiment) -> list[str]:
        """Return the ids of the versions that have trained one run, the oldest first."""
        known = self._known.get(experiment.number)
        if known is None or not are_equal(known.config, experiment.config):
            return []
        return known.versions.get(experiment.run, [])

    def related_versions(self, job: Job, *, also: str = "") -> list[str] | None:
        """Return the only versions whose checkpoints matter to a run of `job`, and the version
        `also`; None if all do. So a sweep's runs do not begin more slowly the more it has."""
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
        return any(self.is_finished(of_run[-1]) for of_run in versions)

    def is_finished(self, version: str) -> bool:
        """Whether the version with this id has ended here, with a final model."""
        contribution = self._local.contribution
        is_current = version == contribution.run
        tally = contribution.tally if is_current else read_tally(self._local.store, version)
        return tally is not None and bool(tally.model_sha256)

    def newest_first(self) -> list[tuple[int, KnownExperiment]]:
        """List the experiments with their numbers."""
        return sorted(self._known.items(), key=lambda item: item[0], reverse=True)

    def led_before(self, config: Config, template: Job, *, after: int) -> int:
        """Return the number of the newest experiment with this config and template, if it is above
        `after`; else 0."""
        digest = template_digest(template)
        for number, known in self.newest_first():
            if known.template_digest == digest and are_equal(known.config, config):
                return number if number > after else 0
        return 0


def template_digest(template: Job) -> str:
    """Hash what decides the result of a run. Settings at their defaults are left out, so a release
    that adds one keeps the digest."""
    table = table_without(
        template, lambda setting, value: setting.continues or value == setting.default
    )
    decisive = [table, template.training.rounds, template.algorithm_keys]
    return digest_of(json.dumps(decisive, sort_keys=True))
