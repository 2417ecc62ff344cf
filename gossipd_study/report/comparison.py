"""Builds the report's tables and plots that compare models on this site's held-out records.

The "models" of `Facts.comparison` are those in MEANINGS, and perhaps "best", the joint model of the
best round. Each model has:
- "figures": by metric, a value with its 95 % interval;
- "over_alone": the same for its difference from the model "alone";
- "counts": how many records, groups of records and events it was evaluated on;
- "roc" and "calibration": the points of the plots.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from gossipd.tasks.metrics import title_of
from gossipd_study.report.document import Block, Paragraph, Plot, Table
from gossipd_study.report.facts import Facts
from gossipd_study.site_figures.sites_in_words import difference, estimate

if TYPE_CHECKING:
    from gossipd.api.comparison import CalibrationBin, RecordCounts
    from gossipd.api.metrics import Interval

SIDE_BY_SIDE = ("constant", "alone", "last", "at home")  # on the same records
PLOTTED_MODELS = ("last", "alone", "at home")
MEANINGS = {
    "constant": "the same answer for every record",
    "alone": "trained on this site's records only",
    "last": "the joint model after round {round}",
    "at home": "that model, fine-tuned at this site",
}
JOINT = "joint"  # what commands call "last"
MIN_BIN_RECORDS = 10
INTERVALS = "In brackets: 95 % intervals, where there are enough records for one."
NOT_COMPARED = "It was not compared with a model of this site alone (gossipctl compare)."


def comparison_tables(facts: Facts) -> list[Block]:
    """Return the tables of all models' metrics, with their explanations and warnings."""
    comparison = facts.comparison
    models = comparison["models"]
    names = [name for name in SIDE_BY_SIDE if name in models]

    introduction = [f"On {_describe_counts(models['constant']['counts'])}."]
    for name in names:
        meaning = MEANINGS[name].format_map(comparison)
        introduction.append(f"{_model_title(name).capitalize()}: {meaning}.")
    if comparison.get("event"):
        introduction.append("An event is predicted where its probability is above 0.5.")
    introduction.append(INTERVALS)
    figures = {name: models[name]["figures"] for name in names}
    blocks: list[Block] = [Paragraph(" ".join(introduction)), _table(facts, figures, "last")]

    has_evaluation_over_all_sites = bool(facts.answer.get("evaluation"))
    if "alone" not in models and not has_evaluation_over_all_sites:
        blocks.append(Paragraph(NOT_COMPARED))
    if models.get("best") is not None:
        blocks += _best_model(facts)
    for name, (done, wanted) in comparison.get("rounds", {}).items():
        if done < wanted:
            text = f"{name.capitalize()}: there was time for only {done} of {wanted} rounds."
            blocks.append(Paragraph(text, is_warning=True))
    blocks += [Paragraph(note) for note in comparison.get("notes", ())]
    return blocks


def _best_model(facts: Facts) -> list[Block]:
    """Show the best round's model apart, on only the records that were not used to choose it."""
    best = facts.comparison["models"]["best"]
    text = (
        f"Best: the joint model after round {best['round']}, on the"
        f" {_describe_counts(best['counts'])} that did not choose it."
    )
    # "chosen_on" is set if some held-out records decided when training ends. Only then does the
    # first table leave them out too.
    if not facts.comparison.get("chosen_on"):
        text += " Do not compare this table with the one above."
    figures = {"constant": best["constant"], "best": best["figures"]}
    return [Paragraph(text), _table(facts, figures, "best")]


