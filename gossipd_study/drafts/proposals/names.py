"""Propose which of an owner's columns is which of the job's, where their names do not match.

Equal meanings of names or descriptions are evidence. Similar names, and then similar cells, give a
guess, about which the owner is asked. `best_pairs` then pairs names and headings one to one by
their scores, and skips a pair that does not beat its rivals by a margin.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from gossipd.inputs.columns import folded, yes_or_no
from gossipd_study.drafts import words
from gossipd_study.drafts.codebook import listed_values
from gossipd_study.drafts.proposals.candidates import Candidate, best_pairs
from gossipd_study.drafts.proposals.units import conversion
from gossipd_study.drafts.shares import NEAR_SHARE, job_shares
from learner.data.tables.files.notation import MOSTLY
from learner.job.columns import Column

MAX_COMPARED_PAIRS = 50_000  # for a guess; among thousands of genes, none would be unique
CELLS_MARGIN = 0.25  # by which the best column's cells must be more alike than the next one's


@dataclass(frozen=True, slots=True)
class Renaming:
    """The owner's heading for a job's column. Unless that is certain, `guess` says why."""

    heading: str
    guess: str = ""


def propose_renamings(
    columns: Mapping[str, Column],
    absent: Mapping[str, Column],
    namesakes: Mapping[str, Candidate],
    spare: Mapping[str, Candidate],
) -> dict[str, Renaming]:
    """Propose headings for the columns that are `absent`, or whose namesake means something else.

    `namesakes` are keyed by the job's name, and `spare` by heading."""
    # Two sites may number their checkboxes differently: illness___1 is COPD in the job, but asthma
    # here. Then only the descriptions tell which is which.
    doubted = {
        name: column
        for name, column in columns.items()
        if name in namesakes and is_described_otherwise(column, namesakes[name])
    }
    candidates = [*spare.values(), *(namesakes[name] for name in doubted)]
    reassigned = {
        name: renaming
        for name, renaming in _match_descriptions(doubted, candidates).items()
        if renaming.heading != namesakes[name].heading
    }

    # A replaced namesake becomes spare, and the column that replaces it is no longer spare.
    still_spare = dict(spare)
    for name, renaming in reassigned.items():
        if not renaming.guess:
            still_spare[namesakes[name].heading] = namesakes[name]
    for renaming in reassigned.values():
        still_spare.pop(renaming.heading, None)
    return reassigned | _match_absent(absent, still_spare)


def is_described_otherwise(column: Column, candidate: Candidate) -> bool:
    """Return whether both columns have a description, and these differ."""
    if not column.description or not candidate.entry.description:
        return False
    return not words.agreement(column.description, candidate.entry.description)


def _match_descriptions(
    columns: Mapping[str, Column], candidates: Iterable[Candidate]
) -> dict[str, Renaming]:
    """Pair columns whose descriptions have the same topic: the COPD of 'Comorbidity: COPD'."""
    by_topic = defaultdict(list)
    for candidate in candidates:
        for key in words.meanings(words.topic(candidate.entry.description)):
            by_topic[key].append(candidate)
    scores = {}
    for name, column in columns.items():
        for key in sorted(words.meanings(words.topic(column.description))):
            for candidate in by_topic[key]:
                descriptions = (column.description, candidate.entry.description)
                score = words.agreement(*descriptions) if all(descriptions) else 1.0
                scores[name, candidate.heading] = score or words.MIN_SIMILARITY
    renamings = {}
    for name, heading in best_pairs(scores, words.MARGIN).items():
        guess = "" if scores[name, heading] >= words.OTHER_SPELLING else "a similar description"
        renamings[name] = Renaming(heading, guess)
    return renamings


