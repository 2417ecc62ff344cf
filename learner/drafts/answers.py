"""Answers the questions about data (`learner.questions`) for programs that load no PyTorch."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any

from gossipd.bases.storage import Say
from gossipd.printable import escaping, printable
from learner.data.tables.matching import fit
from learner.data.tables.source import does_not_fit, opened
from learner.drafts.check import check
from learner.drafts.drafted_job import draft_job
from learner.drafts.drafting import Draft, figures
from learner.job import columns
from learner.job.choices import Choices
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.questions import CheckData, Checked, ColumnFigures, DraftJob


def checked(question: CheckData) -> Checked:
    """Raises LearnerError if the data cannot be read."""
    job = _job(question.job) if question.job else None
    with _escaped_output():
        return Checked(*check(question.source, job, OwnTable(**question.own)))


def drafted(question: DraftJob) -> str:
    """Raises LearnerError if the data cannot be used."""
    return text_of(
        question, lambda line: print(f"gossipd: {printable(line)}", file=sys.stderr, flush=True)
    )


def text_of(question: DraftJob, say: Say, columns: dict[str, Draft] | None = None) -> str:
    """The same with `say` and `columns` of `draft_job`."""
    with _escaped_output():
        text = draft_job(
            question.source,
            question.predict,
            question.kind,
            OwnTable(**question.own),
            question.owners,
            least=question.least,
            rows=question.rows,
            time=question.time,
            events=question.events,
            classes=question.classes,
            choices=Choices(**question.choices),
            base=question.base,
            secure_aggregation=question.secure_aggregation,
            sites=question.sites,
            epsilon=question.epsilon,
            statistics=question.statistics,
            trains=question.trains,
            say=say,
            columns=columns,
        )
    return text.encode(errors="backslashreplace").decode()  # a file's name may not be UTF-8


def column_figures(question: ColumnFigures) -> dict[str, Any]:
    """Raises LearnerError if the table does not fit the job."""
    path, own = question.source.partition(":")[2], OwnTable(**question.own)
    data = _job(question.job).data
    found = fit(opened(path, own, preparation=data.preparation), columns.read(data.columns), own)
    if found.problems:
        raise does_not_fit(path, found.problems, own)
    return figures(found, least=question.least)


def _job(text: str) -> Job:
    return job_from_json(text, source="the job", limit=MAX_WHOLE_JOB_BYTES)


@contextmanager
def _escaped_output() -> Iterator[None]:
    """What is printed in the block goes to the owner's terminal, and may quote their files."""
    with redirect_stderr(escaping(sys.stderr)), redirect_stdout(sys.stderr):
        yield