def _table(facts: Facts, figures: Mapping[str, Mapping[str, Interval]], joint_model: str) -> Table:
    """Build a table with a row for each metric, and a column for each model in `figures`.

    A last column has the gain of `joint_model` over training alone, if that is known."""
    comparison = facts.comparison
    metrics = [comparison["main"]]
    for by_metric in figures.values():
        metrics += [metric for metric in by_metric if metric not in metrics]
    if "loss" in metrics and "log_loss" in metrics and not facts.is_script:
        metrics.remove("loss")  # they are the same figure

    gain = comparison["models"].get(joint_model, {}).get("over_alone")
    head = ["figure", *map(_model_title, figures)]
    if gain:
        head.append(f"{_model_title(joint_model)} − alone")
    unit = comparison.get("unit") or ""
    rows = []
    for metric in metrics:
        cells = [estimate(metric, by_metric.get(metric), unit) for by_metric in figures.values()]
        if gain:
            cells.append(difference(metric, gain.get(metric), unit))
        rows.append([metric_title(facts, metric, comparison.get("event") or ""), *cells])
    return Table(head, rows)


def _describe_counts(counts: RecordCounts) -> str:
    """Format counts as '120 held-out records in 40 groups, with 12 events'."""
    text = f"{counts['records']} held-out records"
    if counts["groups"] != counts["records"]:
        text += f" in {counts['groups']} groups"
    events = counts.get("events")
    if events == 1:
        text += ", with 1 event"
    elif events is not None:
        text += f", with {events} events"
    return text


def _model_title(name: str) -> str:
    return JOINT if name == "last" else name


def metric_title(facts: Facts, metric: str, event: str = "") -> str:
    """Return a metric's name as a paper would write it."""
    if metric != "loss" or facts.is_script:
        return title_of(metric, event)
    if facts.has_scaled_targets:
        return f"{facts.task.loss_name} (scaled)"
    return facts.task.loss_name


def plots(facts: Facts) -> list[Block]:
    """Return the ROC curve and the calibration plot, if the task has them."""
    models = facts.comparison.get("models", {})
    roc_lines = {}
    calibration_lines = {}
    bin_sizes = []
    for name in PLOTTED_MODELS:
        model = models.get(name, {})
        title = _model_title(name)
        if roc := model.get("roc"):
            roc_lines[title] = [(x, y) for x, y in roc]
        if bins := model.get("calibration"):
            points = _merge_small_bins(bins)
            calibration_lines[title] = [(point["predicted"], point["observed"]) for point in points]
            bin_sizes += [point["records"] for point in points]

    blocks: list[Block] = []
    if roc_lines:
        axes = ("1 − specificity", "sensitivity")
        blocks.append(Plot("ROC curve", axes, roc_lines, diagonal="constant"))
    if calibration_lines:
        event = facts.comparison.get("event")
        x_title = f"predicted probability of {event}" if event else "predicted probability"
        axes = (x_title, "observed share")
        blocks.append(
            Plot("Calibration", axes, calibration_lines, diagonal="ideal", has_marks=True)
        )
        sizes = str(min(bin_sizes))
        if max(bin_sizes) > min(bin_sizes):
            sizes += f" to {max(bin_sizes)}"
        caption = (
            f"On the same {_describe_counts(models['constant']['counts'])}. A point of the"
            f" calibration plot stands for {sizes} predictions with similar probabilities."
        )
        blocks.append(Paragraph(caption))
    return blocks


def _merge_small_bins(bins: Sequence[CalibrationBin]) -> list[dict[str, float]]:
    """Join neighbouring calibration bins until each has MIN_BIN_RECORDS records.

    The observed share of a single record is 0 or 1, however good the model is."""
    merged = []
    pending: list[CalibrationBin] = []
    for index, next_bin in enumerate(bins):
        # Close a full bin only if the remaining records can fill another.
        if min(_records_in(pending), _records_in(bins[index:])) >= MIN_BIN_RECORDS:
            merged.append(_merge(pending))
            pending = []
        pending.append(next_bin)
    merged.append(_merge(pending))
    return merged


def _merge(bins: Sequence[CalibrationBin]) -> dict[str, float]:
    """Combine bins into one, weighting their means by their records."""
    records = _records_in(bins)
    return {
        "predicted": sum(part["predicted"] * part["records"] for part in bins) / records,
        "observed": sum(part["observed"] * part["records"] for part in bins) / records,
        "records": records,
    }


def _records_in(bins: Sequence[CalibrationBin]) -> float:
    return sum(part["records"] for part in bins)
