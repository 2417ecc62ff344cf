"""The contents of docs/reference/algorithms.md: what each algorithm can do, from its traits and the
fields of its message. Other pages link there, and do not list algorithms themselves."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from docs.programs.page_parts import NOTE, code, table
from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.fields import Kind, averages_steps, mixes_by_graph
from learner.job.plans import why_no_plan
from learner.job.reading import job_from_table
from learner.job.settings import Job


@dataclass(frozen=True, slots=True)
class Column:
    """A question about the plainest job with an algorithm."""

    title: str
    meaning: str
    answer: Callable[[Job], bool | int]


COLUMNS = (
    Column(
        "vectors",
        "The number of model-sized vectors in a round's message.",
        lambda job: sum(field.kind is not Kind.EXACT for field in job.message_fields),
    ),
    Column(
        "plan",
        "A job can have a [plan](training.md#the-plan), which compresses its messages.",
        lambda job: not why_no_plan(job),
    ),
    Column(
        "delay",
        "A built-in job can [overlap communication with training]"
        "(training.md#rounds), with `training.delay`.",
        lambda job: averages_steps(job.message_fields),
    ),
    Column(
        "slow lines",
        "Two partners can [spread an exchange over several rounds]"
        "(training.md#which-jobs-have-one).",
        lambda job: job.exchanges_over_rounds,
    ),
    Column(
        "idle peers",
        "A [peer that takes no step](../programming/algorithms.md#what-each-algorithm-does) takes"
        " over its"
        " partners' mean, so that it does not slow their learning.",
        lambda job: mixes_by_graph(job.message_fields),
    ),
)


def page() -> str:
    """Return the text of the page."""
    rows = []
    for name in ALGORITHMS:
        mode = "sync" if TRAITS[name].sync else "async"
        job = job_from_table({"algorithm": name, "training": {"mode": mode}}, source="")
        rows.append((code(name), *(_cell(column.answer(job)) for column in COLUMNS)))
    parts = [
        "# What each algorithm can do",
        NOTE,
        "[Algorithms](../programming/algorithms.md) has their equations. [What goes"
        " together](combinations.md)"
        " says which of them work with scripts, compression, robust rules and secure aggregation.",
        table(("algorithm", *(column.title for column in COLUMNS)), rows),
        table(("column", "meaning"), [(column.title, column.meaning) for column in COLUMNS]),
    ]
    return "\n\n".join(parts) + "\n"


def _cell(answer: bool | int) -> str:
    if isinstance(answer, bool):
        return "yes" if answer else "no"
    return str(answer)
