"""Applies a job file to the network's job.

The rule: a file changes only the keys that it names. A table of values, such as `data.columns`, is
one key. What gossipd has derived from a key is derived again if the file changes that key.

There are three kinds of job: for scripts, for the owners' own data, and for sample data. The
settings of one kind mean nothing to another, so a file of another kind replaces the job. A job for
sample data is always replaced, because each file describes such a job in full.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from learner.job.algorithms import SCAFFOLD
from learner.job.bases.pinning import MODEL_DEFAULTS, written_base
from learner.job.data_sources import is_public
from learner.job.defaults import as_submitted
from learner.job.reading import default_script_job, job_from_table
from learner.job.sections.plan import PlanSettings
from learner.job.settings import Job
from learner.schema import Declared, declared, toml_value

Table = dict[str, Any]

# The keys, by section, with which a file says what is trained.
SUBJECT_KEYS = {"model": {"name", "base"}, "data": {"source", "columns", "attached"}}
# By section and key: the keys of that section whose values gossipd derives from it.
DERIVED_KEYS = {
    ("model", "name"): ("code", "attached"),
    ("model", "code"): ("attached",),
    ("model", "base"): ("pinned",),
    ("data", "columns"): ("attached", "target"),
}
MAX_LISTED = 8  # kept settings in the answer to a submission
MAX_VALUE = 40  # characters of each of their values
TO_RESET = "To leave one of those out, write its default: {}"
TO_REPLACE = "To begin from the defaults: gossipctl job submit --replace FILE"
KEPT = "this file changes only the settings that it names, and the others keep their values"


def applies_to(table: Table, job: Job) -> bool:
    """Whether a file's unchecked table changes `job`. Otherwise it replaces the job."""
    name = _section(table, "model").get("name")
    data = _section(table, "data")
    if job.trains_script:
        has_data = data.get("columns") or data.get("source", job.data.source) != job.data.source
        return name in (None, "script") and not (has_data or written_base(table))
    has_sample_data = is_public(job.data.source) or is_public(str(data.get("source")))
    return name != "script" and not has_sample_data


def names_subject(table: Table) -> bool:
    """Whether an unchecked table names a model or data."""
    return any(keys & _section(table, name).keys() for name, keys in SUBJECT_KEYS.items())


def completed(table: Table, job: Job) -> Table:
    """Return the unchecked table of a job or a template, with the settings of a file's `table`."""
    merged = _kept(table, job)
    for name, value in _with_algorithm_section(table).items():
        merged[name] = _section(merged, name) | value if isinstance(value, dict) else value
    return merged


def is_unchanged(changed: Job, job: Job) -> bool:
    """Whether the job from `completed` is `job` again."""
    if changed.training.start != "fresh":  # `completed` has dropped that of `job`
        changed = replace(changed, training=replace(changed.training, start=job.training.start))
    return as_submitted(changed) == as_submitted(job)


def plan_of(template: Job) -> PlanSettings:
    """Return the plan of a script's template. One that is left to gossipd is an automatic one."""
    return replace(template.plan, auto=True) if template.leaves_plan else template.plan


def changes_plan(table: Table, changed: Job, template: Job) -> bool:
    """Whether a file's section [plan] has given a script's `template` another plan."""
    if not (template.trains_script and table.get("plan")):
        return False
    if changed.algorithm_keys is None:  # a copy of the posted job keeps a plan that gossipd chose
        return changed.plan != template.plan
    return plan_of(changed) != plan_of(template)


def kept_in_words(table: Table, job: Job) -> str:
    """List the settings that a file keeps from `job`, unless they are defaults; '' if none.

    An owner who has deleted a line from the file reads here that its value has stayed."""
    settings = []
    for setting in _kept_settings(table, job):
        value = toml_value(setting.value_in(job))
        is_short = len(value) <= MAX_VALUE
        settings.append(f"{setting.name} = {value}" if is_short else setting.name)
    if len(settings) > MAX_LISTED:
        settings[MAX_LISTED:] = [f"{len(settings) - MAX_LISTED} more"]
    return ", ".join(settings)


