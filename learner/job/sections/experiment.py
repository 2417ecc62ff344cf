"""The section [experiment] of a job: which run of a script it is (docs/reference/scripts.md)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from gossipd.script.runs.config_values import run_in_words, why_no_config, why_no_text
from learner.schema import Problem, setting

EXPERIMENTS_SINCE = 21  # the protocol version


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

    def __str__(self) -> str:
        return run_in_words(self.run, self.config)


def check_experiment(experiment: Experiment, source: str, *, trains_script: bool) -> list[Problem]:
    """List what is wrong with the section."""
    problems = []
    if reason := why_no_config(experiment.config):
        problems.append(Problem(source, "experiment.config", reason))
    if reason := why_no_text(experiment.run):
        problems.append(Problem(source, "experiment.run", reason))
    is_of_script = trains_script and experiment.number > 0
    if experiment != Experiment() and not is_of_script:
        hint = "leave it out, and give values with gossipd run --set KEY=VALUE"
        problems.append(Problem(source, "experiment", "is filled in by a training script", hint))
    return problems
