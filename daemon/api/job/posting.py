"""The control API's methods that show, approve and submit a job, and pause, stop or resume it.

Before a study computes totals, the learner compares the owner's records with those of earlier runs.
If only a few differ, the results could reveal them, so the owner is asked. `job.extension` is the
study's part of a job, and has the state of this *comparison*.
"""

from __future__ import annotations

from typing import Annotated, cast

import trio

from daemon.advice import secure_sums
from daemon.advice.budgets import of_new_run, unlimited
from daemon.advice.consent import on_threshold
from daemon.advice.finding import as_sentences
from daemon.advice.withdrawals import STILL_OUT, abandoned
from daemon.api.job.job_files import (
    AppliedFile,
    applied_file,
    checked_job,
    table_of,
    with_fresh_start,
)
from daemon.api.job.shown_code import check_code_was_read, describe_code
from daemon.api.job.shown_terms import terms_fingerprint
from daemon.config.settings import Config
from daemon.control.auditing import note_run
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, job_invalid, refused
from daemon.job.bases.job_base import described
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.posting.authors import MayNotSubmit
from daemon.job.posting.board import JobRejected
from daemon.job.posting.consent import Intent
from daemon.job.posting.disclosures import disclosures_of
from daemon.job.state.topics import GO_ON, PAUSE, STOP
from daemon.job.training import freezing
from daemon.job.training.defaults import MAX_REASON, has_plan, in_words
from daemon.job_commands import text_with_job
from daemon.node import Node
from daemon.results.stored_runs import StoredRuns
from gossipd.api.approval import Approval, Disclosed, NoJob, ShownJob, WrittenLength
from gossipd.api.jobs import JobOrder, SubmittedJob
from gossipd.api.parameters import JobTable, JobToml, RunName, ShownFingerprint
from gossipd.fingerprints import changed_meanwhile, differs
from gossipd.messages import Message, Remedy
from gossipd.script.runs.credentials import without_credentials
from learner.job.analysis import why_too_many_terms
from learner.job.combinations import weakness
from learner.job.defaults import ScriptTraits, as_shown
from learner.job.lengths import written_length
from learner.job.partial_files import names_subject
from learner.job.secure_sums import MIN_MEMBERS
from learner.job.settings import Job
from learner.metadata.totals import revealed
from learner.schema import as_table

NO_ORDERS = (
    "only those who may submit jobs can do this for everybody, such as the founder; for this peer"
    " alone: gossipctl train pause, resume or stop"
)
ASKS_OWNER = "This run waits for your own approval. {} To approve it: gossipctl job approve"
NOT_COMPARED = (
    "Your records are not compared with the earlier ones yet. If fewer than {} differ, the run may"
    " wait for your approval; see: gossipctl status"
)
# The longest wait for the comparison of records. It is shorter than gossipctl's timeout.
COMPARISON_S = 20.0


