"""Asks the inviting member for the job, for `gossipd data check --join`.

The ticket is not used up, and nothing is written. The job is only read: its code does not run.
"""

from __future__ import annotations

import sys

import trio

from cli.arguments import standard_input
from gossipd.client import REFUSED, UNREACHABLE, USAGE, ControlError
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.schema import SchemaError
from overlay.enrolment.messages import Denied, IssuerAway, Unreachable
from overlay.enrolment.preview import ask_for_job
from overlay.enrolment.tickets import Ticket, is_ticket, read_ticket
from overlay.transport.websocket import Tcp

JOINED = "If you have joined with it, your daemon has checked your data: gossipctl status"


def invited_job(argument: str, name: str) -> tuple[Job, tuple[str, ...]]:
    """Return the job with this name, and the names of the other jobs. Raises ControlError.

    `argument` is a ticket, or - for standard input. The name '' stands for the job that a new
    member trains."""
    try:
        preview = trio.run(ask_for_job, Tcp(), _ticket(argument), name)
    except IssuerAway as error:
        advice = "ask the ticket's maker to start gossipd, and try the same ticket again"
        raise ControlError(UNREACHABLE, f"{error}; {advice}") from None
    except Unreachable as error:
        raise ControlError(UNREACHABLE, str(error)) from None
    except Denied as error:
        raise ControlError(REFUSED, _refusal(error)) from None
    try:
        text = preview.job.decode(errors="replace")
        job = job_from_json(text, source="the network's job", limit=MAX_WHOLE_JOB_BYTES)
    except SchemaError as error:
        advice = "if the inviting member has a newer gossipd, install that"
        raise ControlError(REFUSED, f"{error.problems[0]}; {advice}") from None
    return job, preview.others


def _ticket(argument: str) -> Ticket:
    if argument == "-":  # a whole mail, or one line of a terminal
        argument = (
            sys.stdin.readline() if sys.stdin.isatty() else standard_input("paste the ticket")
        )
    if not is_ticket(argument):
        raise ControlError(USAGE, "--join needs the ticket of your invitation: gossipd-ticket-…")
    try:
        return read_ticket(argument)
    except ValueError as error:
        raise ControlError(USAGE, str(error)) from None


def _refusal(error: Denied) -> str:
    if error.kind in ("job", "busy"):
        return str(error)
    return f"the ticket is refused: {error}" + (f". {JOINED}" if error.kind == "used" else "")
