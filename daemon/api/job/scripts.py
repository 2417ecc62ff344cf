"""The control API's methods by which a script finds out which run it should train.

`daemon.job.scripts` has the logic. The leader's script chooses the config and submits each run, and
the other scripts follow. A script attaches to a run in order to train it, or to get its final model
if the run has ended. A *missed* run has ended without this peer.

The `action` of an `Answer` tells the script what to do, and its `version` is the id of a run. In
the API's reply, that id is called `run`. Its `experiment` is an experiment's number.
"""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, cast

import msgspec
import trio

from daemon.api.job.job_files import applied_file
from daemon.control.access import HAS_HOME
from daemon.control.bodies import until_client_leaves
from daemon.control.declaring import Audit, WithoutDaemon, method
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.offers.files import BadOffer, offer_of
from daemon.job.posting.secret_keys import store_keys
from daemon.job.scripts.experiments import Origin
from daemon.job.scripts.finding import Action, Answer, Request
from daemon.job.scripts.missed_runs import why_not_shared
from daemon.job.state.run_code import keyed_hash
from daemon.job.training import parents
from daemon.job_commands import text_with_job
from daemon.node import Node
from daemon.results.final_checkpoints import is_final, make_final, why_not_final
from daemon.results.run_numbers import run_id
from gossipd.api.parameters import FromBest, OnlyEvaluates, ParentRun
from gossipd.api.scripts import (
    AllowedKeys,
    ExpectedScript,
    FetchedModel,
    FoundConfig,
    FoundRun,
    RecordedCode,
    RunStart,
)
from gossipd.script.runs.code import ScriptCode, read_code
from gossipd.script.runs.config_values import why_no_config, why_no_text
from learner.job.defaults import as_submitted
from learner.job.settings import Experiment, Job

FreshAfter = Annotated[int | None, "with gossipd run --fresh: the job's version at its start"]
CodeDigest = Annotated[str, "the SHA-256 of the script's code, which stays at this peer; or ''"]
NOT_LEADER = (
    "only the leader begins experiments, and this peer does not lead the job; an issuer takes over"
    " with: gossipctl job repeat"
)
NOT_STORED = "the run's final model is not stored here, so the partners are asked for it"
NOT_SHARED = (
    "{reason}. If that run has ended without this peer, it cannot get the model, because {cause}."
    " It takes part in the next experiment"
)


@method(
    "script.config",
    read_only=True,
    errors=[Code.JOB_INVALID],
    without_daemon=WithoutDaemon.REFUSED,
)
async def config(
    node: Node,
    job: LocalJob,
    /,
    values: Annotated[dict[str, Any] | None, "those of gossipd run --set"] = None,
    fresh_after: FreshAfter = None,
) -> FoundConfig:
    """For gossipd.config: the values of the experiment that this peer's script follows."""
    _check_name_and_config(name="", config=values or {})
    finder = job.run_finder
    leads = finder.leads(is_founder=node.credentials.is_founder)
    # The leading script keeps its own `values`. Any other script gets those of the experiment that
    # it has to follow.
    answer = Answer(Action.ATTACH)
    if reason := finder.why_no_experiments():
        answer = Answer(Action.REFUSE, reason)
    elif not leads:
        answer, values = finder.choose_experiment(values or {}, fresh_after)
    return {
        "leads": leads,
        "is_occupied": await finder.is_occupied(),
        "is_refused": answer.action is Action.REFUSE,
        "reason": text_with_job(answer.reason, job.local.added_name),
        "experiment": answer.experiment,
        "config": values or {},
        "is_idle": answer.is_idle,
        "is_leader_starting": job.expected_script.is_starting_at_leader(),
    }


@method(
    "script.find_run",
    read_only=True,
    errors=[Code.JOB_INVALID],
    without_daemon=WithoutDaemon.REFUSED,
)
async def find_run(
    node: Node,
    job: LocalJob,
    /,
    name: Annotated[str, "the run's name"] = "",
    config: Annotated[dict[str, Any] | None, "the script's values"] = None,
    experiment: Annotated[int | None, "that of the script's last run, if it has had one"] = None,
    fresh_after: FreshAfter = None,
    digest: CodeDigest = "",
    start: Annotated[RunStart | None, "the result of script.prepare"] = None,
) -> FoundRun:
    """For gossipd.attach: whether a script attaches to its run, submits it, or waits for it."""
    _check_name_and_config(name, config or {})
    code = keyed_hash(job.local.store, digest)
    offer = str((start or {}).get("offer", ""))
    request = Request(name, config or {}, experiment, fresh_after, code, _origin_in(start), offer)
    job.on_script_asking()  # the job no longer waits for its owner to start a script
    answer = await job.run_finder.find(request, is_founder=node.credentials.is_founder)
    # A script that waits for a certain version may have missed that run.
    if answer.action is Action.WAIT and answer.version:
        answer = _with_missed_run(job, request, answer)
    elif answer.is_finished and answer.version != job.run:
        answer = await _require_final_model(job, answer)
    # `answer.job` is the job that the script is to submit. The script expects all settings of the
    # run length in it. With `length_keys=None`, `as_submitted` leaves none out.
    complete = None if answer.job is None else replace(answer.job, length_keys=None)
    return {
        "action": answer.action.value,
        "reason": text_with_job(answer.reason, job.local.added_name),
        "experiment": answer.experiment,
        "run": answer.version,
        "is_finished": answer.is_finished,
        "is_idle": answer.is_idle,
        "is_leader_starting": job.expected_script.is_starting_at_leader(),
        "job": None if complete is None else as_submitted(complete),
        "unallowed_keys": [] if complete is None else job.unallowed_keys(complete),
        "is_edited": answer.is_edited,
        "notes": list(answer.notes),
    }