@method("job.show", read_only=True, errors=[Code.UNKNOWN_RUN])
async def show(
    node: Node,
    job: LocalJob,
    /,
    run: RunName = "",
    hide_credentials: Annotated[bool, "replace those in a script's config"] = False,
    with_offer: Annotated[bool, "`code` has an offered script, even if none is to be read"] = False,
) -> ShownJob | NoJob:
    """The network's job, or that of a `run` from model.list."""
    if hide_credentials:
        return cast(
            "ShownJob | NoJob", without_credentials(await show(node, job, run, False, with_offer))
        )
    job = _job_with_run(node, run) or job
    board = job.board
    await job.extension.wait_for_comparison()
    if run and (board.posted is None or run != board.posted.run):
        return await _show_earlier_run(job, run, with_offer=with_offer)
    if (posted := board.posted) is None:
        return {"version": 0, "job": None}
    with_offer = with_offer or board.has_unread_offer(posted)
    study = job.extension.approval_details(node.store)
    leader = posted.brief()["author"]
    changes = board.changes
    default_choice = job.defaults.current()  # what gossipd chose where the job's file was silent
    template = job.templates.current() if posted.job.trains_script else None
    # `own_run` is the run that this peer's owner has submitted last.
    own_template = template if posted.run == board.own_run else None
    abandonment = abandoned(job)
    answer: ShownJob = {  # `ShownJob` explains each key
        **posted.brief(),
        "job_id": job.id,
        "approved_run": board.approval.run,
        "unapproved": board.unapproved,
        "weakening": job.approval_keeper.weakening(),
        "restored": board.is_restored,
        "no_regression": why_too_many_terms(posted.job).text,
        "data_change": job.extension.data_change,
        "lower_threshold": job.extension.lower_threshold,
        "outside": job.local.is_outside,
        "private_data": board.private_data(posted.job),
        "unmeasured": [*job.config.data.unmeasured],
        "author_name": leader and job.local.name_of(leader),
        "changes": None if changes is None else list(changes.values()),
        "withdrawal": board.withdrawal,
        "abandoned": str(abandonment) if abandonment else "",
        "changed_keys": list(changes or ()),
        "amendments": list(study.amendments),
        "other_group": list(study.other_group),
        "is_added": study.is_added,
        "code": await describe_code(
            job, posted.job, before=board.approval.job, with_offer=with_offer
        ),
        "base": described(posted.job.base, job.config),
        "sums": secure_sums.described(job),
        "budget": str(of_new_run(job)),
        "sends": disclosed(posted.job),
        "totals": revealed(posted.job),
        "chosen_keys": list(default_choice.keys) if default_choice else [],
        "has_plan": has_plan(job.notices, posted),
        "mixes_with_all": default_choice is not None and default_choice.mixes_with_all,
        "fallback": in_words(posted.job, default_choice),
        "template": None if own_template is None else as_shown(own_template),
        "written_length": None if template is None else _written_length(job, template),
        "job": as_table(posted.job),
        "fingerprint": "",
    }
    answer["fingerprint"] = terms_fingerprint(answer, job.config.data)
    return answer


def disclosed(settings: Job) -> list[Disclosed]:
    """List all that a job can send."""
    return [{"text": row.text, "kinds": list(row.kinds)} for row in disclosures_of(settings)]


def _written_length(job: LocalJob, template: Job) -> WrittenLength:
    """Return the run length that the leader wrote. `is_assumed` is true if the template had to be
    guessed, because an earlier release has submitted the job.
    """
    length = written_length(template)
    return {
        "rounds": length.get("rounds"),
        "local_steps": length.get("local_steps"),
        "is_assumed": job.templates.is_assumed(),
    }


def _job_with_run(node: Node, run: str) -> LocalJob | None:
    """Find the job of a current run, so that a client that names the run need not name its job."""
    return next((job for job in node.catalogue.shown() if job.run == run), None)


async def _show_earlier_run(job: LocalJob, run: str, *, with_offer: bool) -> ShownJob:
    """Answer `job.show` for a run that is no longer the current one, from its stored settings."""
    stored = await StoredRuns(job).job(run)
    # A run's name is its job's version and digest, such as '3-1f…'.
    version, _, digest = run.partition("-")
    return unposted(stored, job.config) | {
        "job_id": job.id,
        "approved_run": job.board.approval.run,
        "version": int(version),
        "digest": digest,
        "run": run,
        "code": await describe_code(job, stored, before=None, with_offer=with_offer),
        "sums": secure_sums.described_run(job, run, stored),
    }


