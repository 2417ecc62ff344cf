"""The doctor's checks of a job: whether this peer and the others train it, and how well.

The headline uses some of these checks too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from daemon.advice import secure_sums
from daemon.advice.budgets import unlimited
from daemon.advice.delays import hold_up, slow_transfers, slower_peers
from daemon.advice.finding import Finding, Severity
from daemon.advice.roster import not_awaited
from daemon.advice.withdrawals import abandoned, own_withdrawal
from daemon.job.bases.job_base import progress_of
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.state.metric_drops import DROPS_KEY, collapse_warning, decode_drops, metrics_of
from daemon.job.state.progress import Progress
from daemon.job.training.preparation import difference
from daemon.job_commands import with_job
from daemon.node import Node
from gossipd.messages import Message, Remedy
from learner.job import reasons
from learner.job.proposal import unconfirmed
from learner.job.reasons import NO_BASE, UNMASKED

UPGRADE = "ask its owner to upgrade gossipd at {}"
CHANGE_JOB = Remedy(
    "you have submitted the job, and can change it: gossipctl job submit FILE",
    page="training goes on, and takes longer",
)
READ_AGAIN = Remedy(
    "or undo the change or add more records, and let gossipd read them: gossipctl train start",
    page="",
)


def examine_job(node: Node, job: LocalJob) -> Iterator[Finding]:
    """Yield the findings about this peer's own training."""
    yield training(job)
    # A stalled peer or round, stragglers, and slow lines.
    delays = hold_up(job), slower_peers(job), slow_transfers(job)
    yield from filter(None, (*delays, _final_model_finding(job)))
    yield from _secure_sum_findings(job)
    if (budget_warning := unlimited(job)) is not None:  # later versions may spend any ε
        yield Finding("privacy", "note", budget_warning)
    yield from data_cautions(job)
    yield from _base_findings(job)
    yield from collapsed(job)
    # The message about the last update that was held back as harmful.
    if outlier := job.local.progress.health.outlier:
        yield Finding("updates", "note", outlier)
    yield from no_better(job)
    yield from _other_jobs(node, job)


def data_cautions(job: LocalJob) -> Iterator[Finding]:
    """Yield the warnings about the data that do not stop the job."""
    for subject, warning in job.extension.warnings().items():
        yield Finding(subject, "note", warning)
    if columns := unconfirmed(job.config.data.matchings.get(job.name, {})):
        remedy = Remedy(
            "Check and confirm it: gossipd data check FILE --job JOB --accept.",
            page="To check and confirm it, choose your data again.",
        )
        text = f"Your matching of {', '.join(columns)} may be a guess of an earlier gossipd."
        yield Finding("matching", "note", Message(text, remedy))


def examine_partners(node: Node, job: LocalJob) -> Iterator[Finding]:
    """Report which members do not or may not train the job, and which metrics this peer withholds
    from them."""
    yield from left_out(job)
    yield from _preprocessing_findings(job)
    yield from _older_members(node, job)
    yield from _withheld_metrics(job)


def failing_learner(progress: Progress) -> Finding | None:
    """Report a learner that fails again and again, even while a new learner is running."""
    if not progress.health.failing or progress.state.is_at_rest:
        return None
    return Finding("training", "problem", progress.health.failing)


def _other_jobs(node: Node, job: LocalJob) -> Iterator[Finding]:
    for other in node.catalogue.trained():
        if other is job:
            continue
        for finding in _training_findings(node, other):
            if finding.state == "problem":
                yield replace(in_job(finding, other), subject="other jobs")


def _training_findings(node: Node, job: LocalJob) -> list[Finding]:
    return [
        training(job),
        *collapsed(job),
        *no_better(job),
        *_preprocessing_findings(job),
        *_older_members(node, job),
    ]


def in_job(finding: Finding, job: LocalJob) -> Finding:
    """Add the job's name to a finding's text and to its commands, for an owner who has several
    jobs.
    """
    message = finding.message.prefixed(f"in {job.name!r}, ")
    return replace(finding, message=with_job(message, job.name))


