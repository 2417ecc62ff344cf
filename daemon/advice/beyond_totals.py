"""Tells when more sites have trained a study's model than its answer counts."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from gossipd.messages import Message


def beyond_totals(job: LocalJob) -> Message:
    """Name the sites that have trained the model, but are not counted in the study's totals."""
    counted = job.posted.job.study.expected if job.posted else ()
    trained = job.record.current().sites
    is_plain = not job.local.overlay.members.me.chain
    others = [
        part.name
        for part in trained
        if part.name not in counted or not (part.is_certified or is_plain)
    ]
    if not others:
        return Message()
    return Message(
        f"{len(trained)} sites have trained the model; the figures leave out {', '.join(others)}."
    )
