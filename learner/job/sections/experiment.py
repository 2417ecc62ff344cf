"""The section [experiment] of a job: which run of a script it is (docs/reference/scripts.md)."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from gossipd.script.runs.config_values import run_in_words, why_no_config, why_no_text
from learner.schema import Problem, setting

# The protocol version that has added the section.
EXPERIMENTS_SINCE = 21
VERSION_ID = "[0-9]{1,20}-[0-9a-f]{16}"
SHA256 = "[0-9a-f]{64}"


@dataclass(frozen=True, slots=True)
class Experiment:
    """The leader's training script fills this in; leave it out of a job file (gossipd manual
    scripts)."""

    number: int = setting(
        0,
        "the job's version at the experiment's first run, which all its runs have here; 0 for a"
        " script without gossipd.config and without a name for its run",
        minimum=0,
        maximum=2**53,
        since=EXPERIMENTS_SINCE,
    )
    config: dict[str, Any] = setting({}, "the values of gossipd.config", since=EXPERIMENTS_SINCE)
    run: str = setting("", "the name in gossipd.attach(run=…)", since=EXPERIMENTS_SINCE)
    parent: str = setting("", "the id of the run from whose model this one begins", since=26)
    parent_best: bool = setting(
        False, "whether that is its best model, and not its last one", since=26
    )
    parent_sha256: str = setting("", "the hash of that model", since=26)
    script: str = setting(
        "",
        "the SHA-256 of the script that the leader offers",
        since=26,
        continues=True,
    )

    def __str__(self) -> str:
        return run_in_words(self.run, self.config)


def check_experiment(
    experiment: Experiment, source: str, *, trains_script: bool, rounds: int
) -> list[Problem]:
    """List what is wrong with the section, and with the job's number of `rounds` beside it."""
    problems = []
    parent = f"{experiment.parent} {experiment.parent_sha256}"
    if parent != " " and not re.fullmatch(f"{VERSION_ID} {SHA256}", parent):
        hint = "leave it out, and write gossipd run --from RUN"
        problems.append(Problem(source, "experiment.parent", "is no run's id with a hash", hint))
    if experiment.script and not re.fullmatch(SHA256, experiment.script):
        hint = "leave it out, and write gossipd run --offer"
        problems.append(Problem(source, "experiment.script", "must be a SHA-256 hash", hint))
    if not rounds and not experiment.parent:
        problems.append(Problem(source, "training.rounds", "must be at least 1, not 0"))
    if reason := why_no_config(experiment.config):
        problems.append(Problem(source, "experiment.config", reason))
    if reason := why_no_text(experiment.run):
        problems.append(Problem(source, "experiment.run", reason))
    is_of_script = trains_script and experiment.number > 0
    if experiment != Experiment() and not is_of_script:
        hint = "leave it out, and give values with gossipd run --set KEY=VALUE"
        problems.append(Problem(source, "experiment", "is filled in by a training script", hint))
    return problems
