"""The control API's methods for what joining has brought to each site: the figures of `gossipctl
compare`, and the table of all sites whose owners show theirs."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from daemon.advice.withdrawals import STILL_OUT
from daemon.control.declaring import method
from daemon.control.errors import job_invalid
from daemon.job.local_job import LocalJob
from daemon.study import comparisons
from daemon.study.sites import all_together, table
from daemon.study.sites_in_words import in_words


@method("model.compared")
async def keep(
    job: LocalJob, /, result: dict[str, Any], whole: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Keep the figures that `gossipctl compare` has found, for the report and model.show.

    `whole` is all that `gossipctl compare --json` prints. It stays on this machine. `withheld` says
    why figures that were shown are now taken back."""
    was_shown = comparisons.is_shown(job)
    try:
        await comparisons.keep(job, result, whole or {})
    except ValueError as error:
        raise job_invalid(f"these are no figures of a comparison: {error}") from None
    job.local.report("site.results", {"peer": job.local.overlay.my_id})
    return {"run": job.run, "withheld": comparisons.why_not_shown(job) if was_shown else ""}


@method("model.show")
async def show(job: LocalJob, /, shown: bool = True) -> dict[str, Any]:
    """Show this site's figures to all members, or (`shown` false) take them back.

    Refused in private jobs, and for figures that rest on fewer than `share.least_records`."""
    if shown and job.board.withdrawal:
        raise job_invalid(STILL_OUT)
    if shown and (reason := comparisons.why_not_shown(job)):
        raise job_invalid(reason)
    comparisons.post(job, shown=shown)
    return {"run": job.run, "shown": shown}


@method("model.sites", read_only=True)
async def sites(job: LocalJob, /) -> dict[str, Any]:
    """The figures of this site, and of all others that show theirs.

    - a site's `main`: the task's main `metric` of the `constant` answer and of the models `alone`,
      `last` and `at_home`, and the paired `gain` (last minus alone), each with `value`, `low` and
      `high` (95 % interval). `too_good`: an earlier release chose its models on these records
    - `total`: the mean of these figures over the sites in `peers`, weighted by their held-out
      records; null for fewer than two
    - `trainers`: how many members train
    - `withheld`: why this site's figures cannot be shown
    - `in_words`: all this as a table with notes, for people"""
    is_compared = comparisons.newest(job) is not None
    answer = {
        "run": job.run,
        "sites": table(job),
        "total": all_together(job),
        "trainers": job.local.others() + job.is_trained,
        "withheld": comparisons.why_not_shown(job) if is_compared else "",
    }
    return answer | {"in_words": asdict(in_words(answer))}
