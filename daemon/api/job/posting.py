"""The control API's methods that show, approve and submit a job, and pause, stop or resume it.

Before a study computes totals, the learner compares the owner's records with those of earlier runs.
If only a few differ, the results could reveal them, so the owner is asked. `job.extension` is the
study's part of a job, and has the state of this *comparison*.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any, TypeVar, cast

import trio

from daemon.advice import secure_sums
from daemon.advice.budgets import of_new_run, unlimited
from daemon.advice.consent import on_threshold
from daemon.advice.finding import as_sentences
from daemon.advice.withdrawals import STILL_OUT, abandoned
from daemon.api.job.shown_code import check_code_was_read, describe_code
from daemon.api.job.shown_terms import terms_fingerprint
from daemon.config.settings import Config
from daemon.control.auditing import note_run
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.bases.job_base import described
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.posting.authors import MayNotSubmit
from daemon.job.posting.board import JobRejected
from daemon.job.posting.consent import Intent
from daemon.job.processes.programs import ask
from daemon.job.processes.reach import reach_of
from daemon.job.state.topics import GO_ON, PAUSE, STOP
from daemon.job.training import freezing
from daemon.job.training.defaults import MAX_REASON, has_plan, in_words
from daemon.job_commands import text_with_job
from daemon.node import Node
from daemon.results.stored_runs import StoredRuns
from gossipd.api.approval import Approval, NoJob, ShownJob, WrittenLength
from gossipd.api.jobs import JobOrder, SubmittedJob
from gossipd.api.parameters import JobTable, JobToml, RunName, ShownFingerprint
from gossipd.fingerprints import changed_meanwhile, differs
from gossipd.messages import Message, Remedy
from gossipd.script.runs.credentials import without_credentials
from learner.job.analysis import why_too_many_terms
from learner.job.combinations import weakness
from learner.job.defaults import ScriptTraits, as_shown
from learner.job.lengths import written_length
from learner.job.partial_files import can_be_changed, completed, is_partial, is_unchanged, kept_note
from learner.job.reading import job_from_table
from learner.job.references import is_code_reference
from learner.job.secure_sums import MIN_MEMBERS
from learner.job.settings import Job
from learner.job.toml_files import parse_toml
from learner.metadata.totals import revealed
from learner.programs import DIED, ProgramFailed
from learner.questions import CheckCode
from learner.sandbox.confinement import Reach
from learner.schema import SchemaError, as_table

T = TypeVar("T")

NO_ORDERS = (
    "only those who may submit jobs can do this for everybody, such as the founder; for this peer"
    " alone: gossipctl train pause, resume or stop"
)
ASKS_OWNER = "This run waits for your own approval. {} To approve it: gossipctl job approve"
NOT_COMPARED = (
    "Your records are not compared with the earlier ones yet. If fewer than {} differ, the run may"
    " wait for your approval; see: gossipctl status"
)
NO_TEMPLATE = (
    "for_later_runs is for the file of a job for scripts that this peer has submitted with an"
    " earlier release; leave it out"
)
# The longest wait for the comparison of records. It is shorter than gossipctl's timeout.
COMPARISON_S = 20.0
CHECK_S = 20.0  # The longest check of a job's code. It is shorter than gossipctl's timeout.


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
            page="The study has changed meanwhile, so nothing was approved. Reload the page, and"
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
    audit=Audit(shows=("fresh", "for_later_runs")),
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
    for_later_runs: Annotated[
        bool, "keep the current run, and only replace a `template` of job.show that is assumed"
    ] = False,
) -> SubmittedJob:
    """Make a job (as an object, or as TOML text) the network's job.

    Settings that name neither a model nor data change the current job, unless that is for sample
    data. If they change nothing, its run stays."""
    table = await _table_of(job, toml)
    posted = current.posted
    to_change = None
    if posted is not None and is_partial(table) and can_be_changed(posted.job):
        to_change = current.templates.current() if posted.job.trains_script else posted.job
        parsed = await _changed_job(current.config, table, to_change)
    else:
        parsed = await checked_job(current.config, table, None)
    if for_later_runs:
        return _correct_template(current, parsed)
    if posted and to_change and not fresh and is_unchanged(parsed, to_change):
        return {"version": posted.version, "digest": posted.digest, "run": posted.run}
    if fresh:
        training = dataclasses.replace(parsed.training, start="fresh")
        parsed = dataclasses.replace(parsed, training=training)
    script = None if uncorrected is None else ScriptTraits(uncorrected[:MAX_REASON], has_samples)
    has_table = bool(parsed.data.columns)
    return await post(current, parsed, script=script, copy_of=copy_of, awaits_comparison=has_table)


def _correct_template(job: LocalJob, template: Job) -> SubmittedJob:
    """Replace the current job's template, which had to be guessed because this peer has submitted
    the job with an earlier release. Raises RpcError for any other job.
    """
    posted = job.posted
    if posted is None or posted.run != job.board.own_run or not job.templates.is_assumed():
        raise job_invalid(NO_TEMPLATE)
    # A job with an experiment's number was made from a template, so it is not a template itself.
    if not (posted.job.trains_script and template.trains_script) or template.experiment.number:
        raise job_invalid(NO_TEMPLATE)
    job.templates.correct(template)
    return {"version": posted.version, "digest": posted.digest, "run": posted.run}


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


async def checked_job(config: Config, job: dict[str, Any] | None, toml: str | None) -> Job:
    """Parse and check the job that a client gives as an object or as TOML text. Raises RpcError."""
    table = await _table_of(job, toml)
    parsed = await _parsed(partial(job_from_table, table, source="job", bases_dir=config.bases_dir))
    if config.learner.enabled:
        await _check_code(config, parsed)
    return parsed


async def _changed_job(config: Config, changes: dict[str, Any], job: Job) -> Job:
    """Apply a partial file's table to `job`, and check the result. Raises RpcError."""
    try:
        return await checked_job(config, completed(changes, job), None)
    except RpcError as error:
        note = kept_note(changes, job)
        if error.code is not Code.JOB_INVALID or not note:
            raise
        raise job_invalid(f"{error}\n{note}", *error.data["problems"], note) from None


