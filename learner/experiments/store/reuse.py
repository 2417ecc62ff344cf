"""Finds which runs of an experiment are stored already, also by an earlier release.

Rules kept here:
- runs are compared by their settings as this release reads them. A setting that was added later has
  its default there, so it does not make a stored run look different;
- a stored run keeps its key. To check that its data are unchanged, the key is computed again from
  today's data and the settings as they were written then. The earliest releases stored no key;
- a run counts only if today's revision of its algorithm has made it;
- if a run is stored but has to be computed again, the reason is reported.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace

from learner.algorithms.revisions import revision_of
from learner.experiments.store.identity import Keys, Written, with_revision
from learner.experiments.store.results import Results, StoredRun
from learner.job.algorithms import GAINED, JOINT_STATISTICS, UNKNOWN_REVISION, settled_revision
from learner.job.data_sources import is_local
from learner.job.references import is_code_reference
from learner.lab.experiment import Spec
from learner.schema import as_table

OTHER_DATA = "the data, or the way in which they are read, have changed"
OTHER_SCRIPT = "the script has changed"
UNKNOWN_DATA = "the release that stored them did not note their data"
CORRECTED = "an earlier release simulated async peers and slow lines in another way"
OTHER_HEAD = "an earlier release divided own models into head and body in another way"
OWN_STATISTICS = "an earlier release would have trained BatchNorm on each peer's batches alone"
OTHER_REVISION = "their algorithm has changed"
EARLIER_REVISION = "the release that stored them did not note the revision of their algorithm"


def find_stored(
    results: Results, todo: Sequence[Spec], keys: Keys
) -> tuple[list[str | None], Counter[str]]:
    """Return, for each run of `todo`, the key of a usable stored result or None. Also count the
    stored runs that cannot be used, by reason. A usable run without a key gets one in the store.
    Raises LearnerError if the data cannot be read.
    """
    by_settings: dict[str, list[StoredRun]] = {}
    for run in reversed(results.runs()):  # the newest of equal runs counts
        # `run.spec` has its settings as they are read today, and `run.written` as they were stored.
        by_settings.setdefault(_settings(run.spec, run.written.threads), []).append(run)
    stored_keys: list[str | None] = []
    unusable: Counter[str] = Counter()
    for spec in todo:
        equal = by_settings.get(_settings(spec, keys.threads), [])
        objections = [_objection(run, spec, keys) for run in equal]
        if "" not in objections:  # no stored run is usable: count the reason of the newest
            stored_keys.append(None)
            unusable.update(objections[:1])
            continue
        run = equal[objections.index("")]
        key = run.key or keys.of(spec, run.written)
        if not run.key:
            results.give_key(run, key)
        stored_keys.append(key)
    return stored_keys, unusable


def _settings(spec: Spec, threads: int | None) -> str:
    """Return a text of all that the results depend on, except the data. The number of torch's
    `threads` belongs to that, because it can change the rounding.
    """
    training = spec.job.training
    # 0 and 1 mean the same in a simulation.
    training = replace(training, evaluate_every=training.evaluate_every or 1)
    # Neither the run's `point` in the grid, which only labels it, nor the data's folder matters.
    spec = replace(spec, job=replace(spec.job, training=training), point={}, data_dir="")
    table = asdict(spec) | {"job": as_table(spec.job)}
    return json.dumps([table, threads], sort_keys=True)


def _objection(run: StoredRun, spec: Spec, keys: Keys) -> str:
    """Return why a stored run with the settings of `spec` cannot be its result, or ''."""
    if was_corrected(run):
        return CORRECTED
    # `run.job` differs from `run.spec.job` if the storing release had another rule for choosing the
    # frozen layers. That matters only for a user's own model, which a code reference names.
    if run.job != run.spec.job and is_code_reference(spec.job.model.name):
        return OTHER_HEAD
    if run.algorithm:
        revision = settled_revision(run.algorithm, run.revision)
        if revision == UNKNOWN_REVISION:
            return EARLIER_REVISION
        if revision.removesuffix(JOINT_STATISTICS) != revision_of(run.algorithm):
            return OTHER_REVISION
    if _may_lack_joint_statistics(run):
        return OWN_STATISTICS
    if not run.key:  # without a key, nothing shows whether local files are still the same
        return UNKNOWN_DATA if is_local(spec.job.data.source) else ""
    for written in _possible_key_settings(run):
        if with_revision(keys.of(spec, written), run.revision) == run.key:
            return ""
    return OTHER_DATA if spec.script is None else OTHER_SCRIPT


def _may_lack_joint_statistics(run: StoredRun) -> bool:
    """Whether the run is from before 0.10.0, and would differ now if its model has BatchNorm."""
    spec = run.spec
    is_earlier = not run.code or re.match(r"gossipd 0\.\d\.", run.code) is not None
    is_pooled_script = spec.kind == "centralized" and spec.script is not None
    is_fixed = spec.kind == "gossip" and spec.job.training.earliest_fixed > 0
    return is_earlier and spec.job.model.may_have_batch_norm and (is_fixed or is_pooled_script)


def _possible_key_settings(run: StoredRun) -> Iterator[Written]:
    """Yield each form of the settings from which a run's key may have been computed."""
    yield (written := run.written)
    # `code` has the versions of gossipd and torch, and the earliest releases did not store it. The
    # release of commit 0396abb gave their runs a key, with its defaults for the missing settings.
    if not run.code:
        training = {"start": "continue", **written.job["training"]}
        conditions = {"cuts": [], "slow": [], "slow_rounds": 5.0, **written.conditions}
        yield replace(written, job={**written.job, "training": training}, conditions=conditions)


def was_corrected(run: StoredRun) -> bool:
    """Whether a later correction of the simulation has changed this run's results."""
    job = run.spec.job
    conditions = run.spec.conditions
    if run.spec.kind != "gossip":  # a baseline, such as training alone
        return False
    is_async = job.training.mode == "async"
    # Whether some lines are slow, and neighbours still mix over them, across several rounds.
    is_slow = bool(conditions.slow) and job.exchanges_over_rounds
    # Three releases call themselves 0.1.0, and only the last, 0396abb, has the setting "cuts". The
    # first two simulated async peers in another way. On slow lines, they never mixed with the
    # algorithms that have only since then learnt to mix across rounds (GAINED).
    if "cuts" not in run.written.conditions:
        has_gained = "over_rounds" in GAINED.get(job.algorithm.name, ())
        return is_async or (is_slow and has_gained)
    # `contraction` is a setting of the algorithms that use Chebyshev acceleration. In 0396abb, it
    # affected async and slow peers with the other algorithms too.
    ignores_contraction = job.algorithm.contraction > 0 and not job.accelerates
    return run.code.startswith("gossipd 0.1.0,") and ignores_contraction and (is_async or is_slow)
