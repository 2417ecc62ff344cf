"""The length of a run, if the script that founds it says how long it trains; and FedAvg's weights
for a client of Flower.

Rules kept here:
- only the peer that has submitted the job changes it, and only before the first round;
- a job with other `training.rounds` than the default keeps them. A job does not keep whether
  its file named the default.
"""

from __future__ import annotations

from typing import Any

from gossipd.client import ControlError, Target, call
from gossipd.script.speaking import say

USUAL_ROUNDS = 100  # of a job that does not say training.rounds
USUAL_STEPS = 10  # nor training.local_steps


def plan_run(target: Target, steps: int) -> None:
    """Let the network's job have `steps` optimizer steps, if this peer may decide that."""
    job, may_change = _script_job(target)
    if not may_change or job["training"]["rounds"] != USUAL_ROUNDS:
        return
    local_steps = min(job["training"]["local_steps"], steps)
    length = {"local_steps": local_steps, "rounds": steps // local_steps}
    try:
        call(target, "job.submit", {"job": {**job, "training": job["training"] | length}})
    except ControlError as error:
        say(f"the run keeps the length of its job: {error}")
        return
    if round_s := job["training"].get("round_s"):
        say(
            f"this run has {length['rounds']} rounds of {round_s:g} s, one for each {local_steps}"
            " steps that the script plans. For another length, set training.rounds in the job"
        )
    else:
        say(f"this run has {length['rounds']} rounds of {local_steps} steps, as the script plans")


def plan_fits(target: Target, rounds: int, *, weighted: bool) -> None:
    """Let the network's job have `rounds` (unless 0) of one step, which is a fit, and weigh peers
    by their records if it is `weighted`; as far as this peer may decide that."""
    job, may_change = _script_job(target)
    if not may_change:
        return
    training = dict(job["training"])
    if rounds and training["rounds"] == USUAL_ROUNDS:
        training["rounds"] = rounds
    if training["local_steps"] == USUAL_STEPS and not training["delay"]:
        training["local_steps"] = 1
    planned = {**job, "training": training}
    if weighted and job["algorithm"]["weighting"] == "equal":
        algorithm = job["algorithm"] | {"weighting": "samples"}
        try:
            call(target, "job.submit", {"job": {**planned, "algorithm": algorithm}})
        except ControlError as error:  # such as a private job
            say(f"the job keeps its weighting: {error}")
        else:
            say(
                f"this run has {training['rounds']} rounds. Peers tell each other their numbers of"
                " examples, which are their weights; weighted=False prevents that"
            )
            return
    if planned != job:
        try:
            call(target, "job.submit", {"job": planned})
        except ControlError as error:
            say(f"the run keeps the length of its job: {error}")


def check_weighting(target: Target) -> None:
    """Tell the owner of a client if the job's averages are not those of FedAvg."""
    job, _ = _script_job(target)
    if job and job["algorithm"]["weighting"] != "samples":
        say(
            "this job does not weigh peers by their numbers of examples, as FedAvg does; for that,"
            ' it needs algorithm.weighting = "samples"'
        )


def goes_by_clock(target: Target) -> bool:
    """Check whether the daemon has a job for scripts with `training.round_s`."""
    job, _ = _script_job(target)
    return bool(job and job["training"].get("round_s"))


def _script_job(target: Target) -> tuple[dict[str, Any], bool]:
    """The network's job, empty unless it is for scripts, and whether this peer may change it."""
    try:
        shown, status = call(target, "job.show"), call(target, "train.status")
        me = call(target, "node.info")["peer"]
    except ControlError:  # `attach` tells what is wrong with the daemon
        return {}, False
    if shown["job"] is None or shown["job"]["model"]["name"] != "script":
        return {}, False
    job = shown["job"]
    run, others = shown["run"], status["neighbour_states"].values()
    # A neighbour may still be in the run before; older daemons do not say in which it is.
    rounds = [peer["round"] for peer in others if peer.get("run", run) == run]
    return job, shown["author"] in (None, me) and not any((status["round"], *rounds))
