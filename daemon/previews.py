"""Shows a job to the holder of a ticket, before that peer joins the network.

So its owner can first check the local data against the job. Each preview is entered into this
peer's log of sent data.
"""

from __future__ import annotations

import trio

from daemon.catalogue import Catalogue, has_revoked_leader
from daemon.job.local_job import LocalJob
from daemon.storage.sent import TICKET
from learner.schema import SchemaError
from overlay.enrolment.messages import MAX_PREVIEW_BYTES, Denied
from overlay.enrolment.preview import Preview

# The time limit for fetching a job's attachments (its long column descriptions and its code), if
# this peer has never needed them.
ATTACHMENTS_S = 20.0


async def preview(catalogue: Catalogue, name: str, ticket: str) -> Preview:
    """Return the job called `name`, with its attachments, for the holder of the ticket with the id
    `ticket`. Raises Denied.
    """
    chosen = _chosen(catalogue, name)
    posted = chosen.posted
    assert posted is not None
    try:
        with trio.fail_after(ATTACHMENTS_S):
            complete_job = await chosen.attachments.whole(posted.job, lambda reason: None)
    except trio.TooSlowError:
        reason = "the inviting member has not yet received all of the job: try again in a minute"
        raise Denied("job", reason) from None
    except SchemaError:
        raise Denied("job", "the network's job is invalid: tell the inviting member") from None
    text = (await trio.to_thread.run_sync(complete_job.to_json)).encode()
    if len(text) > MAX_PREVIEW_BYTES:
        raise Denied("job", "the job is too large to be shown: ask for its file, and use --job")
    catalogue.sent.add(TICKET + ticket, posted.run, "job", round=0, size=len(text))
    catalogue.report("invitation.previewed", {"id": ticket, "name": chosen.name, "run": posted.run})
    return Preview(text, tuple(job.name for job in _offered(catalogue) if job is not chosen))


def _offered(catalogue: Catalogue) -> list[LocalJob]:
    """List the jobs that a new member gets."""
    return [job for job in catalogue.shown() if not (job.id and has_revoked_leader(job))]


def _chosen(catalogue: Catalogue, name: str) -> LocalJob:
    """Choose the job to show. Raises Denied.

    Without a name, that is the network's first job, which a new member trains. If there is no first
    job, there must be exactly one added job.
    """
    shown = _offered(catalogue)
    if not shown:
        raise Denied("job", "the network has no job yet: try again when its founder has posted one")
    if name:
        matches = [job for job in shown if name in (job.name, job.run)]
    else:
        matches = [catalogue.first] if catalogue.first in shown else shown
    if len(matches) == 1:
        return matches[0]
    # If several jobs have the same name, list the ids of their runs, which differ.
    names = [job.run for job in matches] if name and matches else [job.name for job in shown]
    problem = "the network has several jobs" if matches else "the network has no job of this name"
    raise Denied("job", f"{problem}; choose with --job: {', '.join(names)}")
