"""Tells stored runs apart by the algorithm that made them, and by its revision.

Tables and charts pool the runs that have one label. An experiment's runs may still be of different
algorithms: after an upgrade, after an edit of the user's class, or if the file has named another
one since. `told_apart` then puts the algorithm into the labels, so call it before any pooling.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from learner.experiments.store.results import StoredRun
from learner.experiments.store.reuse import was_corrected
from learner.job.algorithms import UNKNOWN_REVISION, settled_revision

POINT_KEY = "revision"  # in a run's point, beside the keys of the grid


def algorithm_of(run: StoredRun) -> str:
    """Word a run's algorithm, as in 'scaffold revision 3'; '' if the run has used none."""
    if not run.algorithm:
        return ""
    if (revision := _known_revision(run)) != UNKNOWN_REVISION:
        return f"{run.algorithm} revision {revision}"
    return f"{run.algorithm} of {_release(run)} (revision unknown)"


def exported_revision(run: StoredRun) -> str:
    """Word a run's revision for an exported table: '3', or 'unknown (gossipd 0.6.0)'."""
    revision = _known_revision(run)
    return f"unknown ({_release(run)})" if revision == UNKNOWN_REVISION else revision


def _known_revision(run: StoredRun) -> str:
    return run.revision if was_corrected(run) else settled_revision(run.algorithm, run.revision)


def _release(run: StoredRun) -> str:
    """Two unknown revisions are equal only if one release has computed both."""
    return run.code.partition(",")[0] or "an early release"


def told_apart(runs: Sequence[StoredRun]) -> list[StoredRun]:
    """Return the runs of one experiment, each with its algorithm in its point if that is needed:
    if one label stands for several algorithms, or one algorithm has several revisions.
    """
    by_label: dict[str, set[str]] = defaultdict(set)
    by_name: dict[str, set[str]] = defaultdict(set)
    for run in runs:
        by_label[run.spec.label].add(algorithm_of(run))
        by_name[run.algorithm].add(algorithm_of(run))
    if all(len(algorithms) == 1 for algorithms in (*by_label.values(), *by_name.values())):
        return list(runs)
    return [_with_algorithm_in_point(run) if run.algorithm else run for run in runs]


def _with_algorithm_in_point(run: StoredRun) -> StoredRun:
    point = {**run.spec.point, POINT_KEY: algorithm_of(run)}
    return replace(run, spec=replace(run.spec, point=point))
