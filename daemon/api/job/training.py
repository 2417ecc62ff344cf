"""The control API's methods for the training of a job at this peer, and for its metrics."""

from __future__ import annotations

from typing import Any

from daemon.advice.delays import hold_up, waiting_to_json
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError, refused
from daemon.job.local_job import LocalJob
from daemon.job.training import preparation
from daemon.node import Node
from daemon.results.contributions import has_share
from daemon.results.stored_runs import StoredRuns
from gossipd.inputs.preparation import VERSIONS
from learner.job import reasons
from learner.job.sizes import counted, weighs_records
from learner.protocol.messages import Judged

MAX_HISTORY = 10_000
MAX_POINTS = 1000


@method("train.status", read_only=True)
async def status(job: LocalJob, /) -> dict[str, Any]:
    """The state of training, at this peer and at its neighbours.

    `shares`: if the job's sites tell their training records, for each member by id its `name`, the
    `records` that it claims, how many of them are `counted`, and its `share` of the joint model.
    After the end, only sites whose records are in the model.

    `roster`: null unless the job has `study.sites`. Whether the study has `begun`, and its `sites`,
    each with its `name`, its member (`peer`), whether it is `expected` for the first round, its
    `state` (docs/studies.md) and a `detail`.

    `waiting`: the `share` of the last 20 rounds' time that this peer has waited; the `peers` for
    whose training it did, each with `peer`, `name` and `share` (the rest is transfers); the names
    of those for whom it waits `now`, and of members that are `stalled`; and `advice`, or ''.

    `final_models`: null before the end. The names of the members whose shared tensors have the
    `same` hash or a `different` one, of those whose hash is `unknown` so far, and of those that
    went `away` before the end; and all that as a `text`.

    `not_shared`: why the neighbours do not get figures that `share.metrics` allows.

    `features`, while a pretrained base computes them: `done` of `total` pictures or different
    texts, and the seconds `left_s` (null at first)."""
    local, posted = job.local, job.posted
    left_out = job.left_out.members()
    neighbours = {
        peer: {
            "state": state.state,
            "run": state.run,
            "round": local.view.round_of(peer),
            "samples": state.samples,
            "reason": left_out.get(peer, ""),
            **local.view.shared(peer),
            "influence": influence(local.influence.get(peer)),
        }
        for peer, state in local.view.states().items()
    }
    return {
        **progress_of(job),
        "paused": local.paused,
        "job": posted.brief() if posted else None,
        "neighbour_states": neighbours,
        "shares": shares(job),
        "trust": local.trust.to_json(),
        "script_socket": str(job.config.script_socket),
    }


def progress_of(job: LocalJob) -> dict[str, Any]:
    """Return this peer's progress, with its waits and the comparison of the final models."""
    local = job.local
    answer = local.progress.to_json()
    answer["waiting"] = waiting_to_json(job)
    if delay := hold_up(job):
        answer["warnings"].append(str(delay.message))
    answer["final_models"] = None
    comparison = job.final_models.compare()
    if comparison is not None and job.posted is not None:
        answer["final_models"] = {
            "same": sorted(map(local.name_of, comparison.same)),
            "different": sorted(map(local.name_of, comparison.different)),
            "unknown": sorted(map(local.name_of, comparison.unknown)),
            "away": sorted(map(local.name_of, comparison.away)),
            "text": str(job.final_models.verdict(job.posted.job)),
        }
    if answer["merged"] is not None:
        is_equal = comparison is not None and comparison.is_equal
        answer["merged"] = {**answer["merged"], "equal": is_equal}
    return answer


def shares(job: LocalJob) -> dict[str, dict[str, Any]]:
    """How much each site counts, the largest first."""
    sizes, posted, record = job.local.sizes, job.posted, job.record.current()
    claims = {peer: n for peer, n in sizes.claims.items() if has_share(job, record, peer)}
    weighs = posted is not None and weighs_records(posted.job)
    counts = counted(posted.job, claims) if posted is not None else {}
    return {
        peer: {
            "name": job.local.name_of(peer),
            "records": claims[peer],
            "counted": counts[peer],
            "share": counts[peer] / sum(counts.values()) if weighs else 1 / len(claims),
        }
        for peer in sorted(claims, key=lambda peer: (-claims[peer], peer))
    }


