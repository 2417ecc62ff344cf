"""The runs of a job before a given one, for its report."""

from __future__ import annotations

from typing import Any

from daemon.control.errors import RpcError
from daemon.job.local_job import LocalJob
from daemon.results.stored_runs import StoredRuns
from gossipd.api.record import EarlierRun
from gossipd_study.described_runs import version_of
from gossipd_study.totals.study_run import stored_answer
from learner.schema import as_table, flat

OF_EVERY_REPEAT = {"seed", "training.start"}


async def earlier_runs(job: LocalJob, run: str) -> list[EarlierRun]:
    """Describe the stored runs of lower versions than `run`, the oldest first; see job.record."""
    store = job.local.store
    stored = [saved.run for saved in await StoredRuns(job).all()]
    names = sorted(
        (name for name in stored if 0 < version_of(name) < version_of(run)), key=version_of
    )
    now = await _settings(job, run) if names else {}
    runs: list[EarlierRun] = []
    for name in names:
        before = await _settings(job, name)
        answer = await store.in_thread(stored_answer, store, name)
        keys = {key for key in before.keys() | now.keys() if before.get(key) != now.get(key)}
        # A column's settings are named as data.columns.NAME.
        changed = sorted({".".join(key.split(".")[:3]) for key in keys - OF_EVERY_REPEAT})
        runs.append(
            {
                "run": name,
                "sites": list(answer.get("sites") or before.get("study.sites", ())),
                "records": answer.get("records"),
                "changed": changed if before and now else None,
            }
        )
    return runs


async def _settings(job: LocalJob, run: str) -> dict[str, Any]:
    """Return a run's settings by their keys; {} if its job is not stored."""
    if job.posted is not None and job.posted.run == run:
        return flat(as_table(job.posted.job))
    try:
        return flat(as_table(await StoredRuns(job).job(run)))
    except RpcError:
        return {}
