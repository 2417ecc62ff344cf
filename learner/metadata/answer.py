"""Which jobs have totals over their sites, and what these reveal. No numpy.

A study's answer is one JSON object: `records`, the fields of `statistics.StudyStatistics`,
`evaluation` (`study_evaluation`), and the `standing` against the constant answer.
"""

from __future__ import annotations

from learner.job.settings import Job
from learner.metadata import statistics, study_evaluation

MASKED = "Your part of each total is masked. All other sites together could work it out."
PLAIN = "With two sites, totals are NOT MASKED: the other site learns your part of each."
DIFFERENCES = "Two studies that differ by a site or a few records reveal that difference."
OF_SCRIPT = "All sites get the totals of what your script passes to gossipd.total."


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
    return [
        PLAIN if has_plain_totals(job) else MASKED,
        *statistics.revealed(job),
        *study_evaluation.revealed(job),
        *[OF_SCRIPT] * job.statistics.script,
        DIFFERENCES,
    ]
