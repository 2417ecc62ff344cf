"""The control API's methods that show, start, stop and pause training here, and get its metrics."""

from __future__ import annotations

from typing import Annotated, Any, cast

import trio

from daemon.advice.delays import hold_up, time_to_json, waiting_to_json
from daemon.api.job.repeating import sites_fingerprint
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, refused
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.training import preparation
from daemon.job.training.data_part import untrained_parts
from daemon.job_commands import text_with_job
from daemon.node import Node
from daemon.results.contributions import counts_in_run
from daemon.results.script_runs import has_table, rounds_of
from daemon.results.stored_runs import StoredRuns
from gossipd.api.metrics import StoredRound
from gossipd.api.parameters import RunName
from gossipd.api.training import (
    ChosenPreparation,
    Influence,
    MetricsHistory,
    NeighbourTraining,
    PausedTraining,
    ResumedTraining,
    SiteShare,
    StoppedTraining,
    TrainingState,
    TrainProgress,
    TrainStatus,
)
from gossipd.inputs.preparation import VERSIONS
from learner.job import reasons
from learner.job.sizes import counted, weighs_records
from learner.protocol.messages import Judged

# The upper bounds of `limit` and `points` in metrics.get.
MAX_HISTORY = 10_000
MAX_POINTS = 1000
RESTART_S = 2.0  # how long train.start waits for the old learner to end; a guess


