"""Propose how an owner's table corresponds to a job: its names, values and units.

Start reading at `propose`, below. `previews` and `match_view` make the views of the page.

`column` is the job's column, and `name` is what the job calls it. A *candidate* is a column of the
owner. It is a *namesake* if its heading matches a name, and *spare* if the job does not read it.

Rules kept here:
- a proposal changes no data until the owner accepts it;
- a proposal never contradicts the owner's settings;
- only evidence is proposed: equal names, known translations, British and American spellings, labels
  and stated units. Other similar spellings and cells only raise a question;
- of two candidates that fit about equally, neither is proposed;
- similar cells alone raise no question about an outcome.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from gossipd.inputs.columns import matched, usual_numbers
from gossipd.inputs.proposal import Match, Proposal
from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.codebook import codebook_of, listed_values, read_as_listed_value
from gossipd_study.drafts.proposals.candidates import MAX_MATCHED_VALUES, Candidate
from gossipd_study.drafts.proposals.names import Renaming, is_described_otherwise, propose_renamings
from gossipd_study.drafts.proposals.units import propose_factor, unit_doubt
from gossipd_study.drafts.proposals.values import (
    propose_values,
    spelling_questions,
    value_questions,
)
from gossipd_study.questions import ProposeMatching
from learner.data.tables.encoding import as_rule
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.reading import Table
from learner.data.tables.own_codes import as_meant
from learner.data.tables.source import opened
from learner.data.tables.stored_matching import outdated, stated_unit
from learner.job.columns import Column, OwnTable, read
from learner.job.own_words import word_pairs
from learner.job.proposal import without
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json

SHOWN_VALUES = 10


def answer(question: ProposeMatching) -> Proposal:
    """Read a table and propose its matching. Raises LearnerError if it cannot be read."""
    job = job_from_json(question.job, source="the job", limit=MAX_WHOLE_JOB_BYTES)
    own = OwnTable(**question.own)
    path = question.source.partition(":")[2]
    table = opened(path, own, preparation=job.data.preparation)
    return propose(table, read(job.data.columns), own, codebook_of(table, own))


def propose(
    table: Table, columns: Mapping[str, Column], own: OwnTable, codebook: Codebook
) -> Proposal:
    """Propose what to add to the owner's settings, so that the table fits the job's `columns`."""
    keeps_matching = own.has_matching_for(table.columns)
    differences = outdated(table, own, codebook)
    still_valid = without(own.matching, differences, ("values", "factors"))
    own = replace(own, matching=still_valid).for_table(table.columns)
    candidates = {
        heading: Candidate(heading, cells, codebook.get(heading, Entry()))
        for heading, cells in as_meant(table.named_columns(), own).items()
    }

    # Without a proposal, a column is found by the owner's setting, or else by its own name.
    headings = {name: own.names[name] for name in columns if name in own.names}
    unassigned = [heading for heading in candidates if heading not in headings.values()]
    found_by_name = matched([name for name in columns if name not in headings], unassigned)
    headings |= found_by_name

    # Look among the spare columns for those that are absent, or whose namesake means something
    # else.
    needed = _needed_columns(columns, headings, own)
    taken = {*headings.values(), *_outcome_sources(columns)}
    spare = {
        heading: candidate for heading, candidate in candidates.items() if heading not in taken
    }
    namesakes = {name: candidates[heading] for name, heading in found_by_name.items()}
    absent = {name: column for name, column in needed.items() if name not in headings}
    likely = propose_renamings(needed, absent, namesakes, spare)
    renamings = {name: renaming for name, renaming in likely.items() if not renaming.guess}
    # A namesake becomes spare when another column is proposed in its place.
    released = {found_by_name[name] for name in renamings if name in namesakes}
    spare |= {
        heading: candidate for heading, candidate in candidates.items() if heading in released
    }

    matches = []
    for name, column in needed.items():
        renaming = renamings.get(name)
        heading = renaming.heading if renaming else headings.get(name, "")
        match = Match(name, meaning_of(column))
        if heading in candidates:
            spare.pop(heading, None)
            match = _match_column(
                name, column, candidates[heading], own, renaming, has_namesake=name in namesakes
            )
        if name in likely and renaming is None:
            doubts = (_heading_question(name, likely[name]), *match.doubts)
            match = replace(
                match, doubts=doubts, needs_answer="heading" if name in namesakes else ""
            )
        matches.append(match)
    matches += _match_label_lists(columns, own, candidates)
    return Proposal(tuple(matches), tuple(spare), keeps_matching, differences)


def _outcome_sources(columns: Mapping[str, Column]) -> set[str]:
    """Return the names of the columns from which a time or the labels of a list are computed."""
    sources = set()
    for column in columns.values():
        sources |= {column.censored_at, column.since, column.listed_in}
    return sources


def _needed_columns(
    columns: Mapping[str, Column], present: Collection[str], own: OwnTable
) -> dict[str, Column]:
    """Return the job's columns for which the owner's table should have one."""
    sources = _outcome_sources(columns)
    needed = {}
    for name, column in columns.items():
        is_unused = column.kind == "left out" and name not in sources
        is_optional = column.uncensored and name not in present  # then every row has the event
        if not (is_unused or is_optional or column.listed_in or name in own.unmeasured):
            needed[name] = column
    return needed


def _match_column(
    name: str,
    column: Column,
    candidate: Candidate,
    own: OwnTable,
    renaming: Renaming | None,
    *,
    has_namesake: bool,
) -> Match:
    """Propose values or a factor for the owner's column, and collect doubts.

    `has_namesake`: the table has a column with the job's name. Training reads that column, unless
    the owner accepts a `renaming` to another one.

    The match `is_misread` if, without the proposal, training would read the wrong column, numbers
    in the wrong unit, one value as another, or two spellings of a value as different ones."""
    doubts = []
    is_misread = False
    if renaming is not None:
        is_misread = has_namesake
    elif has_namesake and is_described_otherwise(column, candidate):
        doubts.append(_description_doubt(name, column, candidate))

    values: dict[str, str | list[str]] = {}  # the job's value -> the owner's word for it
    factor = None
    questions = []
    # What a code among measurements stands for says nothing about their unit.
    has_words = name in own.values and bool(listed_values(column) or not own.values[name])
    if not has_words and name not in own.factors:
        values = propose_values(column, candidate)
        questions = list(value_questions(name, column, candidate, values))
        if not values:
            factor = propose_factor(name, column, candidate)
        if not values and factor is None:
            doubts.append(unit_doubt(name, column, candidate))
        changes_numbers = factor not in (None, 1)
        swaps_values = any(
            read_as_listed_value(own_word, column) not in ("", job_value)
            for job_value, own_word in word_pairs(values)
        )
        read_values = {read_as_listed_value(text, column) for text in candidate.shares}
        splits_values = any(
            job_value in read_values and not read_as_listed_value(own_word, column)
            for job_value, own_word in word_pairs(values)
        )
        if (changes_numbers or swaps_values or splits_values) and renaming is None:
            is_misread = True
    return Match(
        column=name,
        meaning=meaning_of(column),
        heading=candidate.heading,
        own_meaning=_own_meaning(candidate),
        is_renamed=renaming is not None,
        values=values,
        factor=factor,
        unit=stated_unit(candidate.heading, candidate.cells, candidate.entry),
        doubts=(*filter(None, doubts), *questions),
        needs_answer="values" if questions else "",
        is_misread=is_misread,
        spelling_doubts=tuple(
            spelling_questions(name, column, candidate, own.values.get(name, values))
        ),
    )


def _heading_question(name: str, renaming: Renaming) -> Message:
    argument = shell.quote(f"{name}={renaming.heading}")
    condition = "Only if both measure the same, in the same direction"
    return Message(
        f"is it your {renaming.heading!r} ({renaming.guess})?",
        Remedy(f"{condition}: --match {argument}", page=f"{condition}, choose that column"),
    )


def _description_doubt(name: str, column: Column, candidate: Candidate) -> Message:
    both = f"{candidate.entry.description!r} here, {column.description!r}"
    argument = shell.quote(f"{name}=YOURS")
    remedy = Remedy(f"confirm or correct it with --match {argument}", page="confirm or correct it")
    return Message(f"{both} in the job", remedy, page=f"{both} in the study")


def _match_label_lists(
    columns: Mapping[str, Column], own: OwnTable, candidates: Mapping[str, Candidate]
) -> Iterator[Match]:
    """Match the columns with lists such as 'Edema|Mass', of which the job predicts each label."""
    for name in sorted({column.listed_in for column in columns.values() if column.listed_in}):
        labels = [label for label, column in columns.items() if column.listed_in == name]
        meaning = f"a list of {_values_text(labels, {})}"
        heading = own.names.get(name) or matched([name], candidates).get(name, "")
        if heading in candidates:
            yield Match(name, meaning, heading, _own_meaning(candidates[heading]))
        elif not matched(labels, candidates):  # a column for each label would do too
            yield Match(name, meaning)


def meaning_of(column: Column) -> str:
    """Describe a column of the job in a line, such as 'Body weight: 70 ± 10 kg (rough)'."""
    values = _values_text(listed_values(column) or list(column.labels), column.labels)
    if not values and column.kind == "number" and column.spread:
        values = f"{usual_numbers(as_rule(column))} (rough)"
    return _with_description(column.description, values or column.kind)


def _own_meaning(candidate: Candidate) -> str:
    """Describe a column of the owner in the same way."""
    has_few_values = 0 < len(candidate.shares) <= SHOWN_VALUES
    if len(candidate.numbers) and not has_few_values:
        spread = float(f"{candidate.numbers.std():.2g}")
        values = f"{candidate.numbers.mean():.3g} ± {spread:g}"
    elif candidate.is_empty:
        values = "empty"
    elif candidate.shares:
        values = _values_text(sorted(candidate.shares), candidate.entry.labels)
    else:
        values = f"over {MAX_MATCHED_VALUES} texts"
    return _with_description(candidate.entry.description, values)


def _with_description(description: str, values: str) -> str:
    return f"{description}: {values}" if description else values


def _values_text(values: Sequence[str], labels: Mapping[str, str]) -> str:
    shown = [with_label(value, labels) for value in values[:SHOWN_VALUES]]
    if len(values) > SHOWN_VALUES:
        shown.append("…")
    return ", ".join(shown)
