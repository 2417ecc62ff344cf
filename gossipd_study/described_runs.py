"""Describes a study's runs for the method `job.runs`, each with its date, changes and answer.

It reads only what this site has stored, so it needs neither an approval nor another site. A version
that was replaced before it had a model or an answer is not listed.
"""

from __future__ import annotations

from daemon.control.errors import RpcError
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import is_run_name
from daemon.job.training.checkpoint_folders import SavedRun
from daemon.results.run_history import ENDS, stored_history
from daemon.results.stored_runs import StoredRuns
from gossipd.api.runs import DescribedRun
from gossipd_study.answer.in_short import cautions, of_one_site, of_study, question
from gossipd_study.changes import changes_in_words
from gossipd_study.totals.study_run import answer_times, stored_answer
from learner.job.settings import Job
from learner.metadata.totals import has_totals
from learner.schema import as_table

SAME_PLAN = "The same plan, on the data that the sites have chosen for this run."
NOT_COMPARED = "What has changed is not known, because one of the two plans is no longer stored."


async def describe_runs(
    job: LocalJob, saved_runs: list[SavedRun], *, with_current: bool
) -> list[DescribedRun]:
    """Implement `Application.describe_runs`."""
    store = job.local.store
    trained = {saved.run: saved for saved in saved_runs}
    names = {*trained, *await store.in_thread(answer_times, store)}
    if with_current and job.run:
        names.add(job.run)
    described: list[DescribedRun] = []
    before = None
    for name in sorted(names, key=lambda name: (name == job.run, version_of(name), name)):
        settings = await _settings(job, name)
        run = await store.in_thread(_describe, job, name, settings, trained.get(name))
        if before and settings:
            run["changes"] = changes_in_words(before, settings) or [SAME_PLAN]
        elif described:
            run["changes"] = [NOT_COMPARED]
        described.append(run)
        before = settings
    return described


async def _settings(job: LocalJob, run: str) -> Job | None:
    if job.posted is not None and job.run == run:
        return job.posted.job
    try:
        return await StoredRuns(job).job(run)
    except RpcError:  # the answer outlives the checkpoints, which have the job
        return None


def _is_in_totals(job: LocalJob, settings: Job) -> bool:
    """Whether a run that this site has trained ends only with its totals."""
    site = job.local.sites.of(job.local.overlay.my_id)
    study = settings.study
    # Only a closed study's sites train it, but this one may have been renamed since.
    was_named = study.closed or site in study.sites
    return has_totals(settings) and was_named and site not in study.without


def _describe(
    job: LocalJob, run: str, settings: Job | None, saved: SavedRun | None
) -> DescribedRun:
    """Describe a run, without its changes. Reads the store."""
    store = job.local.store
    answer = stored_answer(store, run)
    history = stored_history(store, run)
    trained_at = next((event["at"] for event in history["events"] if event["kind"] in ENDS), None)
    at = answer_times(store).get(run) or trained_at or (saved.saved_at if saved else None)
    sites = settings.study.expected if settings else ()
    needs_totals = settings is not None and _is_in_totals(job, settings)
    is_finished = bool(answer) or (trained_at is not None and not needs_totals)
    sentences = of_study(answer, on_page=True).sentences
    if is_finished and not sentences:
        sentences = of_one_site(history.get("last") or {}, "").sentences
    return {
        "run": run,
        "number": version_of(run),
        "at": at,
        "is_current": run == job.run,
        "is_finished": is_finished,
        "question": question(as_table(settings)) if settings else "",
        "sites": list(answer.get("sites") or sites),
        "changes": [],
        "answer": sentences,
        "warnings": [str(warning.for_page()) for warning in cautions(answer)],
        "has_model": saved is not None,
    }


def version_of(run: str) -> int:
    """Return the version in a run's name; 0 for another text."""
    return int(run.partition("-")[0]) if is_run_name(run) else 0
