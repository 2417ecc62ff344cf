"""Relates a trainer's number of steps to the run's length, and waits for the end of the run.

A callback calls `proposed_steps` before it attaches, `tell_run_length` after it has attached, and
`wait_for_joint_model` when the trainer has stopped. `return_with_joint_model` comes after all other
callbacks, which may still change the weights.

Rules kept here:
- a trainer never takes more steps than its script wants. If its steps end before the run does, or
  it stops early, it waits, and its daemon goes on averaging with other peers;
- rounds by the clock are the exception. There the wanted steps only shape the learning rate
  schedule, and the trainer trains as long as the run lasts. Otherwise the fastest machine would
  finish early, and its data would be missing from most rounds;
- when training returns, the script has the final joint model, or it prints that it does not.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossipd.script.protocol import ONLY_EVALUATED
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from gossipd.peer import Peer

NOT_JOINT = (
    "the model in this script is NOT the network's final one. To get that, start the script again"
    " beside its daemon, or use gossipctl model export when the run has ended"
)
RESTORED = (
    "{} has replaced the joint model by other weights after the run's end, such as an average of"
    " this owner's own. The model has the joint weights again, but the trainer's last checkpoints"
    " and validations may have the others. Save the model's state_dict now"
)
# At least this many steps or epochs mean "train until the job ends", and are not used as the run's
# length. The manual of 0.1.0 advised such numbers.
ENDLESS_STEPS = 1_000_000
ENDLESS_EPOCHS = 1_000


def proposed_steps(
    wanted_steps: int, *, resumed_at: int, epochs: float, callback: str = "GossipCallback"
) -> int:
    """Propose the trainer's remaining steps as the run's length, or 0 to keep the job's length.

    Only the leader's proposal is used, when it begins the run. `wanted_steps` is the trainer's
    total number of steps, and `epochs` is the same length in epochs. `resumed_at` is the step of
    the checkpoint from which it resumes, or 0. `callback` is the class name to show in a message.
    """
    if wanted_steps >= ENDLESS_STEPS or epochs >= ENDLESS_EPOCHS:
        say(
            f"{wanted_steps} steps are taken to mean that the job decides when training ends."
            f" To found a run of that length, write {callback}(steps={wanted_steps})"
        )
        return 0
    return max(0, wanted_steps - resumed_at)


def tell_run_length(
    peer: Peer, *, wanted_steps: int, resumed_at: int, remedy: str = "set max_steps={}"
) -> None:
    """Print how the trainer's number of steps differs from the run's length.

    Here `wanted_steps` is 0 for a trainer without an end. `remedy` tells the user how to get more
    steps, and has `{}` in place of their number.
    """
    if peer.reason.startswith(ONLY_EVALUATED):  # the script has said so
        return
    if peer.finished:
        say("the run has ended already: this trainer takes its final model, and does not train")
        return
    # `peer.round_s` is set only with rounds by the clock.
    if 0 < wanted_steps <= resumed_at and not peer.round_s:
        say(
            f"the checkpoint is at step {resumed_at}, the end of this trainer's steps, so the"
            " trainer only waits for the joint model. To train, start without that checkpoint, or"
            " plan more steps"
        )
        return
    if resumed_at:
        say(
            f"resumed at step {resumed_at}: the weights and the schedule are those of the run, at"
            f" step {peer.steps_done} of {peer.steps}. The checkpoint gives the optimizer's state"
        )
    trainer_steps = wanted_steps - resumed_at
    run_steps = peer.steps - peer.steps_done
    if peer.round_s:
        say(f"the rounds go by the clock, {peer.round_s:g} s each, and the schedule follows them")
    elif wanted_steps and trainer_steps < run_steps:
        say(
            f"this trainer's own steps end after {trainer_steps} of the run's {run_steps}"
            " remaining ones. It then waits for the joint model. To train on your data until the"
            f" end, {remedy.format(resumed_at + run_steps)}"
        )
    elif wanted_steps and trainer_steps > run_steps:
        say(
            f"the run ends after {run_steps} of this trainer's {trainer_steps} steps; the"
            " schedule ends with it"
        )


def tell_of_best(checkpoint: str, *, is_joint: bool) -> None:
    """Name the checkpoint that the trainer found best, and warn unless it has a joint model."""
    finding = f"The best checkpoint on your own data is {checkpoint}"
    if is_joint:
        say(
            f"{finding}. It has the joint model of that step. Other owners may have other best"
            " steps; they choose one together with the option `best`"
        )
    else:
        say(
            f"{finding}. It is NOT known to be a joint model: one that is saved between two"
            " exchanges favours your own data. Prefer the final model, or the one that the owners"
            " choose with the option `best`"
        )


def wait_for_joint_model(peer: Peer) -> None:
    """Wait for the end of the run and its joint model. If that fails, disconnect and warn."""
    if not peer.is_in_job:  # the run has ended, or the script trains without the network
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


def return_with_joint_model(peer: Peer | None, *, suspect: str = "another callback") -> None:
    """Undo what other callbacks have done to the weights since the run's end, and say so."""
    if peer is None or not peer.restore_final_model():
        return
    if peer.is_joint:
        say(RESTORED.format(suspect))
    else:  # the daemon has gone on to another model
        say(f"{suspect} has changed the weights after the run's end: {NOT_JOINT}")
