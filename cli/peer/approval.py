"""Lets `gossipd start` ask the owner to approve another member's job.

A thread follows the daemon's events through the control API, like any client, and asks in the
terminal in which the daemon was started. Without a terminal, or if the daemon runs in the
background of one, the log says which command approves the job.

A second thread asks about members that secure aggregation needs, but that the approval lacks.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from cli.control.approval import (
    LATER,
    YES,
    ask_about_threshold,
    ask_owner,
    confirmation_of,
    what_stays,
    with_further_change,
)
from cli.printable import printable_lines
from daemon.advice.consent import shown_data, waits_for_owner, what_was_read
from daemon.advice.consent_summary import ADDED
from daemon.job.life import State
from gossipd.client import REFUSED, UNREACHABLE, ControlError, Target, call
from gossipd.events import follow
from gossipd.system.signals import fail_reads_in_background

if TYPE_CHECKING:
    from gossipd.api.approval import ShownJob

TO_RETURN = "to take part after all: gossipctl job approve"
TO_APPROVE = "so it waits for you: gossipctl job approve"
TERMINAL = threading.Lock()  # one question at a time


def watch_jobs(target: Target, *, approves: bool, asks: bool) -> None:
    """Start both threads.

    `approves` is the flag --approve, which gives the data directory's first approval without a
    question. `asks` says that there is a terminal in which to ask.
    """
    if asks:
        # In a shell's background, a read from the terminal would otherwise suspend the daemon.
        fail_reads_in_background()
    for watch in (_watch_job, _watch_members):
        arguments = watch, target, approves, asks
        threading.Thread(target=_run_until_daemon_ends, args=arguments, daemon=True).start()


def _run_until_daemon_ends(watch: Callable[..., None], *arguments: object) -> None:
    try:
        watch(*arguments)
    except ControlError as error:
        if error.exit_code != UNREACHABLE:  # UNREACHABLE only means that the daemon ends
            print(f"gossipd: {printable_lines(str(error))}", file=sys.stderr)


def _watch_job(target: Target, approves: bool, asks: bool) -> None:
    """Approve or ask about each job that waits for the owner, which shows as the state STOPPED."""
    for event in follow(target, prefix="train.state", since=0):
        # Look at the job after a "gap" too: it stands for lost events, which may include a stop.
        if event["kind"] != "gap" and event["data"]["state"] != State.STOPPED:
            continue
        with TERMINAL:
            answer = call(target, "job.show")
            if answer["job"] is None:
                continue
            # Only `gossipctl job approve` or the page ends a withdrawal.
            if answer.get("withdrawal"):
                print(f"{printable_lines(answer['unapproved'])}; {TO_RETURN}", flush=True)
                approves = False
                continue
            if not answer.get("unapproved"):  # the reason why the job waits for the owner
                continue
            if approves and (reason := _why_flag_does_not_count(answer)):
                print(f"{printable_lines(reason)}, {TO_APPROVE}", flush=True)
                approves = False
            if approves:
                _approve_unasked(target, answer)
                # A change of the owner's data still waits if the flag has not covered it.
                if asks and (changed := with_further_change(target)):
                    _ask(target, changed)
            elif asks:
                _ask(target, answer)
        approves = False  # --approve is used up
        if not asks:
            return


def _why_flag_does_not_count(answer: ShownJob) -> str:
    """Say why --approve does not approve a job that waits; '' if it does."""
    if answer.get("code"):
        return "the job brings code"
    if answer.get("restored"):
        return "after a restore, --approve does not approve the job"
    if weakening := answer.get("weakening"):
        return weakening
    if answer.get("approved_run"):
        return "--approve gives only a data directory's first approval, and the job needs another"
    return ""


def _watch_members(target: Target, approves: bool, asks: bool) -> None:
    """Approve or ask about the members for which secure sums wait (the event "circle.lacks").

    Here --approve is meant for a founder that starts with a job: it submits the job while it is
    alone, so too few members count for the first sum. The flag covers only that situation in the
    job's first version, so that a later restart with the same flags approves no new member.
    """
    for _ in follow(target, prefix="circle.lacks", since=0):
        with TERMINAL:
            answer = call(target, "job.show")
            if answer["job"] is None or answer["unapproved"] or not waits_for_owner(answer):
                continue
            sums = answer["sums"]
            assert sums is not None  # an approved job waits only for the members of its sums
            are_few = sum(member["counts"] for member in sums["members"]) < sums["smallest"]
            is_first = answer["version"] == 1 and not call(target, "train.status")["round"]
            if approves and is_first and are_few and not answer["weakening"]:
                _approve_unasked(target, answer)
            elif asks:
                _ask(target, answer)


def _approve_unasked(target: Target, answer: ShownJob) -> None:
    """Approve the job because of the flag --approve.

    Like a standing approval, the flag also covers a change of the owner's data. Two changes need
    the owner, because the totals could reveal single records: a small one in a closed study, and
    any after a restore or a deletion.
    """
    arguments = _unseen_members(answer) | shown_data(answer)
    # If this site is new in a study, the new totals minus the last ones are this site's terms.
    if answer.get("is_added"):
        print(f"ATTENTION: {ADDED}", flush=True)
    if change := answer.get("data_change"):
        print(f"ATTENTION: {printable_lines(change['text'])}", flush=True)
        if change["needs_owner"]:
            print("this change waits for you: gossipctl job approve", flush=True)
            return
    if request := answer.get("lower_threshold"):  # the threshold for small cells
        print(f"--approve lowers no threshold: your site keeps {request['own']}", flush=True)
    _approve(target, answer, arguments)


def _unseen_members(answer: ShownJob) -> dict[str, Any]:
    """Return the arguments of `job.approve` for an owner who has not seen the members. All members
    that are there at the next sum then count.
    """
    return {"unseen": True} if answer.get("sums") else {}


def _ask(target: Target, answer: ShownJob) -> None:
    confirmation = confirmation_of(target, answer)
    confirmation.note_shown()  # the owner may answer with `job approve --yes` in another terminal
    reply = ask_owner(target, answer, _read_reply)
    if reply in (*YES, *LATER):
        # Name what the owner was shown, so that the approval covers no later change.
        arguments = what_was_read(answer) | ask_about_threshold(answer, _read_reply)
        if _approve(target, answer, arguments | ({"later": True} if reply in LATER else {})):
            confirmation.note_confirmed()
        # The owner's data may have changed again while the question was open.
        if changed := with_further_change(target):
            _ask(target, changed)
    else:
        print(f"not approved: {what_stays(answer)}. Later: gossipctl job approve")


def _approve(target: Target, answer: ShownJob, more: dict[str, Any]) -> bool:
    """Return whether the daemon has accepted the approval."""
    try:
        call(target, "job.approve", {"run": answer["run"], **more})
    except ControlError as error:
        if error.exit_code != REFUSED:
            raise
        # Go on watching: if another job has replaced this one, an event for it follows.
        print(printable_lines(str(error)), flush=True)
        return False
    return True


def _read_reply(text: str) -> str:
    """Like `input`, but read the file descriptor directly. This thread may wait forever, and if it
    held the lock of `sys.stdin`, Python could not exit.
    """
    print(f"\n{text}", end="", flush=True)
    try:
        return os.read(sys.stdin.fileno(), 1000).decode(errors="replace").strip().lower()
    except OSError:
        return ""
