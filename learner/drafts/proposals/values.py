"""Propose how to recode an owner's column into the values that the job lists for it.

Values are paired by their words first, then by equal codes. What is left may be guessed from the
order of the codes or from their frequencies. `pairs` maps the job's value to the owner's text.

A *value* is the job's, and a *text* is what the owner's cells have: `pairs` may be {"female": "2",
"male": "1"}. Either may be a numeric *code* that a codebook explains with a *label*. `shares` maps
each text to its share of the filled rows. `column` is the job's column, and `candidate` the
owner's.

Labels have three sources: the job (`column.labels`), the owner's codebook
(`candidate.entry.labels`), and the data file itself if it is from SPSS or Stata (`Cells.legend`).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence

from gossipd.inputs.columns import number
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.forms import for_column
from learner.data.tables.suspicions import is_other_coding
from learner.data.tables.value_labels import by_labels
from learner.drafts.codebook import listed_values, read_as_listed_value
from learner.drafts.proposals import words
from learner.drafts.proposals.candidates import Candidate, best_pairs, shares_in
from learner.drafts.shares import FAR_SHARE, NEAR_SHARE, job_shares
from learner.job.columns import Column


def propose_values(column: Column, candidate: Candidate) -> tuple[dict[str, str], str]:
    """Return the pairs ({} if nothing would change), and what they were guessed from.

    The latter is a phrase such as "similar words", or '' if no pair is a guess."""
    values = listed_values(column)
    # `shares` is empty for very many texts. `exact` codes, such as diagnoses, count as written.
    if not values or not candidate.shares or column.exact:
        return {}, ""
    cells = _cells_to_match(column, candidate)
    if cells is None:
        return {}, ""
    shares = shares_in(cells)
    cells_are_labels = cells.coded is not None  # the file's labels have replaced its codes
    codebook_labels = {} if cells_are_labels else candidate.entry.labels
    job_labels = {value: column.labels.get(value, value) for value in values}
    own_labels = {text: codebook_labels.get(text, text) for text in shares}
    pairs, guessed_from = _pair_by_words(job_labels, own_labels)

    # Pair the other texts as training reads them, unless the whole coding seems to differ:
    # in a column of 1 and 2, 1 need not mean yes; in one of f and m, f need not mean false.
    # `read_as` has '' for a text that training reads as none of the job's values.
    read_as = {text: read_as_listed_value(text, column) for text in shares}
    are_shifted = _are_shifted_codes(list(shares), values)
    is_other_than_yes_no = column.kind == "yes/no" and len(shares) == 2 and "" in read_as.values()
    if not are_shifted and not is_other_than_yes_no:
        unchanged = {
            value: text for text, value in read_as.items() if value and text not in pairs.values()
        }
        pairs = unchanged | pairs

    unpaired_shares = {text: share for text, share in shares.items() if text not in pairs.values()}
    unpaired_values = [value for value in values if value not in pairs]
    are_many_unpaired = sum(unpaired_shares.values()) > 1 - MOSTLY  # 10 % of the rows
    are_numbers = all(number(text) is not None for text in shares)
    are_counts = column.kind == "number" and are_numbers and not are_shifted
    # Order and shares are too little evidence for an outcome, and a count of 3 just means 3.
    if are_many_unpaired and not column.predict and not are_counts:
        if are_shifted and len(values) > 2 and not pairs:
            pairs = dict(zip(_in_numeric_order(values), _in_numeric_order(shares), strict=True))
            guessed_from = "the order of the codes"
        elif by_shares := _pair_by_shares(column, unpaired_values, unpaired_shares):
            pairs |= by_shares
            guessed_from = "the shares of the values"

    if all(read_as[text] == value for value, text in pairs.items()):
        return {}, ""
    return {value: pairs[value] for value in values if value in pairs}, guessed_from


def _cells_to_match(column: Column, candidate: Candidate) -> Cells | None:
    """Return the owner's cells to pair with the job's values; None if they need no proposal.

    Training translates the job's labels by itself: if the job has 1 = male, it reads "male" as 1.
    No proposal is needed if that covers all texts, or if the file's own labels match the job's."""
    cells_in_training, _ = for_column(candidate.cells, column)
    uses_job_labels = by_labels(candidate.cells, column, own_words=()) is not None
    if not uses_job_labels:
        return cells_in_training
    file_has_labels = bool(candidate.cells.legend)
    if file_has_labels:
        return None
    if all(read_as_listed_value(text, column) for text in shares_in(cells_in_training)):
        return None
    return candidate.cells  # training would translate only some texts, so pair all as written


def _are_shifted_codes(own_texts: Sequence[str], job_values: Sequence[str]) -> bool:
    """Return whether both sides number the same answers differently, as 1 to 4 beside 0 to 3."""
    own_codes = sorted(code for code in map(number, own_texts) if code is not None)
    job_codes = sorted(code for code in map(number, job_values) if code is not None)
    are_all_codes = len(own_codes) == len(own_texts) == len(job_values)
    return are_all_codes and is_other_coding(own_codes, job_codes)


def _in_numeric_order(codes: Iterable[str]) -> list[str]:
    return sorted(codes, key=lambda code: number(code) or 0.0)


def _pair_by_words(
    job_labels: Mapping[str, str], own_labels: Mapping[str, str]
) -> tuple[dict[str, str], str]:
    """Pair values whose labels mean the same or, as a guess, are spelled alike."""
    # A bare number says nothing.
    texts_with_words = [text for text, label in own_labels.items() if number(label) is None]
    equal_scores = {}
    for value, text in itertools.product(job_labels, texts_with_words):
        if words.meaning(job_labels[value]) == words.meaning(own_labels[text]):
            equal_scores[value, text] = 1.0
    pairs = best_pairs(equal_scores, words.MARGIN)

    similar_scores = {}
    for value, text in itertools.product(job_labels, texts_with_words):
        if value not in pairs and text not in pairs.values():
            similar_scores[value, text] = words.similarity(job_labels[value], own_labels[text])
    if similar := best_pairs(similar_scores, words.MARGIN):
        return pairs | similar, "similar words"
    return pairs, ""


def _pair_by_shares(
    column: Column, values: Sequence[str], own_shares: Mapping[str, float]
) -> dict[str, str]:
    """Pair values from the rarest to the most frequent; {} unless the shares leave no doubt."""
    expected = job_shares(column)
    if not expected or len(values) != len(own_shares):
        return {}
    values = sorted(values, key=lambda value: expected[value])
    for rarer, commoner in itertools.pairwise(values):
        if expected[commoner] - expected[rarer] <= FAR_SHARE:
            return {}  # their order may be chance
    texts = sorted(own_shares, key=lambda text: own_shares[text])
    pairs = dict(zip(values, texts, strict=True))
    labels = column.labels or {value: value for value in column.values}
    for value, text in pairs.items():
        is_near = abs(expected[value] - own_shares[text]) <= NEAR_SHARE
        if not is_near or words.are_different(labels.get(value, ""), text):
            return {}
    return pairs
