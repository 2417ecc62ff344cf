"""Propose how to recode an owner's column into the values that the job lists for it.

Values are paired by their words first, then by equal codes. All others stay values of their own,
however alike their spellings or shares are. Each text is paired as it would be alone, so a value
may get several, as with M beside Male. A result looks like {"female": "2", "male": "1"}.

Both a value and a text may be a code. Labels have three sources: the job (`column.labels`), the
owner's codebook (`candidate.entry.labels`), and the data file itself if it is from SPSS or Stata
(`Cells.legend`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from gossipd.inputs.columns import folded, number
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts import words
from gossipd_study.drafts.codebook import listed_values, read_as_listed_value
from gossipd_study.drafts.proposals.candidates import Candidate, shares_in
from gossipd_study.drafts.second_spellings import second_spellings
from learner.data.tables.files.cells import Cells
from learner.data.tables.forms import for_column
from learner.data.tables.suspicions import is_other_coding
from learner.data.tables.value_labels import by_labels
from learner.job.columns import Column
from learner.job.own_words import OwnWords, all_words, word_pairs, words_from


def propose_values(column: Column, candidate: Candidate) -> dict[str, str | list[str]]:
    """Return the owner's words for the job's values; {} if nothing would change."""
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
    meanings = _meanings_by_words(job_labels, own_labels)

    # Pair the other texts as training reads them, unless the whole coding seems to differ:
    # in a column of 1 and 2, 1 need not mean yes; in one of f and m, f need not mean false.
    # `read_as` has '' for a text that training reads as none of the job's values.
    read_as = {text: read_as_listed_value(text, column) for text in shares}
    are_shifted = _are_shifted_codes(list(shares), values)
    is_other_than_yes_no = column.kind == "yes/no" and len(shares) == 2 and "" in read_as.values()
    if not are_shifted and not is_other_than_yes_no:
        paired_values = set(meanings.values())
        for text, value in read_as.items():
            if value and value not in paired_values:
                meanings.setdefault(text, value)

    if all(read_as[text] == value for text, value in meanings.items()):
        return {}
    pairs = []
    for value in values:
        texts = [text for text in shares if meanings.get(text) == value]
        # Male needs no entry beside M, because it is read as Male anyway.
        other_spellings = [text for text in texts if read_as[text] != value]
        pairs += [(value, text) for text in other_spellings or texts[-1:]]
    if column.kind == "category":
        # The owner's 3 is stage IV, and the job's 3 is the owner's 2: training would merge them.
        paired_values = set(meanings.values())
        for text, label in own_labels.items():
            is_merged = text not in meanings and read_as[text] in paired_values
            if label != text and is_merged and label not in paired_values:
                pairs.append((label, text))
    return words_from(pairs)


def spelling_questions(
    name: str, column: Column, candidate: Candidate, own_words: OwnWords
) -> Iterator[Message]:
    """Ask about the texts that no word matches, but that look like a second spelling."""
    if column.kind != "category" or column.exact:
        return
    meanings = {folded(value): value for value in column.values}
    meanings |= {folded(word): value for value, word in word_pairs(own_words)}
    for text, main in second_spellings(candidate.cells, meanings, has_job=True).items():
        same = shell.quote(f"{name}:{text}={meanings[folded(main)]}")
        apart = shell.quote(f"{name}:{text}={text}")
        remedy = Remedy(f"If so: --recode {same}; else --recode {apart}", page="")
        yield Message(f"does “{text}” mean the same as “{main}”?", remedy)


def value_questions(
    name: str, column: Column, candidate: Candidate, own_words: OwnWords
) -> Iterator[Message]:
    """Ask about the codes that are read as they are, although their labels differ."""
    for text, own_label in candidate.entry.labels.items():
        value = read_as_listed_value(text, column)
        job_label = column.labels.get(value, "")
        is_recoded = text in all_words(own_words) and (value, text) not in word_pairs(own_words)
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


def _meanings_by_words(
    job_labels: Mapping[str, str], own_labels: Mapping[str, str]
) -> dict[str, str]:
    """Return, for each of the owner's texts, the one value whose label means the same."""
    has_initials = words.allows_initials(job_labels.values())
    meanings = {}
    for text, label in own_labels.items():
        if number(label) is not None:  # a bare number says nothing
            continue
        scores = {
            value: words.agreement(job_label, label, has_initials=has_initials)
            for value, job_label in job_labels.items()
        }
        best = max(scores.values())
        closest = [value for value, score in scores.items() if score > best - words.MARGIN]
        if best and len(closest) == 1:
            meanings[text] = closest[0]

    # In Spanish, M is mujer: beside H for hombre or beside Mujer, these initials are no evidence.
    spellings = {label.casefold() for label in own_labels.values()}
    if "m" in spellings and spellings & {"h", "mujer"}:
        return {
            text: value
            for text, value in meanings.items()
            if own_labels[text].casefold() not in ("m", "h")
        }
    return meanings
