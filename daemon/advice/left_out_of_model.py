"""Warns when a finished model lacks the records of a site. That site's owner is told, and so is the
job's author."""

from __future__ import annotations

from daemon.advice.roster import not_awaited
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.record.statements import Record, unrecorded
from daemon.results.contributions import is_in_model, not_in_model
from gossipd.messages import Message, Remedy

NAMED = 3
SAVE = Remedy("To save this model: gossipctl model export FILE.", page="")


def left_out_of_model(job: LocalJob) -> Message | None:
    """Return a sentence and the next step if a site is left out of a finished model."""
    progress = job.local.progress
    has_model = progress.state.is_finished
    if not has_model and not progress.state.is_halted:
        return None
    record = job.record.current() if has_model else job.record.of_others()
    if not record.model_sha256:
        return None
    ended = "Training is finished" if has_model else "The others have finished"
    if progress.state is not State.OFF and is_in_model(job, record) is False:
        who = progress.author or "You"
        message = Message(
            f"{ended}, but this site's records are not in the model.",
            Remedy(
                f"{who} can train anew with all sites that are ready: gossipctl job repeat.",
                page=f"{who} can repeat the study with all sites that are ready.",
            ),
        )
    elif not progress.author and (names := _missed(job, record)):
        whose = ", ".join(names[:NAMED])
        if len(names) > NAMED:
            whose += f" and {len(names) - NAMED} more"
        message = Message(
            f"{ended}, but the records of {whose} are not in the model.",
            Remedy(
                "To train anew with all sites: gossipctl job repeat.",
                page="To train anew with all sites, repeat the study.",
            ),
        )
    elif idle := _only_inherited(job, record):
        message = Message(
            f"{ended}, but {', '.join(idle[:NAMED])} took no step in this run.",
            "The model has those records only from earlier runs.",
        )
    else:
        return None
    return message.with_remedies(SAVE) if has_model else message


def _missed(job: LocalJob, record: Record) -> list[str]:
    """Name the sites that are not in the model, and that a repeat could bring in."""
    excused = not_awaited(job) | job.local.progress.withdrawals.keys()
    names = {job.local.name_of(peer) for peer in excused}
    return [name for name in not_in_model(job, record) if name not in names]


def _only_inherited(job: LocalJob, record: Record) -> list[str]:
    """Name the sites whose records are in the model only from earlier runs. The author is told of
    all live ones; another owner only of this site."""
    local = job.local
    trained = {part.key for part in record.sites}
    if not trained or unrecorded(record.gaps):
        return []
    me = local.overlay.my_id
    is_live = local.overlay.members.is_live
    return [
        "this site" if part.peer == me else local.name_of(part.peer)
        for part in record.inherited
        if part.key not in trained
        and (part.peer == me or (not local.progress.author and is_live(part.peer)))
    ]