def unposted(settings: Job, config: Config) -> ShownJob:
    """Describe settings in the form of `job.show`, as if they were a first version that has no
    leader, no code, no secure sums and nothing to approve.
    """
    return {
        "job_id": "",
        "approved_run": "",
        "name": settings.name,
        "version": 1,
        "digest": "",
        "run": "",
        "refused": "",
        "author": None,
        "unapproved": "",
        "weakening": "",
        "restored": False,
        "no_regression": why_too_many_terms(settings).text,
        "data_change": None,
        "lower_threshold": None,
        "outside": False,
        "private_data": "",
        "unmeasured": [],
        "author_name": None,
        "changes": None,
        "withdrawal": "",
        "abandoned": "",
        "fingerprint": "",
        "changed_keys": [],
        "amendments": [],
        "other_group": [],
        "is_added": False,
        "budget": "",
        "sends": disclosed(settings),
        "totals": revealed(settings),
        "chosen_keys": [],
        "has_plan": settings.plan.is_named,
        "mixes_with_all": False,
        "fallback": "",
        "template": None,
        "written_length": None,
        "code": None,
        "base": described(settings.base, config),
        "sums": None,
        "job": as_table(settings),
    }


@method(
    "job.approve",
    on_page=True,
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("run", "later", "code", "members", "unseen", "least_records")),
)
async def approve(
    node: Node,
    job: LocalJob,
    /,
    run: Annotated[str, "the `run` of job.show"],
    later: Annotated[bool, "also later jobs with the same model, data and privacy"] = False,
    code: Annotated[
        str, "the `hash` of the code that was read; for a model's code, 16 digits are enough"
    ] = "",
    members: Annotated[
        list[str] | None,
        "with secure aggregation: the ids of those that count for the smallest group; null for"
        " all that job.show names now",
    ] = None,
    unseen: Annotated[bool, "count all members that are there at this peer's next sum"] = False,
    data_digest: Annotated[
        str | None,
        "of the `data_change` that was read, or '': another change goes on waiting. Null"
        " approves any that waits now",
    ] = None,
    least_records: Annotated[
        int, "approve the `lower_threshold` that is `asked`; 0 keeps this site's own"
    ] = 0,
    shown: ShownFingerprint = "",
) -> Approval:
    """Let another member's job train on this peer's data.

    Approve again to change the `members`."""
    job = _job_with_run(node, run) or job
    current = await show(node, job) if shown else None
    # An approval is only for the run that the owner has read.
    if (posted := job.posted) is None or posted.run != run:
        message = Message(
            f"{run!r} is not the network's job any more, so nothing was approved: look at"
            " gossipctl job show",
            page="The terms have changed meanwhile, so nothing was approved. Reload the page, and"
            " read it again.",
        )
        raise job_invalid(message)
    if current and current["job"] is not None and differs(shown, current["fingerprint"]):
        changed = changed_meanwhile("your data or the terms", "gossipctl job approve")
        raise job_invalid(abandoned(job) or changed)
    await node.application.check_approval(job, least_records)  # the study may refuse it
    # None leaves the approval open, so that all members at the next sum count.
    approved_members = None if unseen else _members_to_approve(job, members)
    changes_only_members = not (job.board.unapproved or later or least_records)
    if posted.job.privacy.secure_aggregation and changes_only_members:
        await job.spreader.approve_members(posted, approved_members)
        return {"run": run, "approved": True}
    script = await check_code_was_read(job, posted, code)
    # An approval without `later` usually ends a standing one. Keep the standing one if it covers
    # this job, and the owner was asked only because the records have changed.
    asks_only_for_data = run in job.board.changed_records and job.board.is_standing(posted)
    stays_standing = asks_only_for_data and job.board.approval.covers_later_jobs
    # Likewise, keep a lower `least_records` that the owner has approved for this run. `lowered_for`
    # names the run of such an approval.
    stays_lowered = job.board.approval.lowered_for == run and not job.board.unapproved
    lowers = bool(least_records) or stays_lowered
    await job.spreader.approve(
        posted,
        later=later,
        stays_standing=stays_standing,
        members=approved_members,
        lowers=lowers,
        script=script,
    )
    # Approve the changed records too, unless another job has arrived during the last await.
    if job.run == run:
        job.extension.approve_change(data_digest)
    try:
        job.withdrawals.end()  # an approval ends the owner's withdrawal, if there is one
    except OSError as error:
        raise refused(f"the withdrawal cannot be ended: {error}; check the disk") from None
    answer: Approval = {"run": run, "approved": True}
    # `unlimited`: later versions would spend ε without a question or a limit.
    if warning := abandoned(job) or unlimited(job):
        answer |= {"warning": str(warning), "page_warning": str(warning.for_page())}
    return answer