def _origin_in(start: RunStart | None) -> Origin:
    try:
        return msgspec.convert(start or {}, Origin)
    except msgspec.ValidationError as error:
        raise job_invalid(f"start is not a result of script.prepare: {error}") from None


@method(
    "script.prepare",
    errors=[Code.BAD_PATH, Code.JOB_INVALID, Code.NETWORK_REFUSED, Code.UNKNOWN_RUN],
    audit=Audit(shows=("parent", "best", "evaluates", "offer")),
)
async def prepare(
    node: Node,
    current: LocalJob,
    /,
    parent: ParentRun = "",
    best: FromBest = False,
    evaluates: OnlyEvaluates = False,
    offer: Annotated[str, "the absolute path of the script that it offers; or ''"] = "",
    job: Annotated[dict[str, Any] | None, "what will be given to job.submit before it"] = None,
) -> RunStart:
    """For gossipd run: check how the leader's next experiment is to begin."""
    if offer:
        check_local_caller("send a file to the members")
    offered = await read_script(offer) if offer else None
    applied = None if job is None else await applied_file(current, job)
    template = None if applied is None or applied.is_unchanged else applied.job
    return await start_of(
        node, current, parent, best=best, evaluates=evaluates, offered=offered, template=template
    )


def check_local_caller(action: str) -> None:
    """Raise RpcError unless the caller is the daemon's user, who could do that anyway."""
    if not HAS_HOME.get():
        raise RpcError(Code.NOT_ALLOWED, f"no token may {action}; use the daemon's control socket")


async def start_of(
    node: Node,
    job: LocalJob,
    parent: str,
    *,
    best: bool,
    evaluates: bool,
    offered: ScriptCode | None,
    template: Job | None = None,
) -> RunStart:
    """Check how an experiment of the leader is to begin, and store its offer. `template` is a job
    that this peer is about to submit, and with which it will lead. Raises RpcError."""
    will_lead = template is not None and not job.authors.own_objection()
    if not (will_lead or job.run_finder.leads(is_founder=node.credentials.is_founder)):
        raise refused(NOT_LEADER)
    template = template or job.templates.current()
    origin = await _origin_of(job, template, parent, best=best, evaluates=evaluates)
    start = cast("RunStart", msgspec.to_builtins(origin))
    if offered is not None:
        start["offer"] = await _stored_offer(job, offered)
        start["offered_files"] = list(offered.files)
    return start


async def read_script(path: str) -> ScriptCode:
    """Read a script on the daemon's machine, with its modules. Raises RpcError."""
    if not (Path(path).is_absolute() and path.endswith(".py") and path.isprintable()):
        raise RpcError(Code.BAD_PATH, f"{path!r} must be the absolute path of a .py file")
    try:
        return await trio.to_thread.run_sync(read_code, Path(path))
    except OSError as error:
        raise RpcError(Code.BAD_PATH, f"the script cannot be read: {error}") from None


async def _stored_offer(job: LocalJob, code: ScriptCode) -> str:
    """Store an offer, so that a job can name it. Returns its hash. Raises RpcError."""
    try:
        return await job.attachments.store_offer(offer_of(code, allowed_names=job.allowed_keys()))
    except BadOffer as error:
        raise job_invalid(f"nothing was offered, because the script {error}") from None
    except OSError as error:
        message = f"the offered script cannot be stored: {error.strerror or error}; check the disk"
        raise RpcError(Code.STORE_FAILED, message) from None


