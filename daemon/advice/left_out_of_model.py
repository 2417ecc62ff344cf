"""Tells a site that its records are not in a finished model, and the job's author whose are not."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.results.contributions import is_in_model, not_in_model

NAMED = 3
REPEAT = "gossipctl job repeat"


def left_out_of_model(job: LocalJob) -> tuple[str, str] | None:
    """A sentence and the next step, if a site is left out of a model that is finished."""
    progress, record = job.local.progress, job.record.current()
    who = f"{progress.author} can" if progress.author else "You can"
    if progress.state.startswith("finished"):
        if is_in_model(job, record) is False:
            return (
                "Training is finished, but this site's records are not in the model.",
                f"It took no step before the others had finished. {who} train anew with all"
                f" sites: {REPEAT}. To save the others' model: gossipctl model export FILE.",
            )
        if not progress.author and (names := not_in_model(job, record)):
            more = f" and {len(names) - NAMED} more" * (len(names) > NAMED)
            return (
                f"Training is finished, but the records of {', '.join(names[:NAMED])}{more} are"
                " not in the model.",
                f"When they are ready, train anew with all sites: {REPEAT}. To save this model:"
                " gossipctl model export FILE.",
            )
    elif progress.state in ("stopped", "failed") and job.record.has_ended_without_me():
        return (
            "The others have finished, and this site's records are not in the model.",
            f"{who} train anew with all sites, when this one is ready: {REPEAT}.",
        )
    return None
