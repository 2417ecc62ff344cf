"""Answers the questions about data (`gossipd_study.questions`) in a child process."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import asdict, replace

from gossipd.messages import Message
from gossipd.printable import escaping, printable
from gossipd_study.choices import AnalysisPlan, Choices
from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import DraftedJob, draft_from_options
from gossipd_study.drafts.options import DraftOptions, Notify
from gossipd_study.questions import CheckData, Drafted, DraftJob
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.questions import Checked


def answer_check(question: CheckData) -> Checked:
    """Run `gossipd data check`. Raises LearnerError if the data cannot be read."""
    job = parse_job(question.job) if question.job else None
    with _escaped_output():
        fits, lines = check(question.source, job, OwnTable(**question.own))
    return Checked(fits, lines)


def answer_draft(question: DraftJob) -> Drafted:
    """Draft a job for `gossipd init`, and print its notes. Raises LearnerError."""
    job = draft_for(question, notify=_print_note)
    # The page asks these beside its draft; a terminal has only flags for a new one.
    stops = [str(stop) for drafted in job.columns.values() for stop in drafted.stops]
    if stops:
        raise LearnerError("data", Message("\n".join(dict.fromkeys(stops))))
    for line in job.account.lines():
        _print_note(line)
    warnings = {}
    questions = []
    for name, drafted in job.columns.items():
        if drafted.doubts_cells:
            questions.append(drafted.remarks.prefixed(f"{name}: "))
        elif drafted.is_warning:
            warnings[name] = drafted.remarks
    return Drafted(job.text, warnings, questions + job.questions)


def draft_for(question: DraftJob, *, notify: Notify) -> DraftedJob:
    """Draft the job that a question asks for. Raises LearnerError if the data cannot be used."""
    # The question has the same fields as the options, but three of them as dictionaries.
    fields = asdict(question)
    fields["own"] = OwnTable(**question.own)
    fields["choices"] = Choices(**question.choices)
    fields["plan"] = AnalysisPlan(**question.plan)
    with _escaped_output():
        job = draft_from_options(DraftOptions(**fields), notify)
    text = job.text.encode(errors="backslashreplace").decode()  # a file's name may not be UTF-8
    return replace(job, text=text)


def parse_job(text: str) -> Job:
    """Read the JSON of a job in a question. Raises SchemaError."""
    return job_from_json(text, source="the job", limit=MAX_WHOLE_JOB_BYTES)


def _print_note(note: Message | str) -> None:
    print(f"gossipd: {printable(str(note))}", file=sys.stderr, flush=True)


@contextmanager
def _escaped_output() -> Iterator[None]:
    """Escape control characters in all that the block prints, because it may quote files.

    What it prints to stdout goes to stderr too."""
    with redirect_stderr(escaping(sys.stderr)), redirect_stdout(sys.stderr):
        yield
