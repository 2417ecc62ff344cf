"""Propose how to recode an owner's column into the values that the job lists for it.

Values are paired by their words first, then by equal codes. All others stay values of their own,
however alike their spellings or shares are. `pairs` maps a value to the owner's text.

A *value* is the job's, and a *text* is what the owner's cells have: `pairs` may be {"female": "2",
"male": "1"}. Either may be a numeric *code* that a codebook explains with a *label*. `shares` maps
each text to its share of the filled rows. `column` is the job's column, and `candidate` the
owner's.

Labels have three sources: the job (`column.labels`), the owner's codebook
(`candidate.entry.labels`), and the data file itself if it is from SPSS or Stata (`Cells.legend`).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence

from gossipd.inputs.columns import number
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.codebook import listed_values, read_as_listed_value
from gossipd_study.drafts.proposals import words
from gossipd_study.drafts.proposals.candidates import Candidate, best_pairs, shares_in
from learner.data.tables.files.cells import Cells
from learner.data.tables.forms import for_column
from learner.data.tables.suspicions import is_other_coding
from learner.data.tables.value_labels import by_labels
from learner.job.columns import Column


def propose_values(column: Column, candidate: Candidate) -> dict[str, str]:
    """Return the pairs; {} if nothing would change."""
    values = listed_values(column)
    # `shares` is empty for very many texts. `exact` codes, such as diagnoses, count as written.
    if not values or not candidate.shares or column.exact:
        return {}
    cells = _cells_to_match(column, candidate)
    if cells is None:
        return {}
    shares = shares_in(cells)
    cells_are_labels = cells.coded is not None  # the file's labels have replaced its codes
    codebook_labels = {} if cells_are_labels else candidate.entry.labels
    job_labels = {value: column.labels.get(value, value) for value in values}
    own_labels = {text: codebook_labels.get(text, text) for text in shares}
    pairs = _pair_by_words(job_labels, own_labels)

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

    if all(read_as[text] == value for value, text in pairs.items()):
        return {}
    pairs = {value: pairs[value] for value in values if value in pairs}
    if column.kind == "category":
        # The owner's 3 is stage IV, and the job's 3 is the owner's 2: training would merge them.
        for text, label in own_labels.items():
            if label != text and text not in pairs.values() and read_as[text] in pairs:
                pairs.setdefault(label, text)
    return pairs


def value_questions(
    name: str, column: Column, candidate: Candidate, pairs: Mapping[str, str]
) -> Iterator[Message]:
    """Ask about the codes that are read as they are, although their labels differ."""
    for text, own_label in candidate.entry.labels.items():
        value = read_as_listed_value(text, column)
        job_label = column.labels.get(value, "")
        is_recoded = text in pairs.values() and pairs.get(value) != text
        if text not in candidate.shares or not job_label or is_recoded:
            continue
        has_initials = words.allows_initials(column.labels.values())
        if not words.agreement(own_label, job_label, has_initials=has_initials):
            argument = shell.quote(f"{name}:{job_label}={text}")
            apart = shell.quote(f"{name}:{own_label}={text}")
            yield Message(
                f"your {text} ({own_label}) would be read as {job_label}. Is that the same?",
                Remedy(
                    f"If so: --match {argument}; else --match {apart}",
                    page="If so, confirm your values as they are; else match them",
                ),
            )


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


def _pair_by_words(job_labels: Mapping[str, str], own_labels: Mapping[str, str]) -> dict[str, str]:
    """Pair values whose labels mean the same."""
    has_initials = words.allows_initials(job_labels.values())
    # A bare number says nothing.
    texts_with_words = [text for text, label in own_labels.items() if number(label) is None]
    scores = {}
    for value, text in itertools.product(job_labels, texts_with_words):
        if score := words.agreement(job_labels[value], own_labels[text], has_initials=has_initials):
            scores[value, text] = score
    return best_pairs(scores, words.MARGIN)
