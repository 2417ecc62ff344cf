"""Describes this site's records for the report, and how they were used to choose and judge models.

Reporting guidelines for prediction models ask for both (TRIPOD+AI: Collins et al., BMJ 2024).
`Facts.comparison` counts two splits: the training records under "training", and the held-out
records under "counts". Its "groups" are groups of records.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from gossipd.tasks.metrics import title_of
from gossipd_study.report.document import Block, Paragraph, Table
from gossipd_study.report.facts import Facts

MAX_ROWS = 100  # of classes, and of columns
HEAD = ("training", "held out")
HEAD_IF_NOT_TRAINED_ON = ("today, not held out", "today, held out")

Split = Mapping[str, Any]  # its "records", "groups", "events" and "classes"
Row = list[str | None]


def records(facts: Facts) -> list[Block]:
    """Build the table of records, groups, outcomes and missing values, with a column per split."""
    comparison = facts.comparison
    if "counts" not in comparison:
        return []
    splits: list[Split] = [comparison.get("training") or {}, comparison["counts"]]
    rows = [["records", *(_count(split.get("records")) for split in splits)]]
    has_groups = any(split.get("groups") != split.get("records") for split in splits)
    if has_groups or comparison.get("grouped_by"):
        rows.append([_groups_title(facts), *(_count(split.get("groups")) for split in splits)])
    rows += _outcome_rows(splits, comparison.get("event"))

    missing = comparison.get("missing") or {}  # by column, a count for each split
    incomplete = [name for name, counts in missing.items() if any(counts)]
    incomplete.sort(key=lambda name: sum(missing[name]), reverse=True)
    for name in incomplete[:MAX_ROWS]:
        rows.append(_row_with_shares(f"missing: {name}", missing[name], splits))

    head = HEAD if facts.has_trained_on_todays_data else HEAD_IF_NOT_TRAINED_ON
    blocks: list[Block] = [Table(("this site", *head), rows)]
    omitted = len(incomplete) - MAX_ROWS
    if omitted > 0:
        blocks.append(Paragraph(f"{omitted} more columns miss no more than these."))
    left_out = comparison.get("rows_without_target")
    if left_out:
        blocks.append(Paragraph(f"Left out, because the outcome is missing: {left_out} rows."))
    return blocks


def _groups_title(facts: Facts) -> str:
    """Name the groups. Unless a column or a script defines them, equal records form a group."""
    column = facts.comparison.get("grouped_by")
    if column:
        return f"groups ({column})"
    return "groups" if facts.is_script else "different records"


def _outcome_rows(splits: list[Split], event: str | None) -> list[Row]:
    """Return one row for the events if the outcome has any, or else a row for each class."""
    training, held_out = splits
    if event or held_out.get("events") is not None:
        title = f"events ({event})" if event else "events"
        return [_row_with_shares(title, [split.get("events") for split in splits], splits)]
    in_training = {entry["class"]: entry["records"] for entry in training.get("classes", ())}
    rows = []
    for entry in held_out.get("classes", ())[:MAX_ROWS]:
        counts = [in_training.get(entry["class"]), entry["records"]]
        rows.append(_row_with_shares(f"class {entry['class']}", counts, splits))
    return rows


def _row_with_shares(title: str, counts: Sequence[int | None], splits: list[Split]) -> Row:
    """Format a count for each split, with its percentage of that split's records."""
    row: Row = [title]
    for count, split in zip(counts, splits, strict=False):
        if count and split.get("records"):
            row.append(f"{count} ({100 * count / split['records']:.1f} %)")
        else:
            row.append(_count(count))
    return row


def _count(count: int | None) -> str | None:
    return None if count is None else str(count)


def evaluation(facts: Facts) -> list[Block]:
    """Say how records were held out and models chosen, in a paragraph that a paper can use."""
    comparison = facts.comparison
    if "models" not in comparison:
        return []
    tuning_sentences = [
        f"The model '{name}' has seen no held-out record: {text}."
        for name, text in facts.picked.items()
    ]
    intervals = (
        "Intervals come from a jackknife over groups of records, and differences are paired. They"
        " show the uncertainty that is due to the held-out records, not that of another training"
        " run."
    )
    sentences = [
        _describe_split(facts),
        _describe_model_choice(facts),
        *tuning_sentences,
        intervals,
    ]
    return [Paragraph(" ".join(filter(None, sentences)))]


def _describe_split(facts: Facts) -> str:
    """Say how the held-out records were drawn."""
    comparison = facts.comparison
    data = facts.settings["data"]
    if facts.is_script:
        return (
            "The training script chose the held-out records. gossipd cannot check that it never"
            " trained on them."
        )
    group_column = comparison.get("grouped_by")
    match comparison.get("held_out_by"):
        case "source":
            return "The held-out records are the test set of the data source."
        case "position":
            return (
                "The held-out records were drawn at random by their position, as earlier versions"
                " of gossipd did. Equal records may be on both sides."
            )
        case "digest" if group_column:
            return (
                f"About {100 * data['holdout']:g} % of the groups ({group_column}) were held out,"
                " by a hash of the group. All records of a group are on one side."
            )
        case "digest":
            return (
                f"About {100 * data['holdout']:g} % of the records were held out, by a hash of the"
                " record. Equal records are on one side. No groups (such as patients) were"
                " declared, so different records of one person may be on both sides."
            )
    return ""


def _describe_model_choice(facts: Facts) -> str:
    """Say which held-out records chose a model, and on which it is reported."""
    comparison = facts.comparison
    training = facts.settings["training"]
    metric = title_of(training.get("best_by") or "loss")
    text = "The model of the last round is reported on all held-out records."
    if comparison.get("chosen_on"):  # set with early stopping
        text = (
            f"The {metric} on about half of the held-out records decided when training ended, so"
            " all models are reported on the other half."
        )
    if "best" in comparison["models"]:
        return (
            f"{text} The best model was chosen by its {metric} on about half of the held-out"
            " records, and is reported on the other half."
        )
    return text
