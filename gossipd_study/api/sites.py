"""The control API's methods that keep, show and list the sites' results of `gossipctl compare`."""

from __future__ import annotations

from typing import Annotated, Any

from daemon.advice.withdrawals import STILL_OUT
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, job_invalid
from daemon.job.local_job import LocalJob
from daemon.job.scripts.scores import SharedScores
from daemon.results.script_runs import has_table
from gossipd.api.comparison import ModelComparison
from gossipd.api.sites import KeptComparison, ShownComparison, SiteTable, WordedSiteTable
from gossipd_study.site_figures import comparisons
from gossipd_study.site_figures.sites import all_together, table
from gossipd_study.site_figures.sites_in_words import in_words

SCORES_SHOWN = (
    "all members get your scores of this and each later run's final model, and your number of"
    " held-out records, until: gossipctl sites --hide"
)
SCORES_HIDDEN = "no member gets further scores of yours. Earlier ones stay in their records"


@method("model.compared", errors=[Code.JOB_INVALID])
async def keep(
    job: LocalJob,
    /,
    result: Annotated[
        dict[str, Any],
        "`figure`, `records`, `round`, `alone`, `together` and `at_home`, as in model.sites",
    ],
    whole: Annotated[
        ModelComparison | None,
        "all that `gossipctl compare --json` prints; it stays on this machine",
    ] = None,
) -> KeptComparison:
    """Keep the figures that `gossipctl compare` has found, for the report and model.show."""
    was_shown = comparisons.is_shown(job)
    try:
        await comparisons.keep(job, result, whole or {})
    except ValueError as error:
        raise job_invalid(f"these are no figures of a comparison: {error}") from None
    job.local.report("site.results", {"peer": job.local.overlay.my_id})
    return {"run": job.run, "withheld": comparisons.why_not_shown(job) if was_shown else ""}


@method("model.show", errors=[Code.JOB_INVALID], audit=Audit(shows=("shown",)))
async def show(
    job: LocalJob, /, shown: Annotated[bool, "false takes them back"] = True
) -> ShownComparison:
    """Show this site's figures to all members, or (`shown` false) take them back.

    In a job for scripts, these are also the scores of the current and each later run's final model.
    Refused in private jobs, and for figures that rest on fewer than `share.least_records`."""
    if shown and job.board.withdrawal:
        raise job_invalid(STILL_OUT)
    posted = job.posted
    if posted is None:  # an unattended partner may consent before the first experiment
        has_runs = bool(job.config.learner.script)
    else:
        has_runs = has_table(job) and not posted.job.privacy.active
    is_compared = comparisons.newest(job) is not None
    if shown and (is_compared or not has_runs) and (reason := comparisons.why_not_shown(job)):
        raise job_invalid(reason)
    if is_compared or not has_runs:
        comparisons.post(job, shown=shown)
    answer: ShownComparison = {"run": job.run, "shown": shown}
    scores = SharedScores(job.local, job.notices)
    if has_runs or (scores.is_allowed and not shown):
        scores.allow(is_allowed=shown)
        withheld = "" if posted is None else scores.post(posted.job)
        answer["scores"] = SCORES_SHOWN if shown else SCORES_HIDDEN
        if withheld:
            answer["scores"] += f". For the current run, {withheld}"
    return answer


@method("model.sites", read_only=True, audit=Audit(has_results=bool))
async def sites(job: LocalJob, /) -> WordedSiteTable:
    """The figures of this site, and of all others that show theirs."""
    is_compared = comparisons.newest(job) is not None
    answer: SiteTable = {
        "run": job.run,
        "sites": table(job),
        "total": all_together(job),
        "trainers": job.local.trainers.count_others() + job.is_trained,
        "withheld": comparisons.why_not_shown(job) if is_compared else "",
    }
    worded = in_words(answer)
    return {
        **answer,
        "in_words": {
            "head": list(worded.head),
            "rows": worded.rows,
            "notes": worded.notes,
            "hints": worded.hints,
        },
    }
