"""Which jobs have totals over their sites, and what these reveal. No numpy.

A study's answer is one JSON object: `records`, the fields of `statistics.StudyStatistics`,
`evaluation` (`study_evaluation`), and the `standing` against the constant answer.

Its notes and the regression's failure are strings in the terminal's wording. Where the page words
one differently, the stored answer also has that wording, under PAGE_WORDING. Answers of 0.3.0 lack
this key, and read the same in both places.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from gossipd.messages import Message
from gossipd_study.answer import statistics, study_evaluation
from gossipd_study.answer.descriptions import MIN_IN_NAMED_ARM
from learner.job.settings import Job

PAGE_WORDING = "page_wording"

MASKED = "Your part of each total is masked. All other sites together could work it out."
PLAIN = "With two sites, totals are NOT MASKED: the other site learns your part of each."
DIFFERENCES = "Two studies that differ by a site or a few records reveal that difference."
SITE_NOTES = "The answer names your recodings and the warnings about your table, without counts."
OF_ARMS = (
    "The others can learn the name of any value of {column} that at least {count} of your patients"
    " have, and how many records are in no arm that is shown."
)
OF_SCRIPT = (
    "All sites get the totals of what your script passes to gossipd.total. Nothing checks how many"
    " records they rest on, so they can show a single one."
)


def has_answer(job: Job) -> bool:
    """Whether the learner computes an evaluation or statistics."""
    return job.has_statistics or job.study.evaluation != "none"


def has_totals(job: Job) -> bool:
    """The same, or the owners' script has totals of its own."""
    return has_answer(job) or job.statistics.script


def has_plain_totals(job: Job) -> bool:
    """Whether they are among too few sites for masks."""
    return has_totals(job) and len(job.study.expected) <= 2


def revealed(job: Job) -> list[str]:
    """What an owner reads about the totals before approving the job."""
    if not has_totals(job):
        return []
    sentences = [PLAIN if has_plain_totals(job) else MASKED]
    sentences += statistics.revealed(job)
    if job.statistics.compare:
        sentences.append(OF_ARMS.format(column=job.statistics.compare, count=MIN_IN_NAMED_ARM))
    sentences += study_evaluation.revealed(job)
    if has_answer(job) and (job.data.columns or job.data.attached):
        sentences.append(SITE_NOTES)
    if job.statistics.script:
        sentences.append(OF_SCRIPT)
    sentences.append(DIFFERENCES)
    return sentences


def asked_threshold(job: Job) -> int:
    """Return the threshold for small numbers that a job asks its sites for, or 0."""
    return job.statistics.least_records if job.has_statistics else 0


def revealed_by_threshold(job: Job, own: int) -> str:
    """Say what the job's threshold reveals to an owner whose `own` is higher."""
    asked = asked_threshold(job)
    group = "a single patient" if asked == 1 else f"as few as {asked} patients"
    text = (
        f"The study asks to lower your threshold for small numbers from {own} to {asked}. The other"
        f" sites, and all who read the answer, could then see the values and outcomes of {group}"
    )
    if job.statistics.curves and asked == 1:
        text += ", and the time of each event"
    return f"{text}."


def page_wording(messages: Iterable[Message]) -> dict[str, str]:
    """Map the terminal's wording of each message to the page's, where they differ."""
    wording = {}
    for message in messages:
        on_page = str(message.for_page())
        if on_page != str(message):
            wording[str(message)] = on_page
    return wording


def stored_message(answer: Mapping[str, Any], text: str) -> Message:
    """Return a note or failure of an answer with both of its wordings."""
    return Message(text, page=answer.get(PAGE_WORDING, {}).get(text))
