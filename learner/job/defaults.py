"""Chooses the algorithm for a script's job that names none.

The choice is between `dpsgd`, which plainly averages models, and `scaffold`, which also corrects
client drift. When such a job is read, it gets dpsgd with equal weights, as in 0.4.0. The leader's
daemon then chooses (`daemon.job.training.defaults`), and the first row that fits counts:

| if | algorithm |
|---|---|
| the job's checks refuse scaffold | dpsgd |
| the job continues a run | that run's |
| the leader's script cannot correct its gradients | dpsgd |
| otherwise | scaffold |

With scaffold, peers are weighted by their numbers of records if the leader's script passes
`samples` and the job names no weighting. So are they if only that script's lack of a correction
rules out scaffold. Other jobs with dpsgd keep equal weights. So do jobs with secure aggregation,
where a large owner's update would hardly be hidden in the sum.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

from learner.job.algorithms import QUASI_GLOBAL, SCAFFOLD
from learner.job.lengths import leaving_length_open
from learner.job.reading import problems_of
from learner.job.sections.experiment import EXPERIMENTS_SINCE
from learner.job.settings import Job
from learner.schema import as_table, flat, table_without, toml_value

PLAIN = "dpsgd"
# The keys of [algorithm] that gossipd may choose.
NAME = "name"
WEIGHTING = "weighting"
# A reason why a job does not get scaffold.
CONTINUES = "it continues an earlier run; for scaffold, submit it with --fresh"


@dataclass(frozen=True, slots=True)
class ScriptTraits:
    """What the leader's script has said about itself."""

    uncorrected: str = ""  # why it cannot correct its gradients; '' if it can
    has_samples: bool = False  # whether it passes its number of records as `samples`


def open_keys(job: Job) -> tuple[str, ...]:
    """Return the keys of [algorithm] that a job's file leaves to gossipd."""
    written = job.algorithm_keys  # None if the file leaves nothing open
    if written is None or NAME in written or not job.trains:
        return ()
    return (NAME,) if WEIGHTING in written else (NAME, WEIGHTING)


def as_submitted(job: Job) -> dict[str, Any]:
    """Convert `job` to the table that is sent to a daemon, so that the daemon finds the same open
    keys. The newest settings are left out while they have their defaults.
    """
    table = table_without(
        job, lambda setting, value: setting.since >= EXPERIMENTS_SINCE and value == setting.default
    )
    # The table has all other settings, so remove again what the job's file has left open: the
    # run length, keys of [algorithm], and the plan.
    table = leaving_length_open(table, job)
    if job.algorithm_keys is not None:
        algorithm = table.pop("algorithm")
        if job.algorithm_keys:
            table["algorithm"] = {key: algorithm[key] for key in job.algorithm_keys}
    if job.leaves_plan:
        table["plan"] = {}  # an empty section leaves the plan to gossipd
    if job.names_graph:
        # The user has chosen the default graph on purpose. If [gossip] had all keys, the daemon
        # would assume that a program wrote them, and choose the graph itself. So drop one default.
        del table["gossip"]["mixing"]
    json_table: dict[str, Any] = json.loads(json.dumps(table))  # with lists in place of tuples
    return json_table


def as_shown(template: Job) -> dict[str, Any]:
    """Convert a template for the API's `job.show`. Unlike in `as_submitted`, the table keeps all
    keys of the run length and of [gossip]."""
    return as_submitted(replace(template, length_keys=None, names_graph=False))


def choose(
    job: Job,
    keys: Collection[str],
    *,
    script: ScriptTraits,
    earlier: Job | None = None,
) -> tuple[Job, str]:
    """Return `job` with values for its open `keys`, and the reason why it does not get scaffold (''
    if it does).

    `earlier` is the job of the last run that has trained.
    """
    plain = without_correction(job, keys)
    corrected = _with_algorithm(plain, name=SCAFFOLD)
    continued = _continuing(plain, keys, earlier)
    if problems := problems_of(corrected):
        return continued or plain, f"scaffold does not go with {_obstacle(job, problems[0].key)}"
    if continued is not None and continued.algorithm.name != SCAFFOLD:
        return continued, CONTINUES
    if continued is not None:
        return continued, ""
    chosen = corrected
    reason = ""
    if script.uncorrected:
        chosen = plain
        reason = f"the leader's script cannot correct its gradients ({script.uncorrected})"
    weighted = _with_algorithm(chosen, weighting="samples")
    may_weigh = WEIGHTING in keys and not job.privacy.secure_aggregation
    if script.has_samples and may_weigh and not problems_of(weighted):
        return weighted, reason
    return chosen, reason


def without_correction(job: Job, keys: Collection[str]) -> Job:
    """Return `job` with dpsgd, and with equal weights if the weighting is among the open `keys`."""
    weighting = "equal" if WEIGHTING in keys else job.algorithm.weighting
    return _with_algorithm(job, name=PLAIN, weighting=weighting)


def possible_defaults(job: Job) -> tuple[str, ...]:
    """Return the algorithms that this release or an earlier one gives a job that names none."""
    if job.algorithm_keys == ():  # the file has no key in [algorithm]
        return SCAFFOLD, PLAIN
    # Up to 0.4.0, a section [algorithm] without a name got qg-dsgdm (QUASI_GLOBAL).
    return SCAFFOLD, PLAIN, QUASI_GLOBAL


def as_chosen_for(job: Job, keys: Collection[str], earlier: Job) -> Job:
    """Copy the values of the open `keys` from the job `earlier` to `job`, if gossipd itself could
    have chosen that algorithm. Otherwise return `job` unchanged.
    """
    if earlier.algorithm.name not in possible_defaults(job):
        return job
    return _with_algorithm(job, **{key: getattr(earlier.algorithm, key) for key in keys})


def is_fallback(job: Job, earlier: Job) -> bool:
    """Whether `job` equals `earlier`, but with dpsgd in place of scaffold. It then sends less."""
    return job in _fallbacks(earlier)


def continues(job: Job, earlier: Job) -> bool:
    """Whether `job` goes on with a run of `earlier` at that run's round, perhaps as a fallback."""
    return any(map(job.is_same_training, (earlier, *_fallbacks(earlier))))


def _obstacle(job: Job, key: str) -> str:
    """Name the setting that rules out scaffold, from the `key` that the checks have reported."""
    if job.privacy.active:  # the checks report only the algorithm's name here
        return "differential privacy"
    return f"{key} = {toml_value(flat(as_table(job)).get(key, ''))}"


def _fallbacks(job: Job) -> tuple[Job, ...]:
    """Return a script's job with dpsgd in place of scaffold, once with its own weighting and once
    with equal weights. Return () for any other job.
    """
    if not job.trains_script or job.algorithm.name != SCAFFOLD:
        return ()
    return without_correction(job, (NAME,)), without_correction(job, (NAME, WEIGHTING))


def _continuing(job: Job, keys: Collection[str], earlier: Job | None) -> Job | None:
    """Fill in the open keys so that `job` continues the run of `earlier`; None if it cannot."""
    if earlier is None or job.training.start == "fresh":
        return None
    candidate = as_chosen_for(job, keys, earlier)
    return candidate if candidate.is_same_training(earlier) else None


def _with_algorithm(job: Job, *, name: str | None = None, weighting: str | None = None) -> Job:
    algorithm = replace(
        job.algorithm,
        name=name or job.algorithm.name,
        weighting=weighting or job.algorithm.weighting,
    )
    return replace(job, algorithm=algorithm)
