"""Decides which changes the page offers an owner, for both the status and the methods."""

from __future__ import annotations

from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Standing
from daemon.node import Node
from gossipd_study.application import steps_of
from gossipd_study.extension import study_run
from learner.job.data_sources import missing_path

LOST = (Standing.AWAY, Standing.WITHDRAWN, Standing.DECLINED)


def takes_data(job: LocalJob) -> bool:
    """Whether the page can choose this job's data. Of added jobs, only a closed study's."""
    is_script = job.posted is not None and job.posted.job.trains_script
    if job.id:
        return not is_script and (job.posted is None or job.posted.job.study.closed)
    return job.config.learner.enabled and not is_script


def is_summing(job: LocalJob) -> bool:
    """Whether the study's totals have begun and go on, so that other data would make them fail."""
    if (study := study_run(job)) is None or job.local.progress.state is State.FAILED:
        return False
    return bool(study.totals.count) and study.stage().state in ("computing", "waiting")


def may_amend(node: Node, job: LocalJob) -> bool:
    """Whether the study was planned on this page, and its founder still has data in it."""
    state = steps_of(node).state
    if job.posted is None or not job.posted.job.study.sites or job.authors.own_objection():
        return False
    was_planned_here = bool((state.submitted or state.form).title)
    return was_planned_here and not job.board.withdrawal and _can_reopen_data(node, job)


def may_rematch(node: Node, job: LocalJob) -> bool:
    """Whether the owner can look at the matching of the data in use, and change it."""
    return job.posted is not None and _can_reopen_data(node, job) and not is_summing(job)


def _can_reopen_data(node: Node, job: LocalJob) -> bool:
    state = steps_of(node).state
    has_upload = bool(state.in_use) and not missing_path(job.config.data.source)
    return state.chosen is None and has_upload and takes_data(job)


def lost_sites(job: LocalJob) -> list[str]:
    """Return the other sites that the run needs, and that are away or have said no."""
    me = job.local.overlay.my_id
    roster = job.local.progress.start.roster
    return [
        site.name for site in roster if site.expected and site.state in LOST and site.peer != me
    ]
