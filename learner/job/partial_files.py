"""Completes a job file that only changes some settings of the network's job.

A file that names a model or a source of data is a whole job, and its other settings have their
defaults. Any other file is *partial*: what it does not name keeps its value.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from learner.job.data_sources import is_public
from learner.job.defaults import as_submitted
from learner.job.reading import default_script_job
from learner.job.settings import Job
from learner.schema import as_table, flat

# The keys, by section, with which a file says what is trained.
SUBJECT_KEYS = {"model": {"name", "base"}, "data": {"source", "columns", "attached"}}
KEPT = (
    "this file changes only the settings that it names, and the others keep their values. To leave"
    " one of those out, write its default: {}"
)


def is_partial(table: dict[str, Any]) -> bool:
    """Whether an unchecked table names neither a model nor data."""
    sections = {name: table.get(name, {}) for name in SUBJECT_KEYS}
    return all(
        isinstance(section, dict) and SUBJECT_KEYS[name].isdisjoint(section)
        for name, section in sections.items()
    )


def can_be_changed(job: Job) -> bool:
    """Whether partial files apply to a job. One for sample data is simply replaced, because a file
    without a model and data describes such a job in full."""
    return job.trains_script or not is_public(job.data.source)


def completed(partial: dict[str, Any], job: Job) -> dict[str, Any]:
    """Return the unchecked table of a job or a template, with the settings of `partial`."""
    # Start from what the job's author had to write. Some defaults depend on other settings, such as
    # the topology on secure aggregation, and so must follow the partial file.
    defaults = as_submitted(default_script_job() if job.trains_script else Job())
    table = as_submitted(job)
    written = _differences(table, defaults) | {name: table[name] for name in SUBJECT_KEYS}
    written.get("training", {}).pop("start", None)  # it was meant for one submission
    if job.trains_script and not job.leaves_plan and not written.get("plan"):
        written["plan"] = {"auto": False}
    if job.names_graph:
        written.setdefault("gossip", {})["topology"] = job.gossip.topology
    for name, value in _with_algorithm_section(partial).items():
        is_section = isinstance(value, dict) and isinstance(written.get(name), dict)
        written[name] = written[name] | value if is_section else value
    return written


def kept_note(partial: dict[str, Any], job: Job) -> str:
    """Name the settings that a partial file keeps from `job`, and their defaults; '' if it keeps
    only defaults.

    The checks of a job often advise to leave a key out. That does not help if the key comes from
    `job`, so this note goes with their problems.
    """
    defaults = flat(as_table(default_script_job() if job.trains_script else Job()))
    kept = flat(completed(partial, job)).keys() - flat(_with_algorithm_section(partial)).keys()
    values = flat(as_table(job))
    subject = {f"{section}.{key}" for section, keys in SUBJECT_KEYS.items() for key in keys}
    resets = [
        f"{key} = {json.dumps(default)}"
        for key, default in defaults.items()
        if key in kept - subject and values.get(key, default) != default
    ]
    return KEPT.format(", ".join(resets)) if resets else ""


def is_unchanged(changed: Job, job: Job) -> bool:
    """Whether the job from `completed` is `job` again."""
    training = replace(changed.training, start=job.training.start)
    # `completed` writes `plan.auto = false` also for a job of 0.8.0 that merely has no plan.
    changed = replace(changed, training=training, declines_plan=job.declines_plan)
    return as_submitted(changed) == as_submitted(job)


def _with_algorithm_section(partial: dict[str, Any]) -> dict[str, Any]:
    """`algorithm = "NAME"` is short for a section with only that name."""
    if isinstance(partial.get("algorithm"), str):
        return {**partial, "algorithm": {"name": partial["algorithm"]}}
    return partial


def _differences(table: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a table that `defaults` lacks, or has with another value."""
    differences: dict[str, Any] = {}
    for name, value in table.items():
        if isinstance(value, dict):
            usual = defaults.get(name, {})
            section = {key: own for key, own in value.items() if usual.get(key) != own}
            if section:
                differences[name] = section
        elif value != defaults.get(name):
            differences[name] = value
    return differences