def _members_to_approve(job: LocalJob, members: list[str] | None) -> frozenset[str]:
    """Return the members that an approval names; for None, all that are shown to the owner now.
    Raises RpcError for an unknown id.
    """
    shown = job.approval_keeper.shown()
    if members is None:
        return shown
    # Accept a member that has gone offline since it was shown, because it may return.
    for peer in members:
        if peer not in shown and job.local.overlay.members.get(peer) is None:
            raise job_invalid(
                Message(
                    f"no member has the id {peer[:64]!r}: look at gossipctl members",
                    page="The sites have changed meanwhile. Reload the page, and read it again.",
                )
            )
    return frozenset(members)


@method(
    "job.submit",
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("fresh", "replace")),
)
async def submit(
    current: LocalJob,
    /,
    job: JobTable = None,
    toml: JobToml = None,
    fresh: Annotated[bool, "set training.start to fresh"] = False,
    uncorrected: Annotated[
        str | None,
        "from a training script that submits a copy of the job: why it cannot correct its"
        " gradients, or ''. The run stays if the job does, or if the copy only has another plan"
        " for a run that has begun",
    ] = None,
    has_samples: Annotated[bool, "with `uncorrected`: whether it passes `samples`"] = False,
    copy_of: Annotated[
        str, "the `run` whose job this is a changed copy of; refused if it is no longer the current"
    ] = "",
    replace: Annotated[bool, "the settings that the job does not name get their defaults"] = False,
) -> SubmittedJob:
    """Change the network's job, with settings as an object or as TOML text.

    Settings that are not named keep their values, except between jobs for scripts and others, and
    in jobs for sample data. If the settings change nothing and name neither a model nor data, the
    run stays."""
    table = await table_of(job, toml)
    script = None if uncorrected is None else ScriptTraits(uncorrected[:MAX_REASON], has_samples)
    if replace or copy_of or script is not None:
        applied = AppliedFile(await checked_job(current.config, table, None))
    else:
        applied = await applied_file(current, table)
    posted = current.posted
    answer: SubmittedJob
    if posted is not None and applied.is_unchanged and not (fresh or names_subject(table)):
        answer = {"version": posted.version, "digest": posted.digest, "run": posted.run}
    else:
        settings = with_fresh_start(applied.job) if fresh else applied.job
        has_table = bool(settings.data.columns)
        answer = await post(
            current, settings, script=script, copy_of=copy_of, awaits_comparison=has_table
        )
    if applied.kept:
        answer["kept"] = applied.kept
    return answer


