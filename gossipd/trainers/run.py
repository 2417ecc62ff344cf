"""Code that the callbacks of all trainers share: plan a run's length, and wait for its end.

A *trainer* is a library's training loop, such as that of Lightning. Its *plan* is the number of
steps that its script has asked for. The *joint model* is the network's final one.

Rules kept here:
- a trainer never does more steps than its script has planned. If these end before the run, or it
  stops early, it waits, and its daemon goes on mixing;
- but in rounds by the clock, the plan only shapes the schedule, and training lasts as long as the
  run. Otherwise the fastest machine's data would be missing from most rounds;
- when training returns, the model is the network's final one, or the owner is told that it is not.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossipd.script.terminal import say

if TYPE_CHECKING:
    from gossipd.peer import Peer

NOT_JOINT = (
    "the model in this script is NOT the network's final one. To get that, start the script again"
    " beside its daemon, or use gossipctl model export when the run has ended"
)
# The manual of 0.1.0 advised more steps than any job has. Such a plan is not meant as a length.
ENDLESS_STEPS = 1_000_000
ENDLESS_EPOCHS = 1_000


def founding_steps(
    planned: int, *, resumed_at: int, epochs: float, callback: str = "GossipCallback"
) -> int:
    """Return the length of a run that a trainer founds; 0 if the job's own length holds. The
    `planned` steps take so many `epochs`."""
    if planned >= ENDLESS_STEPS or epochs >= ENDLESS_EPOCHS:
        say(
            f"{planned} steps are taken to mean that the job decides when training ends. To found"
            f" a run of that length, write {callback}(steps={planned})"
        )
        return 0
    return max(0, planned - resumed_at)


def tell_plan(
    peer: Peer, *, planned: int, resumed_at: int, remedy: str = "set max_steps={}"
) -> None:
    """Tell the owner how the trainer's own plan fits the run. `planned` is 0 if it has no end.
    `remedy` says how to plan more steps, with a place for their number."""
    if peer.finished:
        say("the run has ended already: this trainer takes its final model, and does not train")
        return
    if resumed_at:
        say(
            f"resumed at step {resumed_at}: the weights and the schedule are those of the run, at"
            f" step {peer.steps_done} of {peer.steps}. The checkpoint gives the optimizer's state"
        )
    own = planned - resumed_at
    left = peer.steps - peer.steps_done
    if peer.round_s:
        say(f"the rounds go by the clock, {peer.round_s:g} s each, and the schedule follows them")
    elif planned and own < left:
        say(
            f"this trainer's own steps end after {max(0, own)} of the run's {left} remaining ones."
            " It then waits for the joint model. To train on your data until the end,"
            f" {remedy.format(resumed_at + left)}"
        )
    elif planned and own > left:
        say(f"the run ends after {left} of this trainer's {own} steps; the schedule ends with it")


def wait_for_joint_model(peer: Peer) -> None:
    """Train no further, and take the run's final model."""
    if not peer.is_in_job:
        return
    try:
        peer.wait()
    except KeyboardInterrupt:
        peer.close()
        say(f"interrupted while waiting for the others: {NOT_JOINT}")
        raise
    if not peer.finished:
        peer.close()
        say(f"training has ended without the network: {NOT_JOINT}")
