"""The control API's methods for what joining has brought to each site: the figures of `gossipctl
compare`, and the table of all sites whose owners show theirs."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from daemon.control.declaring import method
from daemon.control.errors import job_invalid
from daemon.job.local_job import LocalJob
from daemon.job.posting.notices import RESULTS
from daemon.results.sites import COMPARED, Result, is_shown, own_result, table

NOTHING_YET = "there are no figures of this job to show: gossipctl compare finds them"
PRIVATE = (
    "the job is private, and the figures tell something about records that it protects: they stay"
    " on this machine"
)


@method("model.compared")
async def keep(job: LocalJob, /, result: dict[str, Any]) -> dict[str, Any]:
    """Keep the figures that `gossipctl compare` has found, for the report and model.show."""
    try:
        found = msgspec.convert(result, Result)
    except (msgspec.ValidationError, ValueError) as error:
        raise job_invalid(f"these are no figures of a comparison: {error}") from None
    run = job.run
    kept = json.dumps({"run": run, "result": msgspec.to_builtins(found)})
    await job.local.store.in_thread(job.local.store.put, {COMPARED: kept})
    if is_shown(job):
        _post(job, found)
    job.local.report("site.results", {"peer": job.local.overlay.my_id})
    return {"run": run}


@method("model.show")
async def show(job: LocalJob, /, shown: bool = True) -> dict[str, Any]:
    """Show this site's figures to all members, or (`shown` false) take them back."""
    posted, own = job.posted, own_result(job)
    if shown and posted is not None and posted.job.privacy.active:
        raise job_invalid(PRIVATE)
    if shown and own is None:
        raise job_invalid(NOTHING_YET)
    _post(job, own if shown else None)
    return {"run": job.run, "shown": shown}


@method("model.sites", read_only=True)
async def sites(job: LocalJob, /) -> dict[str, Any]:
    """The figures of this site, and of all others that show theirs."""
    return {"run": job.run, "sites": table(job)}


def _post(job: LocalJob, result: Result | None) -> None:
    text = "" if result is None else msgspec.json.encode(result).decode()
    job.notices.post(RESULTS, text, run=job.run)
