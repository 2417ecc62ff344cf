"""Propose how an owner's table corresponds to a job: its names, values and units.

Rules kept here:
- nothing is converted on a proposal: the owner accepts it first;
- what the owner has set is never proposed otherwise;
- what follows from no equal name, label or unit is a guess, and is marked with its evidence;
- of two candidates that fit about equally, neither is proposed;
- an outcome is never matched by its shares or numbers alone.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence

from gossipd.inputs.columns import matched, usual
from gossipd.inputs.proposal import Match, Proposal
from gossipd.inputs.value_labels import with_label
from learner.data.tables.encoding import as_rule
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.own_codes import as_meant
from learner.data.tables.source import opened
from learner.drafts.codebook import codebook_of, listed_values
from learner.drafts.proposals.candidates import MOST_VALUES, Candidate
from learner.drafts.proposals.names import is_described_otherwise, moved_names, proposed_names
from learner.drafts.proposals.units import doubted_unit, proposed_factor
from learner.drafts.proposals.values import proposed_values
from learner.job.columns import Column, OwnTable, read
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.questions import ProposeMatching

SHOWN_VALUES = 10


def answer(question: ProposeMatching) -> Proposal:
    """Raises LearnerError if the table or its codebook cannot be read."""
    job = job_from_json(question.job, source="the job", limit=MAX_WHOLE_JOB_BYTES)
    own = OwnTable(**question.own)
    table = opened(question.source.partition(":")[2], own, preparation=job.data.preparation)
    return propose(table, read(job.data.columns), own, codebook_of(table, own))


def propose(
    table: Table, columns: Mapping[str, Column], own: OwnTable, codebook: Codebook
) -> Proposal:
    """What to add to the owner's settings. It changes none of its arguments."""
    earlier, own = own.matching.get("names", {}), own.for_table(table.columns)
    candidates = {
        heading: Candidate(heading, cells, codebook.get(heading, Entry()))
        for heading, cells in as_meant(table.columns, own).items()
        if table.unclear.get(heading) != NO_NAME
    }
    pairs = {name: own.names[name] for name in columns if name in own.names}
    free = [heading for heading in candidates if heading not in pairs.values()]
    pairs |= matched([name for name in columns if name not in pairs], free)
    sources = {n for one in columns.values() for n in (one.censored_at, one.since, one.listed_in)}
    used = {
        name: column
        for name, column in columns.items()
        if (column.kind != "left out" or name in sources)
        and not column.listed_in
        and (name in pairs or not column.uncensored)
        and name not in own.unmeasured
    }
    taken = {*pairs.values(), *sources}
    spare = {heading: one for heading, one in candidates.items() if heading not in taken}
    namesakes = {name: candidates[pairs[name]] for name in pairs if name not in own.names}
    renamed = _renamed(used, pairs, namesakes, spare)
    moved = {pairs[name] for name in renamed if name in namesakes}
    spare |= {heading: one for heading, one in candidates.items() if heading in moved}

    matches = []
    for name, column in used.items():
        heading, by_name = renamed.get(name, (pairs.get(name, ""), ""))
        if (here := candidates.get(heading)) is None:
            matches.append(Match(name, meaning_of(column)))
            continue
        spare.pop(heading, None)
        is_set = name in own.values or name in own.factors
        values, by_value = ({}, "") if is_set else proposed_values(column, here)
        factor, by_unit = (None, "") if is_set or values else proposed_factor(name, column, here)
        guesses = tuple(filter(None, (by_name, by_value, by_unit)))
        both = name, meaning_of(column), heading, _own_meaning(here)
        doubts = _on_description(name, column, here) * (here is namesakes.get(name))
        doubts += _on_unit(name, column, here) * (not (is_set or values or factor))
        matches.append(Match(*both, name in renamed, values, factor, guesses, doubts))
    matches += _label_lists(columns, own, candidates)
    return Proposal(tuple(matches), tuple(spare), earlier.items() <= own.names.items())


def _renamed(
    used: Mapping[str, Column],
    pairs: Mapping[str, str],
    namesakes: Mapping[str, Candidate],
    spare: Mapping[str, Candidate],
) -> dict[str, tuple[str, str]]:
    """As `proposed_names`, also for the columns whose namesakes mean something else."""
    doubted = {
        name: column
        for name, column in used.items()
        if name in namesakes and is_described_otherwise(column, namesakes[name])
    }
    moved = moved_names(doubted, {**spare, **{pairs[name]: namesakes[name] for name in doubted}})
    moved = {name: one for name, one in moved.items() if one[0] != pairs[name]}
    taken = {heading for heading, _ in moved.values()}
    free = {**spare, **{pairs[name]: namesakes[name] for name in moved}}
    absent = {name: column for name, column in used.items() if name not in pairs}
    return moved | proposed_names(absent, {h: one for h, one in free.items() if h not in taken})


def _on_description(name: str, column: Column, here: Candidate) -> tuple[str, ...]:
    said = (
        f"{here.entry.description!r} here, {column.description!r} in the job; confirm or correct"
        f" it with --match {shlex.quote(f'{name}=YOURS')}"
    )
    return (said,) * is_described_otherwise(column, here)


def _on_unit(name: str, column: Column, here: Candidate) -> tuple[str, ...]:
    why, flag = doubted_unit(column, here), shlex.quote(f"{name}=NUMBER")
    return (f"{why}; for another unit give --factor {flag}, with 1 if yours is right",) * bool(why)


def _label_lists(
    columns: Mapping[str, Column], own: OwnTable, candidates: Mapping[str, Candidate]
) -> Iterator[Match]:
    for name in sorted({column.listed_in for column in columns.values()} - {""}):
        labels = [label for label, column in columns.items() if column.listed_in == name]
        meaning = f"a list of {_listed(labels, {})}"
        heading = own.names.get(name) or matched([name], candidates).get(name, "")
        if heading in candidates:
            yield Match(name, meaning, heading, _own_meaning(candidates[heading]))
        elif not matched(labels, candidates):
            yield Match(name, meaning)


def meaning_of(column: Column) -> str:
    """What a job says of a column, in a line."""
    values = _listed(listed_values(column) or [*column.labels], column.labels)
    if not values and column.kind == "number" and column.spread:
        values = usual(as_rule(column)).removeprefix("the job's ")
    return ": ".join(filter(None, [column.description, values or column.kind]))


def _own_meaning(here: Candidate) -> str:
    if len(here.numbers) and not 0 < len(here.shares) <= SHOWN_VALUES:
        values = f"{here.numbers.mean():.3g} ± {float(f'{here.numbers.std():.2g}'):g}"
    elif here.is_empty:
        values = "empty"
    else:
        values = _listed(sorted(here.shares), here.entry.labels) or f"over {MOST_VALUES} texts"
    return ": ".join(filter(None, [here.entry.description, values]))


def _listed(values: Sequence[str], labels: Mapping[str, str]) -> str:
    shown = [with_label(value, labels) for value in values[:SHOWN_VALUES]]
    return ", ".join(shown + ["…"] * (len(values) > SHOWN_VALUES))
