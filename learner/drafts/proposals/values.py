"""Which of an owner's values may be which of the job's."""

from __future__ import annotations

import itertools
from collections.abc import Mapping

from gossipd.inputs.columns import folded, number, yes_or_no
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.forms import for_column
from learner.data.tables.suspicions import is_other_coding
from learner.data.tables.value_labels import by_labels
from learner.drafts.codebook import listed_values
from learner.drafts.proposals import words
from learner.drafts.proposals.candidates import Candidate, best_pairs, shares_in
from learner.drafts.shares import FAR_SHARE, NEAR_SHARE, job_shares
from learner.job.columns import YES_OR_NO, Column


def proposed_values(column: Column, here: Candidate) -> tuple[dict[str, str], str]:
    """The owner's words by the job's values, {} if none needs another; and the evidence if that is
    a guess."""
    values = listed_values(column)
    if not values or not here.shares or column.exact:
        return {}, ""
    cells = for_column(here.cells, column)[0]
    if by_labels(here.cells, column, ()) is not None:
        if here.cells.legend or all(_read_as(text, column) for text in shares_in(cells)):
            return {}, ""
        cells = here.cells
    shares = shares_in(cells)
    labels = here.entry.labels if cells.coded is None else {}
    jobs = {value: column.labels.get(value, value) for value in values}
    owns = {text: labels.get(text, text) for text in shares}
    read = {text: _read_as(text, column) for text in shares}
    codes = [sorted(n for one in texts if (n := number(one)) is not None) for texts in (owns, jobs)]
    are_shifted = is_other_coding(*codes) and len(codes[0]) == len(owns) == len(jobs)
    # The 1 beside a 2 need not be yes, nor the f beside an m be no.
    is_doubted = are_shifted or (column.kind == "yes/no" and len(owns) == 2 and "" in read.values())

    found, evidence = _by_words(jobs, owns)
    if not is_doubted:
        found = {v: text for text, v in read.items() if v and text not in found.values()} | found
    rest = {text: share for text, share in shares.items() if text not in found.values()}
    lacking = [value for value in values if value not in found]
    are_counts = column.kind == "number" and len(codes[0]) == len(owns) and not are_shifted
    if sum(rest.values()) > 1 - MOSTLY and not column.predict and not are_counts:
        if are_shifted and len(values) > 2 and not found:
            in_order = (sorted(texts, key=lambda one: number(one) or 0.0) for texts in (jobs, owns))
            found, evidence = dict(zip(*in_order, strict=True)), "the order of the codes"
        elif alike := _by_shares(column, lacking, rest):
            found, evidence = found | alike, "the shares of the values"
    if all(read[text] == value for value, text in found.items()):
        return {}, ""
    return {value: found[value] for value in values if value in found}, evidence


def _read_as(text: str, column: Column) -> str:
    """The job's value that a cell is without any setting, or ''."""
    if column.kind == "yes/no":
        return YES_OR_NO[said > 0] if (said := yes_or_no(text)) else ""
    return {folded(value): value for value in listed_values(column)}.get(folded(text), "")


def _by_words(jobs: Mapping[str, str], owns: Mapping[str, str]) -> tuple[dict[str, str], str]:
    """Pairs of values whose words say the same. A bare number says nothing."""
    pairs = [(value, text) for value in jobs for text in owns if number(owns[text]) is None]
    equal = {(v, t): 1.0 for v, t in pairs if words.meaning(jobs[v]) == words.meaning(owns[t])}
    found = best_pairs(equal, words.MARGIN)
    free = [
        (value, text) for value, text in pairs if value not in found and text not in found.values()
    ]
    similar = best_pairs(
        {(v, t): words.similarity(jobs[v], owns[t]) for v, t in free}, words.MARGIN
    )
    return found | similar, "similar words" * bool(similar)


def _by_shares(column: Column, values: list[str], own: Mapping[str, float]) -> dict[str, str]:
    """Pairs by their shares, if these are near each other and tell the values apart."""
    if not (shares := job_shares(column)) or len(values) != len(own):
        return {}
    values, texts = sorted(values, key=shares.__getitem__), sorted(own, key=own.__getitem__)
    found = dict(zip(values, texts, strict=True))
    are_apart = all(shares[b] - shares[a] > FAR_SHARE for a, b in itertools.pairwise(values))
    are_near = all(abs(shares[value] - own[text]) <= NEAR_SHARE for value, text in found.items())
    named = column.labels or {value: value for value in column.values}
    do_differ = any(words.are_different(named.get(v, ""), text) for v, text in found.items())
    return found if are_apart and are_near and not do_differ else {}