def about_job(findings: Iterable[Finding], job: LocalJob) -> Iterator[Finding]:
    """Add the option --job to the commands in the findings, if the job is an added job."""
    for finding in findings:
        yield replace(finding, message=with_job(finding.message, job.local.added_name))


def read_again(job: LocalJob) -> Remedy | str:
    """Return READ_AGAIN, or '' if it would not help.

    If only a few records have changed, a job waits for a new approval, because its results could
    reveal them. The owner can avoid that by undoing the change, or by adding more records.
    """
    change = job.extension.data_change
    # "records" is how many records differ; None if that is unknown.
    if change is None or change["records"] is None or not job.board.waits_only_for_records:
        return ""
    return READ_AGAIN


def training(job: LocalJob) -> Finding:
    """Return the main finding: whether this peer takes part in the job, and if not, why."""
    progress = job.local.progress
    if withdrawal := own_withdrawal(job) or abandoned(job):
        return Finding("training", "note", withdrawal)
    # Do not ask for an approval of a job that is refused anyway. UNMASKED means that the owner's
    # settings refuse it, because it has no secure aggregation.
    if job.board.unapproved and job.board.refusal_code != UNMASKED:
        posted = job.posted
        has_code = posted and (posted.job.brings_code or job.board.has_unread_offer(posted))
        if posted and has_code and (why := job.board.refusal(posted.job)):
            return Finding("training", "problem", why)
        remedy = Remedy("look at it: gossipctl job approve", page="review it under Operations")
        text = "the job waits for your approval"
        if job.board.is_restored:
            text += ", because this site was restored from a backup or snapshot"
        return Finding("training", "problem", Message(text, remedy, read_again(job)))
    if (failing := failing_learner(progress)) is not None:
        return failing
    if (members_finding := unapproved_members(job)) is not None:
        return members_finding
    lacks_base = progress.status.reason_code == NO_BASE
    if progress.state.needs_repair or lacks_base:
        return Finding("training", "problem", progress.reason)
    state: Severity = (
        "note"
        if progress.state in (State.IDLE, State.STOPPED, State.PAUSED, State.WAITING)
        else "ok"
    )
    reason = f": {progress.reason}" if progress.reason else ""
    return Finding("training", state, Message(f"{progress.state}{reason}"))


def unapproved_members(job: LocalJob) -> Finding | None:
    """Report that training waits until the owner approves more members for secure aggregation."""
    if not job.local.progress.state.is_under_way:
        return None
    for blocks_training, message in secure_sums.obstacles(job):
        if blocks_training:
            return Finding("training", "problem", message)
    return None


def _final_model_finding(job: LocalJob) -> Finding | None:
    """Name the members that are not known to have ended with the same model as this peer."""
    differences = job.posted and job.final_models.differences(job.posted.job)
    return Finding("final model", "note", differences) if differences else None


def _secure_sum_findings(job: LocalJob) -> Iterator[Finding]:
    if (sums := secure_sums.described(job)) is None:
        return
    state: Severity = "note" if sums["smallest"] < secure_sums.HIDE_WELL else "ok"
    yield Finding("secure aggregation", state, Message(" ".join(sums["sentences"])))
    for blocks_training, message in secure_sums.obstacles(job):
        if not blocks_training:
            yield Finding("secure aggregation", "note", message)


def _base_findings(job: LocalJob) -> Iterator[Finding]:
    if (arrival := job.base.arrival) is None:
        return
    if arrival.is_whole:
        yield Finding(
            "base", "ok", Message(f"{arrival.base} is here and checked, from {arrival.source}")
        )
    # While the peer is starting or has failed, the function `training` reports the missing base.
    elif job.local.progress.state not in (State.STARTING, State.FAILED):
        message = arrival.problem or Message(progress_of(arrival))
        # If this peer has submitted the job (`is_own`), it may be the others' only source of the
        # base. A problem here then blocks them too.
        blocks_others = arrival.problem and job.base.is_own
        yield Finding("base", "problem" if blocks_others else "note", message)
    for peer in sorted(arrival.neighbours.refused):
        name = job.local.name_of(peer)
        peer_id = job.local.sites.names().shortest_id(peer)
        message = Message(
            f"{name} has sent other bytes than the job pins; they were not used",
            "tell its owner: a restart of gossipd there replaces a damaged copy.",
            Remedy(f"If you distrust it: gossipctl block {peer_id}", page=""),
        )
        yield Finding("base", "note", message)