def _match_absent(
    absent: Mapping[str, Column], spare: Mapping[str, Candidate]
) -> dict[str, Renaming]:
    """Pair columns by equal meanings, and guess for the rest."""
    renamings = _match_equal_meanings(absent, spare)
    ways_to_guess = (
        (_name_similarity, words.MARGIN, "a similar name"),
        (_cell_similarity, CELLS_MARGIN, "only the cells are alike"),
    )
    for similarity, margin, guess in ways_to_guess:
        taken = {renaming.heading for renaming in renamings.values()}
        names = [name for name in absent if name not in renamings]
        headings = [heading for heading in spare if heading not in taken]
        if len(names) * len(headings) > MAX_COMPARED_PAIRS:
            break
        scores = {
            (name, heading): similarity(name, absent[name], spare[heading])
            for name, heading in itertools.product(names, headings)
        }
        for name, heading in best_pairs(scores, margin).items():
            renamings[name] = Renaming(heading, guess)
    return renamings


def _match_equal_meanings(
    absent: Mapping[str, Column], spare: Mapping[str, Candidate]
) -> dict[str, Renaming]:
    """Pair columns whose names or descriptions mean the same, as 'age' and 'Alter' do."""
    headings_by_meaning = defaultdict(list)
    for heading, candidate in spare.items():
        for text in filter(None, (heading, candidate.entry.description)):
            for key in words.meanings(text):
                headings_by_meaning[key].append((heading, text))
    scores: dict[tuple[str, str], float] = {}
    for name, column in absent.items():
        for text in filter(None, (name, column.description)):
            for key in sorted(words.meanings(text)):
                for heading, own_text in headings_by_meaning[key]:
                    score = words.agreement(text, own_text)
                    scores[name, heading] = max(score, scores.get((name, heading), 0.0))
    return {name: Renaming(heading) for name, heading in best_pairs(scores, words.MARGIN).items()}


def _name_similarity(name: str, column: Column, candidate: Candidate) -> float:
    """Score how alike the names and descriptions of two columns are, from 0 to 1."""
    is_measurement = column.kind == "number" and not column.levels  # levels: a few fixed numbers
    if is_measurement and not len(candidate.numbers):
        return 0.0
    job_topic = words.topic(column.description or name)
    own_topic = words.topic(candidate.entry.description or candidate.heading)
    if score := words.agreement(job_topic, own_topic):
        return score
    return max(
        words.similarity(job_text, own_text)
        for job_text in (name, column.description)
        for own_text in (candidate.heading, candidate.entry.description)
    )


def _cell_similarity(name: str, column: Column, candidate: Candidate) -> float:
    """Score the owner's cells: at most 1, and positive if they could be the job's column.

    An outcome scores 0, because similar cells are too little evidence for it."""
    if column.predict or words.are_different(name, candidate.heading):
        return 0.0
    if column.kind == "yes/no":
        return _yes_no_similarity(column, candidate.shares)
    if listed_values(column):
        return _value_overlap(column, candidate.shares)
    # One or two different values are no measurement. With very many, `shares` is empty.
    if column.kind != "number" or len(candidate.shares) in (1, 2):
        return 0.0
    factor = conversion(candidate.unit, column.unit) if candidate.unit and column.unit else 1.0
    if not factor:  # they measure different things
        return 0.0
    return 1 - candidate.distance(column, factor)


def _yes_no_similarity(column: Column, shares: Mapping[str, float]) -> float:
    """Score a yes/no by how near its share of yes is to the job's."""
    has_yes_and_no = {yes_or_no(text) for text in shares} == {1, -1}  # 1 is yes, -1 is no
    if not has_yes_and_no or not column.shares:
        return 0.0
    yes_share = sum(share for text, share in shares.items() if yes_or_no(text) == 1)
    return 1 - abs(yes_share - job_shares(column)["yes"]) / NEAR_SHARE


def _value_overlap(column: Column, shares: Mapping[str, float]) -> float:
    """Return the Jaccard index of the job's and the owner's values, ignoring case.

    It is 0 if many rows have values that the job does not list, or if the owner has at most two
    values: unrelated columns often share a pair such as 0 and 1."""
    job_values = {folded(value) for value in listed_values(column)}
    own_values = {folded(text) for text in shares}
    known_share = sum(share for text, share in shares.items() if folded(text) in job_values)
    if known_share < MOSTLY or len(own_values) <= 2:
        return 0.0
    return len(own_values & job_values) / len(own_values | job_values)
