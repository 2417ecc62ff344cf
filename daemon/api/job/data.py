"""The control API's methods with which peers agree on how to standardize a table's numeric columns.

Each owner views the rounded means and spreads of its data (`figures`), and may `share` them in a
notice. The leader views the combined scale (`scales`), and submits the job with it (`agree`).
"""

from __future__ import annotations

import dataclasses
import json
from typing import Annotated

import trio

from daemon.advice.withdrawals import STILL_OUT
from daemon.api.job.posting import post
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, job_invalid
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.programs import ask
from daemon.job.state.messages import MAX_NOTICE
from daemon.job.state.topics import FIGURES
from gossipd.api.data import AgreedScales, OwnScales, ScaleChange, SharedScales
from gossipd.api.jobs import SubmittedJob
from gossipd.api.parameters import ShownFingerprint
from gossipd.fingerprints import changed_meanwhile, differs, fingerprint
from learner.job import columns
from learner.job.columns import Column
from learner.job.scales import MIN_ROWS, Figures, agreed, as_table, read
from learner.job.settings import Job
from learner.programs import ProgramFailed
from learner.questions import ColumnFigures
from learner.schema import SchemaError

NO_COLUMNS = "the network's job does not say what columns mean (data.columns)"
PRIVATE = "the job is private: nothing is sent that was computed from records"


@method("data.figures", errors=[Code.JOB_INVALID])
async def figures(job: LocalJob, /) -> OwnScales:
    """This owner's rounded means and spreads, beside the job's scale; nothing is sent."""
    posted = _job_with_scales(job)
    complete_job = await _job_with_columns(job, posted)
    config = job.config
    source = config.data.source or complete_job.data.source
    min_records = config.share.least_records
    try:
        # Another process reads the table and computes the figures.
        own_figures: Figures = await ask(
            ColumnFigures(
                source, complete_job.to_json(), config.own_table(complete_job.name), min_records
            )
        )
    except ProgramFailed as error:
        raise job_invalid(str(error)[-1000:]) from None
    job_columns = await _columns_of(complete_job)
    job_scales = {
        name: [job_columns[name].typical, job_columns[name].spread] for name in own_figures
    }
    scaled_names = [
        name for name, column in job_columns.items() if column.kind in ("number", "date")
    ]
    return {
        "run": posted.run,
        "job_id": job.id,
        "figures": own_figures,
        "in_job": job_scales,
        # The scale of these columns refers to logarithms of the values.
        "logarithms": [name for name in own_figures if job_columns[name].log_around],
        "withheld": [name for name in scaled_names if name not in own_figures],
        "least": max(MIN_ROWS, min_records),  # the fewest records on which a figure may rest
    }


@method("data.share", errors=[Code.JOB_INVALID], audit=Audit(shows=("run",)))
async def share(
    job: LocalJob,
    /,
    run: Annotated[str, "the `run` of data.figures"],
    figures: Annotated[dict[str, list[float]], "the `figures` of data.figures"],
) -> SharedScales:
    """Send figures that this owner has seen (`data.figures`) to the other members."""
    if _job_with_scales(job).run != run:
        raise job_invalid("the network has another job now; look at the figures again")
    if job.board.withdrawal:
        raise job_invalid(STILL_OUT)
    try:
        # `read` only checks the form here, and raises ValueError.
        read(text := json.dumps(figures))
        if len(text) > MAX_NOTICE:
            raise ValueError(f"{len(figures)} columns are too many for this message")
        job.notices.publish(FIGURES, figures, run=run)
    except ValueError as error:
        raise job_invalid(str(error)) from None
    return {"run": run, "columns": len(figures)}


@method("data.scales", read_only=True, errors=[Code.JOB_INVALID])
async def scales(job: LocalJob, /) -> AgreedScales:
    """The scale that the owners' figures give, beside the job's."""
    try:
        posted = _job_with_scales(job)
    except RpcError:  # the job has no scale to agree on
        run = job.local.progress.run
        return {
            "run": run,
            "job_id": job.id,
            "owners": [],
            "changed": {},
            "fingerprint": fingerprint(run),
            "logarithms": [],
        }
    complete_job = await _job_with_columns(job, posted)
    owner_figures = _figures_by_owner(job, run := posted.run)
    before = await _columns_of(complete_job)
    after = agreed(before, owner_figures.values())
    changed: dict[str, ScaleChange] = {
        name: {
            "job": [before[name].typical, before[name].spread],
            "agreed": [column.typical, column.spread],
        }
        for name, column in after.items()
        if column != before[name]
    }
    logarithms = [name for name in changed if before[name].log_around]
    return {
        "run": run,
        "job_id": job.id,
        "owners": sorted(owner_figures),
        "changed": changed,
        "fingerprint": fingerprint(run, as_table(after)),
        "logarithms": logarithms,
    }


@method("data.agree", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED], audit=Audit(shows=("run",)))
async def agree(
    job: LocalJob, /, run: Annotated[str, "the `run` of data.scales"], shown: ShownFingerprint = ""
) -> SubmittedJob:
    """Submit the job again with the scale of `data.scales`. Training begins anew."""
    posted = _job_with_scales(job)
    if posted.run != run:
        raise job_invalid("the network has another job now; look at the scale again")
    complete_job = await _job_with_columns(job, posted)
    owner_figures = _figures_by_owner(job, run)
    table = as_table(agreed(await _columns_of(complete_job), owner_figures.values()))
    if differs(shown, fingerprint(run, table)):  # an owner has sent other figures
        raise job_invalid(changed_meanwhile("the scale", "gossipctl data agree"))
    new = dataclasses.replace(
        complete_job, data=dataclasses.replace(complete_job.data, columns=table)
    )
    return await post(job, new)


async def _job_with_columns(job: LocalJob, posted: PostedJob) -> Job:
    """Return the job's settings with its columns. If the posted job has only their hash, they may
    have to be fetched from a neighbour first. Raises RpcError.
    """
    try:
        # The callback would be told why the columns are not here yet; that is ignored.
        return await job.attachments.whole(posted.job, lambda reason: None)
    except SchemaError as error:
        raise job_invalid(str(error)) from None


def _figures_by_owner(job: LocalJob, run: str) -> dict[str, Figures]:
    return job.notices.read(FIGURES, run)  # leaves out malformed ones


def _job_with_scales(job: LocalJob) -> PostedJob:
    """Return the current job. Raises RpcError if it has no scale to agree on."""
    posted = job.posted
    # `attached` is the hash that stands for the columns if they are many.
    if posted is None or not (posted.job.data.columns or posted.job.data.attached):
        raise job_invalid(NO_COLUMNS)
    if posted.job.privacy.active:
        raise job_invalid(PRIVATE)
    return posted


async def _columns_of(settings: Job) -> dict[str, Column]:
    """Parse the job's columns in a thread, because thousands of them take a second."""
    return await trio.to_thread.run_sync(columns.read, settings.data.columns)