@method("train.status", read_only=True)
async def status(job: LocalJob, /) -> TrainStatus:
    """The state of training, at this peer and at its neighbours."""
    local = job.local
    posted = job.posted
    # By member: why it does not train.
    left_out = job.left_out.members()
    neighbours: dict[str, NeighbourTraining] = {
        peer: {
            "state": state.state,
            "run": state.run,
            "round": local.view.round_of(peer),
            "samples": state.samples,
            "reason": left_out.get(peer, ""),
            "accuracy": local.view.shared(peer)["accuracy"],
            "loss": local.view.shared(peer)["loss"],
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
        "script_wait": text_with_job(job.script_waits.now(), local.added_name),
    }


def progress_of(job: LocalJob) -> TrainProgress:
    """Return this peer's progress, as the status shows it."""
    local = job.local
    answer: TrainProgress = {
        **local.progress.to_json(),
        "waiting": waiting_to_json(job),
        "time": time_to_json(job),
        "final_models": None,
        "untrained_parts": _untrained_parts(job),
    }
    if roster := answer["roster"]:
        roster["fingerprint"] = sites_fingerprint(job)
    if delay := hold_up(job):  # a stalled peer, or a round that has waited unusually long
        answer["warnings"].append(str(delay.message))
    comparison = job.final_models.compare()
    if comparison is not None and job.posted is not None:
        answer["final_models"] = {
            "same": sorted(map(local.name_of, comparison.same)),
            "different": sorted(map(local.name_of, comparison.different)),
            "unknown": sorted(map(local.name_of, comparison.unknown)),
            "away": sorted(map(local.name_of, comparison.away)),
            "text": str(job.final_models.verdict(job.posted.job)),
        }
    # "equal" is from the time of the merge. Replace it by what is known now.
    if answer["merged"] is not None:
        is_equal = comparison is not None and comparison.is_equal
        answer["merged"] = {**answer["merged"], "equal": is_equal}
    return answer


def _untrained_parts(job: LocalJob) -> list[list[int]]:
    """Return the ranges of a shared data set's parts that no peer trains, counted from 1. For
    example, [[2, 4]] means the parts 2, 3 and 4.
    """
    local = job.local
    if job.posted is None or local.progress.part is None:
        return []
    table = local.overlay.members
    if local.progress.state in (State.FINISHED, State.FINISHED_ALONE):
        # Count absent members too, because they may have left after their work.
        entries = [member.entry for member in table.members()]
    else:
        absent = local.members.interrupted.keys() | job.left_out.members().keys()
        entries = [entry for entry in table.live() if entry.peer_id not in absent]
    gaps = untrained_parts(job.posted.job.partition.parts, entries)
    return [[gap.start + 1, gap.stop] for gap in gaps]


def shares(job: LocalJob) -> dict[str, SiteShare]:
    """Return each site's weight in the model, the largest first.

    `records` is the number that the site claims to have. `counted` is the number that is used for
    its weight, which may be capped as a defence against Byzantine peers.
    """
    sizes = job.local.sizes
    posted = job.posted
    # Once the run has ended, only the sites that have trained the model are listed.
    provenance = job.provenance.current()
    claims = {peer: n for peer, n in sizes.claims.items() if counts_in_run(job, provenance, peer)}
    weighs_by_records = posted is not None and weighs_records(posted.job)
    counts = counted(posted.job, claims, is_chosen=sizes.is_chosen) if posted is not None else {}
    return {
        peer: {
            "name": job.local.name_of(peer),
            "records": claims[peer],
            "counted": counts[peer],
            "share": counts[peer] / sum(counts.values()) if weighs_by_records else 1 / len(claims),
        }
        for peer in sorted(claims, key=lambda peer: (-claims[peer], peer))
    }


def influence(judged: Judged | None) -> Influence | None:
    """Describe how a neighbour's model changes this peer's loss on its own held-out records.
    `judged` is the learner's measurement of that, or None if there is none yet.
    """
    if judged is None:
        return None
    return {
        "verdict": judged.verdict,
        "gain": judged.gain,
        "error": judged.error,
        "rounds": judged.rounds,
    }


@method("train.start", errors=[Code.NOT_TRAINING])
async def start(node: Node, job: LocalJob, /) -> TrainingState:
    """Start the learner again after train.stop, or after job.leave for the first job."""
    _needs_learner(job)
    before = job.local.progress.state
    await node.catalogue.resume(job)
    if before in (State.FAILED, State.STOPPED):  # that state would read as this start's result
        with trio.move_on_after(RESTART_S):
            while job.local.progress.state is before:
                await job.local.news()
    return {"state": job.local.progress.state}


@method("train.stop", errors=[Code.NOT_TRAINING], audit=Audit(is_always_possible=True))
async def stop(job: LocalJob, /) -> StoppedTraining:
    """Save a checkpoint and end the learner, also after restarts of the daemon."""
    _needs_learner(job)
    await job.stop(stopped=True)
    return {
        "state": "stopped",
        "checkpoint_round": job.local.progress.checkpoint.round,
    }


@method(
    "train.pause", on_page=True, errors=[Code.NOT_TRAINING], audit=Audit(is_always_possible=True)
)
async def pause(job: LocalJob, /) -> PausedTraining:
    """Pause after the current batch; the learner keeps its state."""
    _needs_learner(job)
    job.pause(paused=True)
    return {"paused": True, "state": job.local.progress.state}


@method("train.resume", on_page=True, errors=[Code.NOT_TRAINING])
async def resume(job: LocalJob, /) -> ResumedTraining:
    """Continue after train.pause."""
    _needs_learner(job)
    local = job.local
    job.pause(paused=False)
    # Who has paused or stopped the job at all peers. That order still holds after this call.
    for_all = local.paused_for_all or local.stopped_for_all
    return {"paused": False, "state": local.progress.state, "still": for_all}


@method(
    "train.prepare",
    errors=[Code.NETWORK_REFUSED, Code.UNKNOWN_RUN],
    audit=Audit(shows=("version", "run")),
)
async def prepare(
    job: LocalJob,
    /,
    version: Annotated[int, "of the preparation (gossipd manual data)"],
    run: RunName = "",
) -> ChosenPreparation:
    """Choose the version of the preparation by which a run reads this peer's data.

    Only for a run whose job names none (data.preparation)."""
    posted = job.posted
    if version not in VERSIONS:
        raise refused(f"the versions of the preparation are {', '.join(map(str, VERSIONS))}")
    if posted is not None and run in ("", posted.run):
        run = posted.run
        settings = posted.job
    else:
        settings = await StoredRuns(job).job(run)
    if settings.data.preparation:
        named = f"the job names its own (data.preparation = {settings.data.preparation})"
        raise refused(f"{named}; to change that, submit it with another one")
    await job.local.store.in_thread(preparation.remember, job.local.store, run, version)
    # Load the job again if the choice is for its current run. Do so also if the current run
    # continues an earlier one, and waits for the choice about that (the reason PREPARATION).
    if (
        run == job.local.progress.run
        or job.local.progress.status.reason_code == reasons.PREPARATION
    ):
        await job.load_again()
    return {"run": run, "preparation": version}


def _needs_learner(job: LocalJob) -> None:
    if not job.config.learner.enabled:
        raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")


@method("metrics.get", read_only=True, errors=[Code.UNKNOWN_RUN])
async def get(
    job: LocalJob,
    /,
    since: Annotated[int, "the first round that is wanted"] = 0,
    limit: Annotated[int, "at most so many rounds, the newest; up to 10,000"] = 1000,
    points: Annotated[int, "instead: so many rounds, spread over the whole run; up to 1,000"] = 0,
    before: Annotated[int, "only rounds before this one; 0 for all"] = 0,
    run: RunName = "",
) -> MetricsHistory:
    """The newest metrics, and those of earlier rounds."""
    # Write the metrics that are still in memory, so that the store has all rounds.
    if limit > 0 or points > 0 or run:
        await job.local.rounds.write()
    if run and run != job.local.progress.run:
        await StoredRuns(job).check(run)  # raises for an unknown run
    run = run or ("" if job.posted is None else job.posted.run)
    max_rounds = max(0, min(limit, MAX_HISTORY))
    # 2**53 is above every round, and fits into the database's integers.
    first = max(0, min(since, 2**53))
    end = before if 0 < before < 2**53 else 2**53
    history: list[dict[str, Any]] = []
    if run and points > 0:
        count = min(points, MAX_POINTS)
        history = await job.local.store.in_thread(job.local.store.overview, run, count)
    elif run and max_rounds:
        history = await job.local.store.in_thread(
            lambda: rounds_of(job.local.store, run, since=first, limit=max_rounds, before=end)
        )
    return {
        "current": progress_of(job),
        "has_run_table": has_table(job),
        "history": cast("list[StoredRound]", history),
    }
