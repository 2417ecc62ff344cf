"""The command `gossipctl wait`, with which a shell script waits until some conditions hold.

Rules kept here:
- it asks repeatedly, with methods that a read-only token allows. A state that lasts less than
  POLL_S may be missed;
- it gives up at an *obstacle*, which means that a condition will never hold, as when the run has
  ended or failed. A pause, a stop and a missing approval are no obstacles, because an owner can end
  them at any time;
- standard error says what it waits for, so that a log shows why it hangs.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands
from cli.printable import printable_lines
from daemon.job.life import State
from gossipd.client import REFUSED, TIMED_OUT, UNREACHABLE, ControlError, NotFound, Target, call
from gossipd.messages import NO_MESSAGE, Message, Remedy

if TYPE_CHECKING:
    from gossipd.api.node import NodeStatus

STATES = tuple(state.value for state in State)
FINISHED = (State.FINISHED, State.FINISHED_ALONE)
POLL_S = 0.2  # little delay for the caller, and little work for the daemon
# The command gives up only if an obstacle lasts this long. In that time, a job that was just
# submitted elsewhere can arrive, and a learner that has failed once is started again.
SETTLE_S = 3.0
NOTE_S = 10.0  # the least time between lines on standard error, so short waits print none


@dataclass(frozen=True, slots=True)
class Unmet:
    """A condition that does not hold yet."""

    # What is waited for, such as "3 members (now 2)".
    text: str
    # Why waiting will not help; empty if it may.
    obstacle: Message = NO_MESSAGE


def add_commands(commands: Commands) -> None:
    """Declare the command."""
    wait = commands.add(
        "wait",
        "wait until the daemon answers and all conditions hold; --timeout limits that",
        _wait,
        "gossipctl wait --members 3 --timeout 60",
        "gossipctl wait --state finished",
        "gossipctl wait --answer",
    )
    wait.add_argument(
        "--state",
        action="append",
        choices=STATES,
        metavar="STATE",
        help=f"of training; if repeated, any of them: {', '.join(STATES)}",
    )
    wait.add_argument("--round", type=_count, metavar="N", help="at least N rounds are complete")
    wait.add_argument(
        "--members", type=_count, metavar="N", help="at least N live members, with this peer"
    )
    wait.add_argument("--answer", action="store_true", help="the study has its answer")
    wait.add_argument(
        "--keep-waiting",
        action="store_true",
        help="also after the run has ended or failed, or the daemon has stopped",
    )


def _count(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of 0 or more")
    return int(text)


def _wait(target: Target, arguments: Arguments) -> None:
    """Poll until all conditions hold. Raises ControlError on a timeout or a lasting obstacle."""
    began = time.monotonic()
    deadline = began + (arguments.timeout or math.inf)
    settle_s = math.inf if arguments.keep_waiting else SETTLE_S
    # Until this time, an unreachable daemon is no error. At first it may still be starting. After
    # it has answered once, it may be unreachable for only `settle_s`.
    reachable_by = began + max(target.timeout_s, settle_s)
    unobstructed_at = began  # the last time at which there was no obstacle
    note_due = began + NOTE_S
    last_note = ""
    while True:
        call_s = min(target.timeout_s, max(deadline - time.monotonic(), SETTLE_S))
        bounded = target._replace(timeout_s=call_s)
        try:
            status = call(bounded, "node.status")
            unmet = _unmet(bounded, status, arguments)
        except ControlError as error:
            if target.job and isinstance(error, NotFound):  # the job of --job may still arrive
                unmet = [Unmet(f"the job ({error})")]
            elif error.exit_code == UNREACHABLE and time.monotonic() < min(reachable_by, deadline):
                unmet = [Unmet(f"the daemon ({error})")]
            else:
                raise
        else:
            if not unmet:
                if arguments.json:
                    print(json.dumps(status, indent=2))
                return
            reachable_by = time.monotonic() + settle_s

        now = time.monotonic()
        blocked = next((condition for condition in unmet if condition.obstacle), None)
        if blocked is None or arguments.keep_waiting:
            unobstructed_at = now
        elif now >= min(unobstructed_at + settle_s, deadline):
            raise ControlError(REFUSED, blocked.obstacle.prefixed(f"gave up on {blocked.text}: "))

        note = "waiting for " + " and ".join(condition.text for condition in unmet)
        if now >= deadline:
            message = Message(
                f"after {arguments.timeout:g} s still {note}",
                Remedy("see: gossipctl doctor", page=""),
            )
            raise ControlError(TIMED_OUT, message)
        if now >= note_due and note != last_note:
            print(f"gossipctl: {printable_lines(note)}", file=sys.stderr)
            last_note = note
            # The pauses grow, so a long wait has few lines.
            note_due = now + max(NOTE_S, (now - began) / 2)
        time.sleep(min(POLL_S, deadline - now))


def _unmet(target: Target, status: NodeStatus, arguments: Arguments) -> list[Unmet]:
    """List the conditions that do not hold. Raises ControlError."""
    train = status["train"]
    state = f"{train['state']}: {train['reason']}" if train["reason"] else train["state"]
    unmet = []
    if arguments.members and status["members"] < arguments.members:
        text = f"{arguments.members} members (now {status['members']})"
        unmet.append(Unmet(text, _revocation(status)))
    if arguments.state and train["state"] not in arguments.state:
        text = f"the state {' or '.join(arguments.state)} (now {state})"
        unmet.append(Unmet(text, _end_of_training(status)))
    if arguments.round and train["round"] < arguments.round:
        obstacle = _end_of_training(status)
        # Too few rounds are an obstacle only during the training. Before it, a script may still
        # change their number.
        if train["state"] == State.TRAINING and 0 < train["rounds"] < arguments.round:
            obstacle = Message(
                f"the job has {train['rounds']} rounds", Remedy("use --state finished", page="")
            )
        unmet.append(Unmet(f"round {arguments.round} (now {train['round']}, {state})", obstacle))
    if arguments.answer and (missing := _missing_answer(target, status)):
        unmet.append(missing)
    return unmet


def _missing_answer(target: Target, status: NodeStatus) -> Unmet | None:
    """Return None if the study has its answer. Raises ControlError."""
    if status["job"] is None:
        return Unmet("the answer (there is no job yet)", _revocation(status))
    results = call(target, "job.results")
    if results["state"] == "done":
        return None
    if results["state"] in ("none", "failed"):  # no answer will come
        return Unmet("the answer", Message(results["reason"]))
    text = f"the answer ({results['reason']})"
    # A finished training is no obstacle here, because the study's totals are computed after it.
    if status["train"]["state"] in FINISHED:
        return Unmet(text, _revocation(status))
    return Unmet(text, _end_of_training(status))


def _end_of_training(status: NodeStatus) -> Message:
    """Return why this peer's training will not continue; an empty message if it may."""
    if status.get("withdrawal"):
        return Message(
            "this peer takes no part in the job", Remedy("see: gossipctl job show", page="")
        )
    match status["train"]["state"]:
        case State.OFF:
            return Message("this daemon has no learner for the job", "wait at a peer that trains")
        case State.FAILED:
            return Message("training has failed", Remedy("see: gossipctl doctor", page=""))
        case State.FINISHED | State.FINISHED_ALONE:
            return Message(
                "the run has ended", Remedy("to wait for another one, add --keep-waiting", page="")
            )
        case _:
            return _revocation(status)


def _revocation(status: NodeStatus) -> Message:
    if not status.get("revoked"):
        return NO_MESSAGE
    return Message(f"this peer was revoked ({status['revoked']})", "ask for a new ticket")
