"""Tells a site that its records are not in a finished model, and the job's author whose are not."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.results.contributions import is_in_model, not_in_model

NAMED = 3
REPEAT = "gossipctl job repeat"
SAVE = "To save this model: gossipctl model export FILE."


def left_out_of_model(job: LocalJob) -> tuple[str, str] | None:
    """A sentence and the next step, if a site is left out of a model that is finished."""
    progress = job.local.progress
    has_model = progress.state.startswith("finished")
    if not has_model and progress.state not in ("stopped", "failed", "off"):
        return None
    record = job.record.current() if has_model else job.record.of_others()
    if not record.model_sha256:
        return None
    ended = "Training is finished" if has_model else "The others have finished"
    save = f" {SAVE}" * has_model
    if progress.state != "off" and is_in_model(job, record) is False:
        who = progress.author or "You"
        return (
            f"{ended}, but this site's records are not in the model.",
            f"{who} can train anew with all sites that are ready: {REPEAT}.{save}",
        )
    if not progress.author and (names := not_in_model(job, record)):
        more = f" and {len(names) - NAMED} more" * (len(names) > NAMED)
        return (
            f"{ended}, but the records of {', '.join(names[:NAMED])}{more} are not in the model.",
            f"To train anew with all sites: {REPEAT}.{save}",
        )
    return None