async def post(
    job: LocalJob,
    settings: Job,
    *,
    intent: Intent = Intent.NEW,
    script: ScriptTraits | None = None,
    copy_of: str = "",
    awaits_comparison: bool = False,
) -> SubmittedJob:
    """Submit `settings` as the network's job, and return the answer with all hints for the user.
    Raises RpcError.

    - `script`: given if this peer's script submits its fit of the template.
    - `copy_of`: the run of which the job is a copy. It is refused if that run is no longer current.

    With `awaits_comparison` and for a repeat, it first waits for the comparison of the records, so
    that the answer can say whether the owner must approve them.
    """
    # Refuse a job that would freeze layers with random weights.
    if reason := freezing.refusal(job.local, settings.model):
        raise job_invalid(reason)
    check_enough_members(job, settings)
    # The format in which tensors are sent. It has a `reason` if gossipd has chosen it.
    wire = job.spreader.wire_for(settings)
    try:
        posted = await job.submit(settings, intent=intent, script=script, copy_of=copy_of)
    except (MayNotSubmit, JobRejected) as error:
        raise refused(Message.of(error)) from None
    await note_run(job.config.peer_dir, settings.name, posted.run)
    answer: SubmittedJob = {"version": posted.version, "digest": posted.digest, "run": posted.run}
    # The job is submitted. The rest only adds hints to the answer.
    waits = intent is Intent.REPEAT or awaits_comparison
    if job.board.withdrawal:
        answer["withdrawal"] = text_with_job(STILL_OUT, job.local.added_name)
    elif approval := await _why_owner_is_asked(job, waits=waits):
        answer["approval"] = text_with_job(approval, job.local.added_name)
    if request := job.extension.lower_threshold:
        answer["threshold"] = on_threshold(request)
    if wire.reason:
        answer["wire"] = f"{wire.wire}: {wire.reason}"
    # Why gossipd has chosen another algorithm than scaffold, if it has.
    if fallback := in_words(posted.job, job.defaults.current()):
        answer["algorithm"] = fallback
    if sums := secure_sums.described(job):
        answer["secure_aggregation"] = " ".join([*sums["sentences"], sums["whom"]]).strip()
    if budget := of_new_run(job):
        answer["budget"] = str(budget)
    if warning := weakness(posted.job):
        answer["warning"] = warning
    return answer


async def _why_owner_is_asked(job: LocalJob, *, waits: bool) -> str:
    """Say why the run that the owner has just submitted waits for that owner's approval, or ''.
    With `waits`, the learner first gets time to compare the records.
    """
    run = job.run

    def is_comparing() -> bool:
        if not waits or job.run != run or not job.is_trained:
            return False
        return job.extension.may_find_change and not job.obstacle

    with trio.move_on_after(COMPARISON_S):
        while is_comparing() and job.local.progress.state is not State.FAILED:
            await job.local.news()
    if is_comparing():
        return NOT_COMPARED.format(job.local.min_records)
    if not job.board.unapproved:
        return ""
    change = job.extension.data_change
    reason = change["text"] if change else as_sentences(Message(job.board.unapproved)).text
    return ASKS_OWNER.format(reason)


def check_enough_members(job: LocalJob, settings: Job) -> None:
    """Raise RpcError if a job with secure aggregation has too few members that can train it, and
    sets no `min_peers` to wait for more.

    A study counts its expected sites. Any other job counts the live members that train, even those
    whose release cannot link with this one; the user is told about these after the posting.
    """
    if not settings.privacy.secure_aggregation or settings.training.min_peers > 1:
        return
    keeper = job.approval_keeper
    count = len(settings.study.expected or keeper.possible() | keeper.incompatible())
    if count < MIN_MEMBERS:
        message = Message(
            f"secure aggregation needs at least {MIN_MEMBERS} members, and {count} can train now:"
            " of two, each could subtract its own update from the sum.",
            Remedy(
                f"Invite more (gossipctl invite), or set training.min_peers = {MIN_MEMBERS} or"
                " more to wait for them",
                page="Invite more",
            ),
        )
        raise job_invalid(message)


@method("job.pause", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED])
async def pause(job: LocalJob, /) -> JobOrder:
    """Pause the job at all peers, until job.resume. Needs the right to submit jobs."""
    return _order(job, PAUSE)


@method("job.stop", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED])
async def stop(job: LocalJob, /) -> JobOrder:
    """Let all peers save a checkpoint and end their learners, until job.resume."""
    return _order(job, STOP)


@method("job.resume", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED])
async def resume(job: LocalJob, /) -> JobOrder:
    """Continue at all peers after job.pause or job.stop, except where the owner has paused."""
    return _order(job, GO_ON)


def _order(job: LocalJob, order: str) -> JobOrder:
    if job.posted is None:
        message = "there is no job yet"
        raise job_invalid(message)
    try:
        job.orders.give(order)
    except MayNotSubmit:
        raise refused(NO_ORDERS) from None
    return {"run": job.posted.run, "order": order}
