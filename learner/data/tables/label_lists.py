"""Reads multi-label targets that a table writes as a list in one cell, such as `Effusion|Mass`.

The job has a predicted yes/no column for each label. Its key `listed_in` names the column with the
lists. An owner's table may have either that column, or one column for each label.

`labels_of` serves a draft, and `split_for_job` reads a table for an existing job.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence

from gossipd.inputs.columns import NONE, is_missing, matched, one_line
from gossipd.inputs.missing_words import CERTAIN, bare
from gossipd.messages import Message, Remedy
from learner.data.account import Account, Lost
from learner.data.messages import OwnSetting
from learner.data.tables.converting import Problem
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table
from learner.job import reasons
from learner.job.columns import Column, OwnTable
from learner.job.own_words import word_pairs
from learner.schema import toml_value

SEPARATOR = re.compile(r"[|;]")
# The labels that mean that nothing was found.
NOTHING = re.compile(r"no[ _-]?findings?|normal|healthy|negative")
EMPTY_LISTS = ("", NONE, "nil", "-")  # the cells that mean a list without labels
# A label must have this many rows on average. With fewer, the column is free text, which must not
# get into a job.
ROWS_A_LABEL = 3


def labels_of(table: Table, name: str, others: Sequence[str], account: Account) -> list[str]:
    """Return the labels in the column `name`, together with `others`, the labels of other owners.
    Return [] if the column does not have lists; each of its cells is then one class.
    """
    cells = table.columns[name]
    if not any(map(SEPARATOR.search, cells.texts)):
        return []
    counts = _counts(cells)
    # Labels are compared without case. Each keeps its most frequent spelling.
    labels = {label.casefold(): label for label, _ in reversed(counts.most_common())}
    # In real lists, some label occurs in several distinct texts, as in "Mass" and "Effusion|Mass".
    # A class that only contains a separator, such as "ill; sent home", shares no part with others.
    do_labels_recur = sum(len(_labels(text)) for text in cells.counts) > len(labels)
    if not do_labels_recur or not 2 <= len(labels) <= len(cells) / ROWS_A_LABEL:
        return []
    names = sorted((labels | {label.casefold(): label for label in others}).values())
    # Each label becomes a column, so it must not have the name of another column.
    if taken := matched(names, table.columns.keys() - {name}):
        clash = Message(
            f"each cell is one class, because {named([*taken])} is a label in it, and a column",
            "to predict each label, rename that column",
        )
        account.add(Lost.RETYPED, clash, name=name)
        return []
    # A label that only one row has may be a remark about a person. Leave it out, unless other
    # owners have it. If fewer than two labels would remain, the column is not treated as a list.
    rows = Counter(map(str.casefold, counts.elements()))
    if single := [label for label in names if rows[label.casefold()] == 1 and label not in others]:
        if len(names) - len(single) < 2:
            no_list = Message(
                f"each cell is one class, so all members read {named(single)}, which only one row"
                " has",
                "if that is a remark, remove it from its cell",
            )
            account.add(Lost.RETYPED, no_list, name=name)
            return []
        advice = "if all members may read it, confirm it as a label"
        remedy = Remedy(
            f"{advice} with --classes", page=f"{advice} under further classes", field="classes"
        )
        account.add(
            Lost.UNREAD,
            Message(f"only one row has {named(single)}, so it is not predicted", remedy),
            name=name,
        )
        names = [label for label in names if label not in single]
    how = Message(
        f"a list, split into {len(names)} labels",
        Remedy(
            "--kind category takes each cell as one class",
            page="to take each cell as one class, say that the outcome has classes",
        ),
    )
    account.add(Lost.RETYPED, how, name=name)
    return names


def split_for_job(
    table: Table, columns: Mapping[str, Column], own: OwnTable, account: Account
) -> list[Problem]:
    """Replace each column of lists in the table by the job's yes/no columns, in place. Return the
    problems.
    """
    problems = []
    for name in sorted({column.listed_in for column in columns.values()} - {""}):
        here = own.names.get(name) or matched([name], table.columns).get(name, "")
        if here not in table.columns:
            continue
        labels = [label for label, column in columns.items() if column.listed_in == name]
        # Each label's spelling in this table: the owner's word for it, or else the job's.
        words = {label: label for label in labels}
        words |= {
            label: word for label, word in word_pairs(own.values.get(name, {})) if label in words
        }
        known = {word.casefold() for word in words.values()}
        counts = _counts(table.columns[here])
        unknown_labels = [label for label in counts if label.casefold() not in known]
        # A draft leaves out labels that only one row has. So the job may lack such labels, as long
        # as it knows some of the table's labels.
        are_remarks = len(unknown_labels) < len(counts) and all(
            counts[label] == 1 for label in unknown_labels
        )
        # Any entry for this column in [data.values], even an empty one, accepts the other labels.
        if unknown_labels and not are_remarks and name not in own.values:
            remedy = OwnSetting(
                f"ask its author to add them, or write under [data.values]: {toml_value(name)} ="
                f" {{}} to ignore them,"
                f' or {{{toml_value(labels[0])} = "…"}} with your words',
                page="ask its contact to add them, or confirm your values as they are to ignore"
                " them",
            )
            message = Message(
                f"{here} has labels that the job has not ({named(unknown_labels)})",
                remedy,
                page=f"{here} has labels that the study does not have ({named(unknown_labels)})",
            )
            problems.append(Problem(labels[0], message, reasons.VALUES))
        for label in unknown_labels:
            account.add(
                Lost.UNREAD,
                Message("a label that the job has not", page="a label that is not in the study"),
                name=label,
                count=counts[label],
            )
        _split(table, here, words, account)
    return problems


def _split(table: Table, name: str, words: Mapping[str, str], account: Account) -> None:
    """Replace the column `name` by one yes/no column for each label. `words` maps each label to the
    table's spelling of it.
    """
    cells = table.columns[name].as_texts
    lists = {text: {label.casefold() for label in _labels(text)} for text in cells.texts}
    # The texts that state a row's labels, even if there are none. All others become missing values.
    stated = {text for text in lists if lists[text] or text.lower() in EMPTY_LISTS}
    # An empty cell is normally a list without labels. It is a missing value if no cell has a list,
    # or if the job has a label for an empty list, such as "No Finding".
    if stated == {""} or any(NOTHING.fullmatch(label.casefold()) for label in words):
        stated.discard("")
    elif count := cells.counts.get("", 0):
        why = "an empty cell counts as no label; write NA where the labels are not known"
        account.add(Lost.MERGED, why, name=name, count=count)
    table.columns = {other: column for other, column in table.columns.items() if other != name}
    for label, word in words.items():
        answers = dict.fromkeys(lists, "")
        answers |= {text: "yes" if word.casefold() in lists[text] else "no" for text in stated}
        table.columns[label] = cells.with_texts(answers.__getitem__)


def _labels(text: str) -> list[str]:
    """Split a cell's text into its labels, without the words for missing or empty values."""
    # CERTAIN has the words that always mean a missing value, such as "not done".
    parts = [part for part in map(one_line, SEPARATOR.split(text)) if bare(part) not in CERTAIN]
    return [part for part in parts if not is_missing(part) and part.lower() not in EMPTY_LISTS]


def _counts(cells: Cells) -> Counter[str]:
    """Count the rows of each label, as it is written."""
    rows_by_label = Counter[str]()
    for text, count in cells.counts.items():
        rows_by_label.update(dict.fromkeys(_labels(text), count))
    return rows_by_label