def influence(judged: Judged | None) -> dict[str, Any] | None:
    """What a neighbour's model does to this peer's loss on its own held-out samples."""
    if judged is None:
        return None
    return {
        "verdict": judged.verdict,
        "gain": judged.gain,
        "error": judged.error,
        "rounds": judged.rounds,
    }


@method("train.start")
async def start(node: Node, job: LocalJob, /) -> dict[str, Any]:
    """Start the learner again after train.stop, or after job.leave for the first job."""
    _needs_learner(job)
    await node.catalogue.resume(job)
    return {"state": job.local.progress.state}


@method("train.stop")
async def stop(job: LocalJob, /) -> dict[str, Any]:
    """Save a checkpoint and end the learner, also after restarts of the daemon."""
    _needs_learner(job)
    await job.stop(True)
    return {
        "state": "stopped",
        "checkpoint_round": job.local.progress.checkpoint.round,
    }


@method("train.pause", on_page=True)
async def pause(job: LocalJob, /) -> dict[str, Any]:
    """Pause after the current batch; the learner keeps its state."""
    _needs_learner(job)
    job.pause(True)
    return {"paused": True, "state": job.local.progress.state}


@method("train.resume", on_page=True)
async def resume(job: LocalJob, /) -> dict[str, Any]:
    """Continue after train.pause. `still`: by whom the job is paused for everybody, or ''."""
    _needs_learner(job)
    local = job.local
    job.pause(False)
    for_all = local.paused_for_all or local.stopped_for_all
    return {"paused": False, "state": local.progress.state, "still": for_all}


@method("train.prepare")
async def prepare(job: LocalJob, /, version: int, run: str = "") -> dict[str, Any]:
    """Choose the version of the preparation by which a run reads this peer's data.

    For the current run, or one from model.list, if its job names none (data.preparation)."""
    posted = job.posted
    if version not in VERSIONS:
        raise refused(f"the versions of the preparation are {', '.join(map(str, VERSIONS))}")
    if posted is not None and run in ("", posted.run):
        run, settings = posted.run, posted.job
    else:
        settings = await StoredRuns(job).job(run)
    if settings.data.preparation:
        named = f"the job names its own (data.preparation = {settings.data.preparation})"
        raise refused(f"{named}; to change that, submit it with another one")
    await job.local.store.in_thread(preparation.remember, job.local.store, run, version)
    # The current run may wait for the answer about the one that it goes on with.
    if run == job.local.progress.run or job.local.progress.told == reasons.PREPARATION:
        await job.load_again()
    return {"run": run, "preparation": version}


def _needs_learner(job: LocalJob) -> None:
    if not job.config.learner.enabled:
        raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")


@method("metrics.get", read_only=True)
async def get(
    job: LocalJob,
    /,
    since: int = 0,
    limit: int = 1000,
    points: int = 0,
    before: int = 0,
    run: str = "",
) -> dict[str, Any]:
    """The newest metrics, and those of the rounds from `since` on (the newest `limit`).

    With `before`: only of earlier rounds than this one.

    With `points`: those of so many rounds, spread over the whole run.

    With `run`: the history of this one; model.list has the names."""
    if limit > 0 or points > 0 or run:
        await job.local.rounds.write()
    if run and run != job.local.progress.run:
        await StoredRuns(job).check(run)
    run = run or ("" if job.posted is None else job.posted.run)
    bounded, first = max(0, min(limit, MAX_HISTORY)), max(0, min(since, 2**53))
    end = before if 0 < before < 2**53 else 2**53
    history: list[dict[str, Any]] = []
    if run and points > 0:
        count = min(points, MAX_POINTS)
        history = await job.local.store.in_thread(job.local.store.overview, run, count)
    elif run and bounded:
        history = await job.local.store.in_thread(
            lambda: job.local.store.rounds(run, since=first, limit=bounded, before=end)
        )
    return {"current": progress_of(job), "history": history}
