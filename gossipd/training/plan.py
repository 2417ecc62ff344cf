"""The length of a run, if the script that founds it says how long it trains.

Rules kept here:
- only the peer that has submitted the job changes it, and only before the first round;
- a job with other `training.rounds` than the default is not changed. A job does not keep whether
  its file named the default.
"""

from __future__ import annotations

from gossipd.client import ControlError, Target, call
from gossipd.training.speaking import say

USUAL_ROUNDS = 100  # of a job that does not say training.rounds


def plan_run(target: Target, steps: int) -> None:
    """Let the network's job have `steps` optimizer steps, if this peer may decide that."""
    try:
        shown, status = call(target, "job.show"), call(target, "train.status")
        me = call(target, "node.info")["peer"]
    except ControlError:  # `attach` tells what is wrong with the daemon
        return
    job = shown["job"]
    if job is None or job["model"]["name"] != "script" or shown["author"] not in (None, me):
        return
    run, others = shown["run"], status["neighbour_states"].values()
    # A neighbour may still be in the run before; older daemons do not say in which it is.
    rounds = [peer["round"] for peer in others if peer.get("run", run) == run]
    if job["training"]["rounds"] != USUAL_ROUNDS or any((status["round"], *rounds)):
        return
    local_steps = min(job["training"]["local_steps"], steps)
    length = {"local_steps": local_steps, "rounds": steps // local_steps}
    try:
        call(target, "job.submit", {"job": {**job, "training": job["training"] | length}})
    except ControlError as error:
        say(f"the run keeps the length of its job: {error}")
        return
    say(f"this run has {length['rounds']} rounds of {local_steps} steps, as the script plans")
