"""The control API's methods for a study's answer, and for the totals of an owner's script."""

from __future__ import annotations

import base64
from typing import Annotated, Any, cast

import trio

from daemon.advice.result_headlines import beyond_totals
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, refused
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.training.data_use import record_change, record_use
from daemon.job.training.extension import Stage
from daemon.results.stored_runs import StoredRuns
from gossipd.api.parameters import RunName
from gossipd.api.study import (
    EndedTotals,
    PendingTotal,
    ScriptTotal,
    ShortAnswer,
    StudyAnswer,
    StudyResults,
)
from gossipd.messages import Message
from gossipd_study.answer.in_short import InShort, of_one_site, of_study, question
from gossipd_study.answer.stored import PAGE_WORDING
from gossipd_study.extension import study_run
from gossipd_study.totals.integers import WORD, TotalFailed
from gossipd_study.totals.signatures import signatures_of
from gossipd_study.totals.study_run import OUTSIDE, StudyRun, stored_answer, stored_proof
from learner.schema import as_table

WAIT_S = 2.0  # well below a client's timeout
NO_FIGURE = "Training is finished, but this site has no figure on held-out records."
NO_SCRIPT = (
    "gossipd.total needs a job with study.sites and statistics.script (gossipd manual totals)"
)


@method(
    "job.results",
    read_only=True,
    errors=[Code.UNKNOWN_RUN],
    audit=Audit(
        has_results=lambda reply: reply["state"] == "done" or reply["in_short"]["sentences"]
    ),
)
async def results(job: LocalJob, /, run: RunName = "") -> StudyResults:
    """The study's evaluation and statistics over all sites, of the current run or another one."""
    study = study_run(job)
    store = job.local.store
    if job.posted is None:
        raise RpcError(Code.UNKNOWN_RUN, "there is no job yet, so there are no results")
    posted = job.posted
    if run in ("", posted.run):
        run = posted.run
        answer = study.answer if study else {}
        stage = job.extension.stage()
        if study is not None:
            study.collect_signatures()
    elif answer := await store.in_thread(stored_answer, store, run):
        stage = Stage("done")
    else:
        await StoredRuns(job).check(run)
        stage = Stage("none", Message("this run has ended without an answer at this site"))
    other_trainers = str(beyond_totals(job)) if answer and run == posted.run else ""
    short = await _in_short(job, posted, run, answer)
    figures = {key: value for key, value in answer.items() if key != PAGE_WORDING}
    signatures = None
    if answer:
        signatures = await store.in_thread(lambda: signatures_of(answer, stored_proof(store, run)))
    empty: StudyAnswer = {"records": None, "sites": [], "evaluation": None, "regression": []}
    return {
        **empty,
        **cast("StudyAnswer", figures),
        "state": stage.state,
        "reason": str(stage.reason),
        "waits_for": list(stage.waits_for),
        "run": run,
        "other_trainers": other_trainers,
        "in_short": short,
        "signatures": signatures,
    }


async def _in_short(
    job: LocalJob, posted: PostedJob, run: str, answer: dict[str, Any]
) -> ShortAnswer:
    summary = of_study(answer)
    progress = job.local.progress
    is_finished = run == progress.run and progress.state is State.FINISHED and posted.job.trains
    if is_finished and not summary.sentences and job.extension.stage().state == "none":
        summary = of_one_site(progress.results.last or {}, progress.standing)
        summary = summary if summary.sentences else InShort([NO_FIGURE])
    try:
        asked = question(
            as_table(posted.job if run == posted.run else await StoredRuns(job).job(run))
        )
    except RpcError:  # the answer outlives the checkpoints, which have the job
        asked = ""
    return {
        "question": asked,
        "sentences": summary.sentences,
        "figures": [
            {"title": figure.title, "value": figure.value, "note": figure.note}
            for figure in summary.figures
        ],
        "tone": summary.tone,
    }


@method(
    "job.total",
    errors=[Code.NETWORK_REFUSED],
    audit=Audit(shows=("number", "run"), is_repeated=True),
)
async def total(
    job: LocalJob,
    /,
    number: Annotated[int, "which total of the script this is, from 0"],
    terms: Annotated[str, "little-endian int64, in base64"],
    label: Annotated[str, "what is added; it must be the same at all sites"] = "",
    run: Annotated[str, "from the second total on: the `run` of the first"] = "",
) -> ScriptTotal | PendingTotal:
    """Add this site's `terms` to the other sites', as gossipd.total does."""
    try:
        data = base64.b64decode(terms, validate=True)
    except ValueError:
        raise refused("terms must be base64") from None
    if len(data) % WORD or not 0 <= number < 2**32:
        raise refused("terms have 8 bytes each, and their number counts from 0")
    with trio.move_on_after(WAIT_S):
        while job.obstacle:
            await job.local.news()
        study = _of_script(job)
        if run not in ("", study.run):
            raise refused("the job was replaced after this script's first total; start it again")
        try:
            if not study.totals.count and (posted := job.posted) is not None:
                await record_use(job.local, job.board, job.config, posted)
                await record_change(
                    job.local, job.board, job.config, posted, study.records.decision
                )
            summed = await study.total_for_script(number, data, label)
        except (LearnerFailed, TotalFailed) as error:
            raise refused(str(error)) from None
        sites = list(study.group.sites)
        return {"total": base64.b64encode(summed).decode(), "run": study.run, "sites": sites}
    return {"total": None, "reason": job.obstacle or str(_of_script(job).stage().reason)}


@method("job.end_totals", errors=[Code.NETWORK_REFUSED])
async def end_totals(job: LocalJob, /) -> EndedTotals:
    """Tell the other sites that this site's script needs no more totals, if it has had any."""
    study = _of_script(job)
    if study.totals.count and not study.answer:
        try:  # the script has the results, so the sites sign what they rest on
            digest = await trio.to_thread.run_sync(study.totals.sha256)
        except OSError as error:
            raise refused(f"the stored totals cannot be read: {error}; check the disk") from None
        await study.end({"totals_sha256": digest})
    return {"waits_for": list(study.stage().waits_for) if study.answer else []}


def _of_script(job: LocalJob) -> StudyRun:
    if (study := study_run(job)) is None or not study.job.statistics.script:
        raise refused(NO_SCRIPT)
    if not study.group.own:
        raise refused(OUTSIDE)
    return study
