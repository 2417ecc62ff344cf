"""This site's records, and how they were used to choose and to report models. Reporting guidelines
for prediction models ask for both (TRIPOD+AI: Collins et al., BMJ 2024)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.report.document import Block, Paragraph, Table
from cli.report.facts import Facts
from gossipd.tasks.metrics import title_of

MOST_ROWS = 100  # of classes, and of columns
HEAD = ("training", "held out")
NOT_TRAINED = ("today, not held out", "today, held out")


def records(facts: Facts) -> list[Block]:
    """The numbers of records, groups and events, and the missing values of each column."""
    found = facts.comparison
    if "counts" not in found:
        return []
    sides: list[Mapping[str, Any]] = [found.get("training") or {}, found["counts"]]
    head = HEAD if facts.has_trained_on_todays_data else NOT_TRAINED
    by = found.get("grouped_by")
    rows = [["records", *(_count(side.get("records")) for side in sides)]]
    if by or any(side.get("groups") != side.get("records") for side in sides):
        title = f"groups ({by})" if by else "groups" if facts.is_script else "different records"
        rows.append([title, *(_count(side.get("groups")) for side in sides)])
    if event := found.get("event"):
        rows.append([f"events ({event})", *(_share(side.get("events"), side) for side in sides)])
    elif found["counts"].get("events") is not None:
        rows.append(["events", *(_share(side.get("events"), side) for side in sides)])
    else:
        of_sides = [{c["class"]: c["records"] for c in side.get("classes", ())} for side in sides]
        for name in list(of_sides[1])[:MOST_ROWS]:
            shares = map(_share, (known.get(name) for known in of_sides), sides)
            rows.append([f"class {name}", *shares])
    missing = sorted((found.get("missing") or {}).items(), key=lambda item: -sum(item[1]))
    missing = [(name, counts) for name, counts in missing if any(counts)]
    for name, counts in missing[:MOST_ROWS]:
        rows.append([f"missing: {name}", *map(_share, counts, sides)])
    blocks: list[Block] = [Table(("this site", *head), rows)]
    if len(missing) > MOST_ROWS:
        blocks.append(
            Paragraph(f"{len(missing) - MOST_ROWS} more columns miss no more than these.")
        )
    if left_out := found.get("rows_without_target"):
        blocks.append(Paragraph(f"Left out, because the outcome is missing: {left_out} rows."))
    return blocks


def _count(count: int | None) -> str | None:
    return None if count is None else str(count)


def _share(count: int | None, side: Mapping[str, Any]) -> str | None:
    if not count or not side.get("records"):
        return _count(count)
    return f"{count} ({100 * count / side['records']:.1f} %)"


def evaluation(facts: Facts) -> list[Block]:
    """How records were held out and models chosen, in sentences that a paper can take over."""
    found = facts.comparison
    if "models" not in found:
        return []
    picked = [
        f"The model '{name}' has seen no held-out record: {text.replace(' your ', ' the ')}."
        for name, text in facts.picked.items()
    ]
    intervals = (
        "Intervals come from a jackknife over groups of records, and differences are paired. They"
        " show the uncertainty that is due to the held-out records, not that of another training"
        " run."
    )
    sentences = [_split(facts), _choice(facts), *picked, intervals]
    return [Paragraph(" ".join(filter(None, sentences)))]


def _split(facts: Facts) -> str:
    found, data = facts.comparison, facts.job["job"]["data"]
    if facts.is_script:
        return (
            "The training script chose the held-out records. gossipd cannot check that it never"
            " trained on them."
        )
    by = found.get("grouped_by")
    match found.get("held_out_by"):
        case "source":
            return "The held-out records are the test set of the data source."
        case "position":
            return (
                "The held-out records were drawn at random by their position, as earlier versions"
                " of gossipd did. Equal records may be on both sides."
            )
        case "digest" if by:
            return (
                f"About {100 * data['holdout']:g} % of the groups ({by}) were held out, by a hash"
                " of the group. All records of a group are on one side."
            )
        case "digest":
            return (
                f"About {100 * data['holdout']:g} % of the records were held out, by a hash of the"
                " record. Equal records are on one side. No groups (such as patients) were"
                " declared, so different records of one person may be on both sides."
            )
    return ""


def _choice(facts: Facts) -> str:
    found, training = facts.comparison, facts.job["job"]["training"]
    by = title_of(training.get("best_by") or "loss")
    text = "The model of the last round is reported on all held-out records."
    if found.get("chosen_on"):
        text = (
            f"The {by} on about half of the held-out records decided when training ended, so all"
            " models are reported on the other half."
        )
    if "best" in found["models"]:
        return (
            f"{text} The best model was chosen by its {by} on about half of the held-out records,"
            " and is reported on the other half."
        )
    return text
