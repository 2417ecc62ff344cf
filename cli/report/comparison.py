"""The models of a run side by side, from an answer of `gossipctl compare`: every metric with its
interval and the constant answer, the ROC curve and the calibration plot."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from cli.report.document import Block, Paragraph, Plot, Table
from cli.report.facts import Facts
from daemon.study.sites_in_words import difference, estimate
from gossipd.tasks.metrics import title_of

SIDE_BY_SIDE = ("constant", "alone", "last", "at home")  # on the same records
DRAWN = ("last", "alone", "at home")
MEANINGS = {
    "constant": "the same answer for every record",
    "alone": "trained on this site's records only",
    "last": "the joint model after round {round}",
    "at home": "that model, fine-tuned at this site",
}
JOINT = "joint"  # what commands call "last"
LEAST_IN_BIN = 10
INTERVALS = "In brackets: 95 % intervals, where there are enough records for one."
NOT_COMPARED = "It was not compared with a model of this site alone (gossipctl compare)."


def counted(counts: Mapping[str, Any]) -> str:
    """'120 held-out records in 40 groups, with 12 events'."""
    text = f"{counts['records']} held-out records"
    if counts["groups"] != counts["records"]:
        text += f" in {counts['groups']} groups"
    if (events := counts.get("events")) is not None:
        text += f", with {events} event{'s' * (events != 1)}"
    return text


def models(facts: Facts) -> list[Block]:
    """The verdict, and the figures of each model on records that did not choose it."""
    found = facts.comparison
    known = {name: found["models"][name] for name in SIDE_BY_SIDE if name in found["models"]}
    meanings = [
        f"{named(name).capitalize()}: {MEANINGS[name].format_map(found)}." for name in known
    ]
    head = f"On {counted(known['constant']['counts'])}. {' '.join(meanings)}"
    if found.get("event"):
        head += " An event is predicted where its probability is above 0.5."
    figures = {name: model["figures"] for name, model in known.items()}
    gain = known.get("last", {}).get("over_alone") or {}
    blocks: list[Block] = [
        Paragraph(f"{head} {INTERVALS}"),
        _table(facts, figures, "last", gain),
    ]
    if "alone" not in known and not facts.answer.get("evaluation"):
        blocks.append(Paragraph(NOT_COMPARED))
    if (best := found["models"].get("best")) is not None:
        text = (
            f"Best: the joint model after round {best['round']}, on the {counted(best['counts'])}"
            " that did not choose it."
        )
        text += "" if found.get("chosen_on") else " Do not compare this table with the one above."
        beside = {"constant": best["constant"], "best": best["figures"]}
        blocks += [Paragraph(text), _table(facts, beside, "best", best.get("over_alone") or {})]
    for name, (done, wanted) in found.get("rounds", {}).items():
        if done < wanted:
            text = f"{name.capitalize()}: there was time for only {done} of {wanted} rounds."
            blocks.append(Paragraph(text, is_warning=True))
    return [*blocks, *map(Paragraph, found.get("notes", ()))]


def _table(
    facts: Facts, figures: Mapping[str, Mapping[str, Any]], model: str, gain: Mapping[str, Any]
) -> Table:
    """A row for each metric, the main one first; `gain` is that of `model` over training alone."""
    found = facts.comparison
    names = dict.fromkeys([found["main"], *(name for one in figures.values() for name in one)])
    if "log_loss" in names and not facts.is_script:  # the same figure
        names.pop("loss", None)
    unit, rows = found.get("unit") or "", []
    for name in names:
        row = [title(facts, name, found.get("event") or "")]
        cells = [estimate(name, one.get(name), unit) for one in figures.values()]
        rows.append([*row, *cells, *[difference(name, gain.get(name), unit)] * bool(gain)])
    head = ("figure", *figures, *[f"{model} − alone"] * bool(gain))
    return Table([*map(named, head)], rows)


def named(heading: str) -> str:
    """The heading of a model's column, in the report's words."""
    return heading.replace("last", JOINT)


def title(facts: Facts, name: str, event: str = "") -> str:
    """What a paper calls a figure."""
    if name != "loss" or facts.is_script:
        return title_of(name, event)
    return facts.task.loss_name + " (scaled)" * facts.has_scaled_targets


def plots(facts: Facts) -> list[Block]:
    """The ROC curve and the calibration plot, where the task has them."""
    found = facts.comparison.get("models", {})
    drawn = {named(name): found[name] for name in DRAWN if name in found}
    event = facts.comparison.get("event")
    blocks: list[Block] = []
    if roc := {name: [(x, y) for x, y in one["roc"]] for name, one in drawn.items() if one["roc"]}:
        blocks.append(Plot("ROC curve", ("1 − specificity", "sensitivity"), roc, "constant"))
    bins = {name: _joined(one["calibration"]) for name, one in drawn.items() if one["calibration"]}
    if bins:
        lines = {
            name: [(one["predicted"], one["observed"]) for one in points]
            for name, points in bins.items()
        }
        axes = f"predicted probability{f' of {event}' * bool(event)}", "observed share"
        sizes = sorted(one["records"] for points in bins.values() for one in points)
        span = str(sizes[0]) if sizes[0] == sizes[-1] else f"{sizes[0]} to {sizes[-1]}"
        text = (
            f"On the same {counted(found['constant']['counts'])}. A point of the calibration plot"
            f" stands for {span} predictions with similar probabilities."
        )
        blocks += [Plot("Calibration", axes, lines, "ideal", has_marks=True), Paragraph(text)]
    return blocks


def _joined(bins: Sequence[Mapping[str, float]]) -> list[dict[str, float]]:
    """Neighbouring bins joined until each has LEAST_IN_BIN records. The share of one record is 0 or
    1, however good the model is."""
    parts: list[list[Mapping[str, float]]] = [[]]
    left = sum(one["records"] for one in bins)
    for one in bins:
        if min(left, sum(known["records"] for known in parts[-1])) >= LEAST_IN_BIN:
            parts.append([])
        parts[-1].append(one)
        left -= one["records"]
    found = []
    for part in parts:
        records = sum(one["records"] for one in part)
        means = {
            key: sum(one[key] * one["records"] for one in part) / records
            for key in ("predicted", "observed")
        }
        found.append({**means, "records": records})
    return found
