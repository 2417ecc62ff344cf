"""Which of an owner's spare columns may be which of the job's."""

from __future__ import annotations

import itertools
from collections.abc import Mapping

from gossipd.inputs.columns import folded, yes_or_no
from learner.data.tables.files.notation import MOSTLY
from learner.drafts.codebook import listed_values
from learner.drafts.proposals import words
from learner.drafts.proposals.candidates import Candidate, best_pairs
from learner.drafts.proposals.units import conversion
from learner.drafts.shares import NEAR_SHARE, job_shares
from learner.job.columns import Column

MOST_PAIRS = 50_000  # that are compared for a guess; among thousands of genes, none would be unique
CELLS_MARGIN = 0.25  # of a spread


def proposed_names(
    absent: Mapping[str, Column], spare: Mapping[str, Candidate]
) -> dict[str, tuple[str, str]]:
    """For some of the `absent` columns a heading, and the evidence if that is a guess."""
    by_meaning: dict[str, list[str]] = {}
    for heading, here in spare.items():
        for text in filter(None, (heading, here.entry.description)):
            by_meaning.setdefault(words.meaning(text), []).append(heading)
    equal = {
        (name, heading): 1.0
        for name, column in absent.items()
        for text in filter(None, (name, column.description))
        for heading in by_meaning.get(words.meaning(text), ())
    }
    found = {name: (heading, "") for name, heading in best_pairs(equal, words.MARGIN).items()}
    for score, margin, evidence in (
        (_by_name, words.MARGIN, "a similar name"),
        (_by_cells, CELLS_MARGIN, "only the cells are alike"),
    ):
        taken = {heading for heading, _ in found.values()}
        names, free = [n for n in absent if n not in found], [h for h in spare if h not in taken]
        if len(names) * len(free) <= MOST_PAIRS:
            scores = {(n, h): score(n, absent[n], spare[h]) for n in names for h in free}
            found |= {name: (one, evidence) for name, one in best_pairs(scores, margin).items()}
    return found


def is_described_otherwise(column: Column, here: Candidate) -> bool:
    """Whether both have a description, and these differ."""
    both = column.description, here.entry.description
    return all(both) and words.meaning(both[0]) != words.meaning(both[1])


def moved_names(
    doubted: Mapping[str, Column], free: Mapping[str, Candidate]
) -> dict[str, tuple[str, str]]:
    """As `proposed_names`, by descriptions alone: two forms may number their boxes differently."""
    by_topic: dict[str, list[Candidate]] = {}
    for here in free.values():
        by_topic.setdefault(words.topic(here.entry.description), []).append(here)
    scores = {
        (name, here.heading): words.SIMILAR if is_described_otherwise(column, here) else 1.0
        for name, column in doubted.items()
        for here in by_topic.get(words.topic(column.description), ())
    }
    return {
        name: (heading, "a similar description" * (scores[name, heading] < 1))
        for name, heading in best_pairs(scores, words.MARGIN).items()
    }


def _by_name(name: str, column: Column, here: Candidate) -> float:
    if column.kind == "number" and not column.levels and not len(here.numbers):
        return 0.0
    if words.topic(column.description or name) == words.topic(
        here.entry.description or here.heading
    ):
        return 1.0
    pairs = itertools.product((name, column.description), (here.heading, here.entry.description))
    return max(itertools.starmap(words.similarity, pairs))


def _by_cells(name: str, column: Column, here: Candidate) -> float:
    """At most 1, and positive if the cells could be those of the job's column."""
    if column.predict or words.are_different(name, here.heading):
        return 0.0
    if column.kind == "yes/no":
        if {*map(yes_or_no, here.shares)} != {1, -1} or not column.shares:
            return 0.0
        yes = sum(share for text, share in here.shares.items() if yes_or_no(text) == 1)
        return 1 - abs(yes - job_shares(column)["yes"]) / NEAR_SHARE
    if values := {*map(folded, listed_values(column))}:
        own = {*map(folded, here.shares)}
        known = sum(share for text, share in here.shares.items() if folded(text) in values)
        return len(own & values) / len(own | values) if known >= MOSTLY and len(own) > 2 else 0.0
    if column.kind != "number" or 0 < len(here.shares) <= 2:
        return 0.0
    factor = conversion(here.unit, column.unit) if here.unit and column.unit else 1.0
    return 1 - here.distance(column, factor) if factor else 0.0
