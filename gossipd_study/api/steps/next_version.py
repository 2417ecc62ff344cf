"""Makes an amendment the next version of a study, and posts it.

Rules kept here:
- it is posted like any other version, so each site's approval, privacy budget and comparison of
  records apply as they do to a repeat;
- the founder's review has any change of the founder's own records or protection, so the founder is
  asked once;
- it has another seed and starts from fresh weights, for the reasons in `daemon.api.job.repeating`;
- once a site is invited the job keeps its name, under which the sites store their matchings;
- a dropped site's invitation is cancelled, and no repeat takes that site back unasked;
- the current run keeps its upload until the amendment is posted, and gets it back otherwise;
- the page lifts only the requirement of secure aggregation that it has set itself.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, replace

import trio

from daemon.api.job.posting import post
from daemon.api.job.repeating import exclude_sites, next_seed
from daemon.config.remembered import forget_setting, remember_also
from daemon.config.settings import DataSettings
from daemon.control.errors import refused
from daemon.identity.renewal import take_site
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobRejected
from daemon.job.posting.consent import Intent
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.state.messages import Proof
from daemon.node import Node
from gossipd.messages import ASK_OPERATOR, Message
from gossipd_study.api.steps.data import data_in_use, restore_data, use_data
from gossipd_study.api.steps.offers import is_summing
from gossipd_study.api.steps.working import wrong
from gossipd_study.application import meant_job, steps_of
from gossipd_study.extension import study_run
from gossipd_study.page.steps.state import Replaced
from gossipd_study.totals.approved_records import ApprovedRecords
from gossipd_study.totals.changes_of_records import Change
from gossipd_study.totals.record_states import RecordStates
from learner.job.settings import Job
from learner.metadata.totals import has_answer
from learner.protocol.messages import ReadRows, RowsRead

MASKS = "privacy.secure_aggregation"
MASKS_REQUIRED = f"Your site requires secure aggregation. To do without it, {ASK_OPERATOR}."
IS_SUMMING = (
    "The answer is being computed from your earlier file. Wait for it, or discard the changes and"
    " amend the study with that file."
)


def as_next_version(node: Node, job: LocalJob, drafted: Job) -> Job:
    """Make a drafted job the successor of the posted one. Raises RpcError."""
    assert job.posted is not None
    _check_own_site(node, job, drafted.study.sites[0])
    drops_masks = node.config.privacy.secure_aggregation and not drafted.privacy.secure_aggregation
    if drops_masks and not steps_of(node).state.requires_masks:
        raise wrong("secure_aggregation", MASKS_REQUIRED)
    sites = job.local.sites
    is_known_to_others = (
        job.id or sites.invited or job.local.trainers.count_others() or len(sites.held()) > 1
    )
    return replace(
        drafted,
        name=job.name if is_known_to_others else drafted.name,
        seed=next_seed(job.run),
        training=replace(drafted.training, start="fresh"),
    )


def _check_own_site(node: Node, job: LocalJob, name: str) -> None:
    """Raise RpcError unless this computer can stand for the site with this name."""
    own = node.credentials.site
    if not own or name == own:
        return
    sites = job.local.sites
    if sites.members_of(name) or name in sites.invited:
        raise wrong("own-site", f"{name} is another site. Give yours a name of its own.")
    if not node.credentials.is_founder or len(node.catalogue.shown()) > 1:
        raise wrong("own-site", f"Your site is known as {own} beyond this study. Keep that name.")


def consequences(job: LocalJob, amended: Job) -> list[str]:
    """Warn the founder of what the amendment does to the current run, and to dropped sites."""
    assert job.posted is not None
    warnings = []
    progress = job.local.progress
    stage = job.extension.stage()
    has_ended = stage.state == "none" and progress.state.is_finished
    if stage.state == "done" and stage.waits_for:
        late = ", ".join(stage.waits_for)
        warnings.append(f"{late} may not have the current answer yet, and would then never get it.")
    elif progress.start.has_begun and stage.state != "done" and not has_ended:
        warnings.append("The current run ends without an answer.")
    for site in progress.start.roster:
        has_joined = site.peer not in (None, job.local.overlay.my_id)
        if has_joined and site.name not in amended.study.sites:
            text = f"{site.name} has joined, and will no longer take part."
            if set(amended.study.sites) - set(job.posted.job.study.sites):
                text += " If you only correct its name, send it the invitation for the new name."
            warnings.append(text)
    return warnings


async def change_of_records(job: LocalJob, amended: Job, data: DataSettings) -> Change | None:
    """Compare the totals that an amendment would ask of these data with the earlier ones.

    A failure needs no report: the run's learner compares them again, and then asks."""
    if not (has_answer(amended) and amended.data.columns):
        return None
    text = await trio.to_thread.run_sync(amended.to_json)
    states = RecordStates(job.config.peer_dir, job.id)
    records = ApprovedRecords(job.local, job.board, PostedJob(0, amended, text, Proof()), states)
    command = ReadRows(text, data.source, replace(job.config, data=data).own_table(amended.name))
    with suppress(LearnerDied, LearnerFailed, OSError):
        if records.is_undecided:
            async with job.start_learner(lambda: job.run, None) as learner:
                await learner.call(command, RowsRead)
                return await records.foresee(learner)
    return None


