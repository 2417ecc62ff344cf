"""Findings on what delays training: a stalled peer, a long wait, a straggler or a slow line.

A peer is *stalled* if its training makes no progress.
"""

from __future__ import annotations

import trio

from daemon.advice.finding import Finding
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.monitors.time_report import TimeReport, shorter_waits
from daemon.job.state.time_use import Limit
from daemon.job.training.defaults import has_plan
from gossipd.api.training import TimeUse, Waiting
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd.quantities import duration

# A wait counts as long after LONG_ROUNDS times the usual duration of a round, but not before
# MIN_LONG_S.
LONG_ROUNDS = 2
MIN_LONG_S = 5.0

ASK_THERE = Remedy(
    "the owner there sees more with: gossipctl status", page="the owner there sees more on its page"
)


def hold_up(job: LocalJob) -> Finding | None:
    """Report a stalled peer (this peer or another), or a round that has waited unusually long."""
    local = job.local
    progress = local.progress
    if progress.health.stall is not None:
        return Finding("progress", "problem", _own_stall(job, progress.health.stall.since))
    if not progress.state.is_active:
        return None
    if local.members.stalled:
        text = f"training makes no progress at {local.names_of(local.members.stalled)}"
        if progress.state is State.WAITING:
            effect = f"training waits meanwhile: {progress.reason}"
        elif _is_needed(job):
            effect = "the others are too few to go on, and wait for it"
        elif local.members.stalled <= local.members.left_out.difference(progress.waits.awaited):
            # The rounds skip every stalled member (`left_out`), and this peer waits for none.
            effect = "the others go on meanwhile"
            return Finding("progress", "note", Message(text, effect, ASK_THERE))
        else:
            effect = "the others wait for it a limited time"
        return Finding("progress", "problem", Message(text, effect, ASK_THERE))
    waits = progress.waits
    if not waits.awaited or progress.state is not State.TRAINING:
        return None
    waited_s = trio.current_time() - waits.since
    if waited_s < max(MIN_LONG_S, LONG_ROUNDS * progress.waits.usual_round_s):
        return None
    waiting_step = "the round" if progress.results.merged is None else "the final averaging"
    text = f"{waiting_step} has waited {duration(waited_s)} for {local.names_of(waits.awaited)}"
    return Finding("progress", "note", Message(text, ASK_THERE))


def _is_needed(job: LocalJob) -> bool:
    """Whether too few peers would be left for the job's `training.min_peers` without the stalled
    members.
    """
    local = job.local
    if job.posted is None or local.progress.results.merged is not None:
        return False
    # `count_ready` still counts a stalled member until the rounds skip it.
    still_counted = local.members.stalled - local.members.left_out
    return local.trainers.count_ready() - len(still_counted) < job.posted.job.peers_needed


def _own_stall(job: LocalJob, since: float) -> Message:
    """Tell the owner that this peer has made no progress since the Trio time `since`."""
    lasted = duration(trio.current_time() - since)
    if job.posted is not None and job.posted.job.trains_script:
        return Message(
            f"the training script has made no progress for {lasted}",
            "after a long validation or checkpoint, it rejoins by itself",
            "otherwise start it again, and check that it calls peer.step() after each step",
        )
    return Message(
        f"training has made no progress here for {lasted}",
        Remedy(
            "check this machine's memory and disks; if it lasts, restart gossipd",
            page=f"if it lasts, {ASK_OPERATOR} to check the machine",
        ),
    )


def slower_peers(job: LocalJob) -> Finding | None:
    """Name the peer for which this peer waits much of its time, and the setting that would help."""
    progress = job.local.progress
    waits = progress.waits
    is_training = progress.state is State.TRAINING and progress.results.merged is None
    if job.posted is None or not is_training or not waits.are_others_slower:
        return None
    if progress.ending.has_script_ended:
        return None
    # `share` is the fraction of the time spent waiting; `shares_by_peer` splits it, largest first.
    slowest = job.local.name_of(next(iter(waits.shares_by_peer())))
    text = f"waits {100 * (waits.share or 0):.0f} % of its time, mostly for {slowest}"
    change = shorter_waits(job.posted.job)
    leader = progress.leader_name or "you"
    remedy = Remedy(f"to wait less, {leader} can submit the job with {change}", page="")
    message = Message(f"this peer {text}", remedy, page=f"this site {text}")
    return Finding("waiting", "note", message)


def slow_transfers(job: LocalJob) -> Finding | None:
    """Report a line that is too slow for a round, or transfers that take most of the time."""
    progress = job.local.progress
    is_training = progress.state is State.TRAINING and progress.results.merged is None
    if not is_training or (time_use := time_to_json(job)) is None:
        return None
    if time_use["too_slow"]:  # a text that says whose line is too slow, and what helps
        page = "rounds go on without a site whose connection is too slow"
        return Finding("lines", "note", Message(time_use["too_slow"], page=page))
    if progress.time_use.limit(is_over=False) is not Limit.TRANSFERS:
        return None
    share = f"steps take {100 * (time_use['steps_share'] or 0):.0f} % of the time"
    message = Message(
        f"{share}, limited by {time_use['limit']}",
        Remedy(time_use["advice"], page=""),
        page=f"{share}, because transfers are slow",
    )
    return Finding("lines", "note", message)


def time_to_json(job: LocalJob) -> TimeUse | None:
    """Return the value of the key `time` in the job's status; None without a job."""
    if (posted := job.posted) is None:
        return None
    report = TimeReport(job.local, posted.job, has_plan=has_plan(job.notices, posted))
    is_over = job.local.progress.state.is_finished
    # `told_slow` are the members that have said in a notice that their own lines are too slow.
    return report.to_json(is_over=is_over, told_slow=job.left_out.on_slow_lines())


def waiting_to_json(job: LocalJob) -> Waiting:
    """Return the value of the key `waiting` in the job's status."""
    local = job.local
    progress = local.progress
    slower = slower_peers(job)
    # A secure sum (`sums`) keeps its own list of the members for which it waits.
    awaited = {*progress.waits.awaited, *(progress.sums.awaited if progress.sums else ())}
    return {
        "share": progress.waits.share,
        "peers": [
            {"peer": peer, "name": local.name_of(peer), "share": share}
            for peer, share in progress.waits.shares_by_peer().items()
        ],
        "now": sorted(map(local.name_of, awaited)),
        "stalled": sorted(map(local.name_of, local.members.stalled)),
        "advice": slower.remedy if slower else "",
    }