def kept_note(table: Table, job: Job) -> str:
    """Say how to undo the settings that a file keeps from `job`; '' if it keeps only defaults.

    The checks of a job often advise to leave a key out. That does not help if the key comes from
    `job`, so this note goes with their problems.
    """
    default_job = _with_chosen_plan(_default_like(job))
    if job.trains_script:  # the default job leaves this choice to gossipd
        default_job = replace(default_job, algorithm=replace(default_job.algorithm, name=SCAFFOLD))
    resets = [
        f"{setting.name} = {toml_value(setting.value_in(default_job))}"
        for setting in _kept_settings(table, job)
    ]
    return f"{KEPT}. {TO_RESET.format(', '.join(resets))}. {TO_REPLACE}" if resets else ""


def _kept_settings(table: Table, job: Job) -> list[Declared]:
    """Return the settings that an owner has chosen for `job`, and that a file does not name."""
    kept = _kept(table, job)
    named = _with_algorithm_section(table)
    derived = {(section, key) for (section, _), keys in DERIVED_KEYS.items() for key in keys}
    default_job = _with_chosen_plan(_default_like(job))
    settings = []
    for setting in declared(Job):
        section = setting.section
        key = setting.key
        if key not in _section(kept, section) or key in _section(named, section):
            continue
        if key in SUBJECT_KEYS.get(section, ()) or (section, key) in derived:
            continue
        # A named algorithm counts even if it is dpsgd, because gossipd would choose another one.
        is_algorithm = job.trains_script and setting.name == "algorithm.name"
        if is_algorithm or setting.value_in(job) != setting.value_in(default_job):
            settings.append(setting)
    return settings


def _kept(table: Table, job: Job) -> Table:
    """Return what the author of `job` had to write, without what a file's `table` outdates.

    Some defaults depend on other settings, such as the topology on secure aggregation. They are
    left out, so that they follow the file.
    """
    defaults = as_submitted(_default_like(job))
    if job.model.base:
        defaults["model"] |= MODEL_DEFAULTS
    written = _differences(as_submitted(job), defaults)
    _section(written, "training").pop("start", None)  # it was meant for one submission
    if job.trains_script:
        written.setdefault("model", {})["name"] = job.model.name
        if not job.leaves_plan:
            written.setdefault("plan", {"auto": False})
    if job.names_graph:
        written.setdefault("gossip", {})["topology"] = job.gossip.topology
    for (name, key), derived_keys in DERIVED_KEYS.items():
        section = _section(written, name)
        if _section(table, name).get(key, section.get(key)) != section.get(key):
            for derived_key in derived_keys:
                section.pop(derived_key, None)
    return written


def _default_like(job: Job) -> Job:
    """Return the values that the author of `job` gets without writing them."""
    plain = default_script_job() if job.trains_script else Job()
    if not job.privacy.secure_aggregation:
        return plain
    table = {"model": {"name": plain.model.name}, "privacy": {"secure_aggregation": True}}
    return replace(job_from_table(table, source="the defaults"), privacy=plain.privacy)


def _with_chosen_plan(job: Job) -> Job:
    return replace(job, plan=plan_of(job))


def _section(table: Table, name: str) -> Table:
    """Return a section of an unchecked table; an empty one if it is missing or no table. The name
    '' stands for the keys at the top."""
    section = table.get(name) if name else table
    return section if isinstance(section, dict) else {}


def _with_algorithm_section(table: Table) -> Table:
    """`algorithm = "NAME"` is short for a section with only that name."""
    if isinstance(table.get("algorithm"), str):
        return {**table, "algorithm": {"name": table["algorithm"]}}
    return table


def _differences(table: Table, defaults: Table) -> Table:
    """Return the settings of a table that `defaults` lacks, or has with another value."""
    differences: Table = {}
    for name, value in table.items():
        if isinstance(value, dict):
            usual = defaults.get(name, {})
            section = {key: own for key, own in value.items() if usual.get(key) != own}
            if section:
                differences[name] = section
        elif value != defaults.get(name):
            differences[name] = value
    return differences