async def submit_amendment(node: Node, amended: Job, data: DataSettings, data_digest: str) -> Node:
    """Post an amendment with its data, and return the node that has them.

    `data_digest` is that of the `change_of_records` that the founder has read, or ''. Raises
    RpcError, OSError."""
    _check_submission(node, amended, data)
    state = steps_of(node).state
    run = meant_job(node).run
    if data != data_in_use(node):
        if state.replaced is None or state.replaced.run != run:
            steps_of(node).change(replaced=Replaced(run, state.in_use, asdict(data_in_use(node))))
        node = await use_data(node, data)
    try:
        await _post_amendment(node, meant_job(node), amended)
    except Exception:
        await restore_data(node)
        raise
    if data_digest and (study := study_run(meant_job(node))) is not None:
        study.records.approve_foreseen(data_digest)
    return node


def _check_submission(node: Node, amended: Job, data: DataSettings) -> None:
    """Raise RpcError for the refusals that can be known before the data change."""
    job = meant_job(node)
    if data.source != data_in_use(node).source and is_summing(job):
        raise wrong("", IS_SUMMING)
    drops_masks = node.config.privacy.secure_aggregation and not amended.privacy.secure_aggregation
    if drops_masks and _operator_requires_masks(node):
        raise wrong("secure_aggregation", MASKS_REQUIRED)
    # The board still has the page's own requirement of secure aggregation.
    masked = replace(amended, privacy=replace(amended.privacy, secure_aggregation=True))
    try:
        job.board.proposal(masked)
        job.spreader.check_neighbours(amended)
    except JobRejected as error:
        raise refused(Message.of(error)) from None


async def _post_amendment(node: Node, job: LocalJob, amended: Job) -> None:
    """Post the next version, and let names and invitations follow it. Raises RpcError, OSError."""
    assert job.posted is not None
    sites = amended.study.sites
    dropped = set(job.posted.job.study.sites) - set(sites)
    drops_masks = node.config.privacy.secure_aggregation and not amended.privacy.secure_aggregation
    try:
        if drops_masks:
            _reconfigure(node, requires_masks=False)
        await post(job, amended, intent=Intent.REVIEWED)
    except Exception:
        if drops_masks:
            _reconfigure(node, requires_masks=True)
        raise
    if drops_masks:
        forget_setting(node.config.data_dir, MASKS)
        steps_of(node).change(requires_masks=False)
    exclude_sites(job, dropped, but=sites)
    if node.credentials.site not in ("", sites[0]):
        await take_site(node, sites[0])
    if node.registrar is not None:
        unwanted = dropped - set(node.site_tickets.listed())
        for ticket, _ in await node.registrar.tickets():
            if node.registrar.site_of(ticket) in unwanted:
                await node.registrar.cancel(ticket.hash)


def require_secure_aggregation(node: Node) -> None:
    """Train no job without it, as after `gossipd init --secure-aggregation`. Raises OSError."""
    if not node.config.privacy.secure_aggregation:
        steps_of(node).change(requires_masks=True)
    remember_also(node.config.data_dir, {MASKS: True})
    _reconfigure(node, requires_masks=True)


def _operator_requires_masks(node: Node) -> bool:
    """Whether the requirement would stay without the page's own. Raises OSError."""
    forget_setting(node.config.data_dir, MASKS)
    try:
        config = node.read_config_again()
    finally:
        remember_also(node.config.data_dir, {MASKS: True})
    return config is None or config.privacy.secure_aggregation


def _reconfigure(node: Node, *, requires_masks: bool) -> None:
    privacy = replace(node.config.privacy, secure_aggregation=requires_masks)
    node.config = replace(node.config, privacy=privacy)
    node.catalogue.reconfigure(node.config)