async def _origin_of(
    job: LocalJob, template: Job, parent: str, *, best: bool, evaluates: bool
) -> Origin:
    """Find the model from which an experiment is to begin. Raises RpcError."""
    if not parent:
        if best or evaluates:
            raise job_invalid("--best and --evaluate need the run whose model is meant: --from RUN")
        return Origin()
    run = await run_id(job, parent)
    data_dir = job.config.data_dir
    try:
        sha256 = parents.model_hash(job.local.run_table, data_dir, run, best=best)
        parents.check_parent(data_dir, template, run)
    except parents.NoParent as error:
        message = f"no run can begin from run {parent[:64]!r}: {error}"
        raise RpcError(Code.UNKNOWN_RUN, message) from None
    await make_final(job, run)
    return Origin(parent=run, parent_best=best, parent_sha256=sha256, evaluates=evaluates)


@method("script.record_code", audit=Audit(shows=("run",), is_repeated=True))
async def record_code(
    job: LocalJob, /, run: Annotated[str, "the id of the script's run"], digest: CodeDigest
) -> RecordedCode:
    """For gossipd.attach: record with which code this peer's script trains the current run."""
    is_recorded = bool(digest) and run == job.run and not job.experiments.is_finished(run)
    if is_recorded:
        job.code_check.on_attached(run, digest)
    return {"is_recorded": is_recorded}


@method("script.allow_keys", errors=[Code.JOB_INVALID], audit=Audit(shows=("keys",)))
async def allow_keys(
    job: LocalJob,
    /,
    keys: Annotated[list[str], "keys of a script's config, or of a job's options"],
) -> AllowedKeys:
    """Let the values of these keys go to all members, although they might be credentials."""
    for key in keys:
        if key.split() != [key]:
            raise job_invalid(f"{key[:40]!r} is no key: give each key's name alone, as in hf_token")
    await job.local.store.in_thread(store_keys, job.local.store, keys)
    return {"keys": sorted(job.allowed_keys())}


async def _require_final_model(job: LocalJob, finished: Answer) -> Answer:
    """Return the answer `finished` if the stored model of its run is the final model.

    Otherwise the script is told to wait, and calls `script.fetch_model` meanwhile. Other peers give
    only models of the current experiment, so for an older experiment the script is refused.
    """
    if await is_final(job, finished.version):
        return finished
    if job.posted is None or job.posted.job.experiment.number != finished.experiment:
        return Answer(Action.REFUSE, why_not_final(job, finished.version))
    return replace(finished, action=Action.WAIT, reason=NOT_STORED)


def _with_missed_run(job: LocalJob, request: Request, waiting: Answer) -> Answer:
    """Let a script attach to a missed run whose model has arrived, or say why none will come."""
    wanted = Experiment(waiting.experiment, request.config, request.name)
    if received := job.missed_runs.received(wanted):  # the id of the run whose model has arrived
        return replace(waiting, action=Action.ATTACH, version=received, is_finished=True)
    posted = job.posted
    is_training = posted is not None and not job.experiments.is_finished(posted.run)
    if posted is not None and is_training and (cause := why_not_shared(posted.job)):
        return replace(waiting, reason=NOT_SHARED.format(reason=waiting.reason, cause=cause))
    return waiting


@method(
    "script.fetch_model",
    errors=[Code.JOB_INVALID, Code.UNKNOWN_RUN],
    audit=Audit(shows=("name",), is_repeated=True),
)
async def fetch_model(
    job: LocalJob,
    /,
    name: Annotated[str, "the name of a run of the current experiment"],
    max_bytes: Annotated[int, "the size of the script's model as float32"],
) -> FetchedModel:
    """For gossipd.attach: ask the neighbours for the model of a run that this peer has missed."""
    _check_name_and_config(name, config={})
    # If the run has ended here too, only make sure that the stored model is its final model.
    if job.posted is not None:
        wanted = replace(job.posted.job.experiment, run=name)
        if version := job.experiments.finished_version(wanted):
            await make_final(job, version)
            return {"has_arrived": True}
    try:
        return {"has_arrived": await job.missed_runs.fetch(name, max_bytes=max_bytes)}
    except OSError as error:
        message = f"the run's model cannot be stored: {error.strerror or error}; check the disk"
        raise RpcError(Code.STORE_FAILED, message) from None


@method("script.expect", audit=Audit(is_always_possible=True))
async def expect(
    job: LocalJob,
    /,
    seconds: Annotated[float | None, "after which it answers; null for never"] = None,
) -> ExpectedScript:
    """For gossipd run: let the others wait for this peer's script, while this call is open.

    That needs a POST. On a websocket it answers at once."""
    limit_s = math.inf if seconds is None else max(0.0, seconds)
    with job.expected_script.running(), trio.move_on_after(limit_s):
        await until_client_leaves()
    return {"run": job.run}


def _check_name_and_config(name: str, config: dict[str, Any]) -> None:
    if reason := why_no_text(name):
        raise job_invalid(f"the run's name {reason}")
    if reason := why_no_config(config):
        raise job_invalid(f"the config is not possible: {reason}")