def collapsed(job: LocalJob) -> Iterator[Finding]:
    """Yield a finding if the model has collapsed and not recovered.

    A collapse consists of *drops*: sudden changes for the worse, each in one metric.
    """
    progress = job.local.progress
    drops = progress.health.drops
    if drops is None:  # no model is loaded, so read the drops that were stored
        drops = decode_drops(job.local.store.get(DROPS_KEY), progress.run)
    # Check the drops against the newest metrics, because an imported model can end a collapse
    # without any round.
    newest = metrics_of(progress.results.metrics)
    # A metric without a newer value keeps the one right after its drop.
    lasting_drops = [drop for drop in drops if drop.lasts_at(newest.get(drop.name, drop.after))]
    if lasting_drops:
        yield Finding("model", "problem", collapse_warning(lasting_drops))


def no_better(job: LocalJob) -> Iterator[Finding]:
    """Yield a finding if the model does not beat the constant answer."""
    progress = job.local.progress
    if progress.shortfall:
        state: Severity = "problem" if progress.standing == "behind" else "note"
        yield Finding("model", state, progress.shortfall)


def left_out(job: LocalJob) -> list[Finding]:
    """Return a finding for each other member that does not train the job. The leader also
    gets a finding for each slow member.
    """
    local = job.local
    messages = []
    not_expected = not_awaited(job)  # the members whose absence from a study is intended
    for peer, why in sorted(job.left_out.members().items()):
        if peer != local.overlay.my_id and peer not in not_expected:
            messages.append(Message(reasons.about(local.name_of(peer), why)))
    for peer, why in sorted(job.left_out.slow().items()):
        if peer != local.overlay.my_id:
            slow_text = f"{local.name_of(peer)} is slow"
            messages.append(Message(f"{slow_text}: {why}", CHANGE_JOB, page=slow_text))
    return [Finding("others", "note", message) for message in messages]


def _older_members(node: Node, job: LocalJob) -> Iterator[Finding]:
    """Yield the members whose release is too old to read the job.

    That is a problem while training lacks them, unless it waits for the owner to approve members
    anyway. The first job expects all members, so it lacks them while it trains or waits. Members
    choose whether they train an added job, so that lacks them only while it waits.
    """
    states_that_lack_members = (State.WAITING,) if job.id else (State.WAITING, State.TRAINING)
    is_problem = (
        job.local.progress.state in states_that_lack_members and unapproved_members(job) is None
    )
    for peer, why in node.catalogue.versions.too_old(job.posted, job.local.overlay).items():
        name = job.local.name_of(peer)
        message = Message(f"{name} does not train: {why}", UPGRADE.format(name))
        yield Finding("versions", "problem" if is_problem else "note", message)


def _withheld_metrics(job: LocalJob) -> Iterator[Finding]:
    """Yield the reasons why the neighbours do not get a metric, although `share.metrics` allows
    that.
    """
    for reason in job.local.progress.results.not_shared.values():
        yield Finding("sharing", "note", reason)


def _preprocessing_findings(job: LocalJob) -> Iterator[Finding]:
    """Yield the neighbours whose preparation has an incompatible version.

    There is nothing to report while this peer has no trained model, because it then adopts their
    version.
    """
    local = job.local
    own_state = local.train_state()
    if not own_state.trained:
        return
    for peer, version in local.view.prepare_otherwise(own_state).items():
        message = difference(local.name_of(peer), version, own_state.preparation)
        yield Finding("data", "problem", message)