async def _table_of(job: dict[str, Any] | None, toml: str | None) -> dict[str, Any]:
    if toml is not None and job is None:
        return await _parsed(partial(parse_toml, toml, source="job"))
    if job is not None and toml is None:
        return job
    message = "give either job (an object) or toml (a string)"
    raise job_invalid(message)


async def _parsed(parse: Callable[[], T]) -> T:
    # Parse in a thread, because thousands of columns take seconds, and heartbeats must go on
    # meanwhile. Hashing the files of a base may even take minutes, so a daemon that stops abandons
    # the thread.
    try:
        return await trio.to_thread.run_sync(parse, abandon_on_cancel=True)
    except SchemaError as error:
        raise job_invalid(str(error), *map(str, error.problems)) from None


async def _check_code(config: Config, settings: Job) -> None:
    """Raise RpcError if the code that the job names or brings cannot be imported. Such a job would
    stop all peers.
    """
    # Code that the job only names is installed on this machine, and is imported as it is.
    names = [name for name in settings.local_names(own_data=True) if is_code_reference(name)]
    if names:
        await _check_import(CheckCode(names))
    # Code that comes with the job is imported in the sandbox.
    if settings.brings_code:
        with TemporaryDirectory(prefix="gossipd-") as folder:
            question = CheckCode([settings.model.name], settings.model.code)
            await _check_import(question, reach_of(config, settings, Path(folder)))


async def _check_import(question: CheckCode, reach: Reach | None = None) -> None:
    """Import code in another process, and raise RpcError if that fails. Code that takes longer than
    CHECK_S passes. `reach` is what the sandbox lets the code access.
    """
    with trio.move_on_after(CHECK_S):
        try:
            await ask(question, reach=reach)
        except ProgramFailed as error:
            message = str(error)
            if error.kind == DIED:
                message = f"its code cannot be imported: {message}"
            raise job_invalid(f"{message}; the job was not submitted", message) from None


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
