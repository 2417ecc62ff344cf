"""The results of a run: figures with their number of records and interval, and curves."""

from __future__ import annotations

import math
from typing import Any

from cli.report.document import Block, Chart, Paragraph, Table
from cli.report.facts import Facts
from cli.tables import number, percent

SURE = 1.96  # standard errors of a 95 % interval
MOST_REPORTED = 12  # charts of the task's metrics, or of a training script's figures
MODELS = (
    ("alone", "trained on the own data alone"),
    ("together", "the joint model"),
    ("at_home", "the joint model, trained a little more at home"),
)
# By the name in the metrics: what a chart shows, and how its values are written.
CURVES = (
    ("Accuracy on held-out records",
     {"accuracy_after": "after mixing", "accuracy_before": "before"}, 100.0, " %"),
    ("Loss on held-out records", {"test_loss": "loss"}, 1.0, ""),
    ("Training loss", {"loss": "loss"}, 1.0, ""),
    ("Distance between the sites' models", {"consensus_distance": "distance"}, 1.0, ""),
)  # fmt: skip


def interval(share: float, records: int) -> float:
    """Half of the 95 % interval of a share of so many records. One more success and failure keep it
    from vanishing, as in `gossipctl compare`."""
    spread = records * share * (1 - share) + 0.5
    return SURE * math.sqrt(spread / (records + 2) / records)


def figure(found: dict[str, Any] | None, *, is_accuracy: bool) -> str | None:
    """A mean with half of its interval, as model.sites has them."""
    if found is None or found.get("mean") is None:
        return None
    mean, error = found["mean"], found.get("error")
    if is_accuracy:
        return f"{100 * mean:.1f}" + ("" if error is None else f" ± {100 * error:.1f}") + " %"
    return f"{number(mean)}" + ("" if error is None else f" ± {number(error, 2)}")


def results(facts: Facts) -> list[Block]:
    """The final model on this site's held-out records, and what joining has brought."""
    found, rows = facts.evaluation, list[tuple[str, str | None, str | None]]()
    records = found.get("samples") or None
    shown = None if records is None else str(records)
    if (accuracy := found.get("accuracy")) is not None:
        error = None if records is None else interval(accuracy, records)
        mean = {"mean": accuracy, "error": error}
        rows.append(("accuracy", figure(mean, is_accuracy=True), shown))
    if found.get("test_loss") is not None:
        rows.append((facts.task.loss_name, number(found["test_loss"]), shown))
        rows += [(*error, shown) for error in _in_units(facts, found["test_loss"])]
    for name, value in _reported(facts).items():
        rows.append((name, number(value), None))
    blocks: list[Block] = []
    if rows:
        after = f"The model of this site after round {found.get('round', facts.last_round)}:"
        blocks += [Paragraph(after), Table(("figure", "value (95 % interval)", "records"), rows)]
    best = facts.record.get("best") or {}
    if best and best["round"] != facts.last_round:
        loss, accuracy = number(best["test_loss"]), percent(best.get("accuracy"))
        known = [f"loss {loss}"] * (loss is not None) + [f"accuracy {accuracy}"] * bool(accuracy)
        figures = f" ({', '.join(known)})" if known else ""
        text = f"On these records, the model after round {best['round']} was the best one{figures}."
        blocks.append(Paragraph(text))
    if facts.not_evaluated:
        reason = f"The model was not evaluated for this report: {facts.not_evaluated}"
        blocks.append(Paragraph(reason))
    own = next((site for site in facts.sites if site["self"]), None)
    if own is not None:
        is_accuracy = own["figure"] == "accuracy"
        compared = [(text, figure(own.get(name), is_accuracy=is_accuracy)) for name, text in MODELS]
        text = (
            f"What joining has brought to this site, on {own['records']} held-out records after"
            f" round {own['round']}:"
        )
        blocks += [Paragraph(text), Table(("model", own["figure"]), compared)]
    return blocks


def _in_units(facts: Facts, loss: float) -> list[tuple[str, str]]:
    """The loss as an error in the unit of the predicted column, if there is one such column and the
    task can convert it. The loss itself is that of scaled numbers."""
    data = facts.job["job"].get("data", {})
    predicted = [item for item in data.get("columns", {}).items() if item[1].get("predict")]
    if len(predicted) != 1:
        return []
    ((name, column),) = predicted
    if (found := facts.task.error_in_unit(loss, column.get("spread", 1.0))) is None:
        return []
    title, error = found
    return [(f"{title} of {name}", f"{number(error, 3)} {column.get('unit', '')}".strip())]


def _reported(facts: Facts) -> dict[str, float]:
    """The last values of the task's metrics, or of a training script's figures."""
    last: dict[str, float] = {}
    for row in facts.rounds:
        last |= row.get("reported") or {}
    return last | (facts.evaluation.get("figures") or {})


def sites(facts: Facts) -> list[Block]:
    """The table of all sites that show their figures, if there are others than this one."""
    if all(site["self"] for site in facts.sites):
        return []
    rows = [
        [
            f"{site['name']} (this site)" if site["self"] else site["name"],
            str(site["records"]),
            *(
                figure(site.get(name), is_accuracy=site["figure"] == "accuracy")
                for name, _ in MODELS
            ),
        ]
        for site in facts.sites
    ]
    hint = (
        "Each site on its own held-out records, with 95 % intervals: a model trained on its data"
        " alone, the joint model, and the joint model trained a little more at home."
    )
    head = ("site", "held-out records", "alone", "together", "at home")
    return [Paragraph(hint), Table(head, rows)]


def charts(facts: Facts) -> list[Block]:
    """The curves of a run, as far as there are any."""
    found: list[Block] = []
    for title, lines, factor, unit in CURVES:
        points = {label: _points(facts, name, factor) for name, label in lines.items()}
        if drawn := {label: line for label, line in points.items() if line}:
            found.append(Chart(title, drawn, unit, is_logarithmic="Distance" in title))
    names = dict.fromkeys(name for row in facts.rounds for name in row.get("reported") or {})
    for name in list(names)[:MOST_REPORTED]:
        rows = [(row["round"], (row.get("reported") or {}).get(name)) for row in facts.rounds]
        found.append(Chart(name, {name: _finite(rows, 1.0)}))
    return found


def _points(facts: Facts, name: str, factor: float) -> list[tuple[float, float]]:
    return _finite([(row["round"], row.get(name)) for row in facts.rounds], factor)


def _finite(rows: list[tuple[int, float | None]], factor: float) -> list[tuple[float, float]]:
    """The points with a value, one a round: a merge repeats the last round's."""
    known = {x: factor * y for x, y in rows if y is not None and math.isfinite(y)}
    return sorted(known.items())
