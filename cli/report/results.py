"""The results of a run: figures with their number of records and interval, and curves."""

from __future__ import annotations

import math
from typing import Any

from cli.report.comparison import JOINT, models, named, title
from cli.report.document import Block, Chart, Paragraph, Table
from cli.report.facts import Facts
from cli.tables import number
from daemon.study.sites_in_words import in_words
from gossipd.tasks.metrics import METRICS, shown, title_of

MOST_REPORTED = 12  # charts of the task's metrics, or of a training script's figures
TOO_GOOD = "It was chosen on these same records, so its figures are too good and are left out."
# By the name in the metrics: what a chart shows, and how its values are written.
CURVES = (
    ("Accuracy on held-out records",
     {"accuracy_after": "after mixing", "accuracy_before": "before"}, 100.0, " %"),
    ("Loss on held-out records", {"test_loss": "loss"}, 1.0, ""),
    ("Training loss", {"loss": "loss"}, 1.0, ""),
    ("Distance between the sites' models", {"consensus_distance": "distance"}, 1.0, ""),
)  # fmt: skip


def results(facts: Facts) -> list[Block]:
    """The figures of the run's models on this site's held-out records."""
    if "models" not in facts.comparison:
        return _without_comparison(facts)
    blocks = models(facts)
    known = {name for model in facts.comparison["models"].values() for name in model["figures"]}
    own = [(name, number(value)) for name, value in _reported(facts).items() if name not in known]
    if facts.is_script and own:
        blocks.append(Table(("the script's own figure", JOINT), own))
    return blocks


def _without_comparison(facts: Facts) -> list[Block]:
    """What the daemon knows of the last model and the best one: figures without intervals."""
    found, blocks = facts.evaluation, list[Block]()
    scores = found.get("scores") or {}
    last = {"accuracy": found.get("accuracy"), "loss": found.get("test_loss"), **_reported(facts)}
    records, constant = found.get("samples"), scores.get("constant") or {}
    caveat = ""
    if facts.job["job"]["training"].get("patience"):
        if scores.get("reporting"):
            last, constant = dict(scores["reporting"]), scores["reporting_constant"]
            records = int(last.pop("records"))
        elif not scores:
            caveat = " These records also decided when training ended, so the figures are too good."
    if table := _figures(facts, JOINT, last, constant):
        on = f", on {records} held-out records" if records else ""
        text = f"The joint model after round {found.get('round', facts.last_round)}{on}."
        blocks += [Paragraph(text + caveat), table]
    blocks += _best(facts)
    if facts.not_evaluated:
        reason = f"The model was not evaluated for this report: {facts.not_evaluated}"
        blocks.append(Paragraph(reason))
    elif blocks:
        blocks.append(Paragraph(f"Intervals and plots are missing: {facts.not_compared}"))
    return blocks


def _best(facts: Facts) -> list[Block]:
    best = facts.status.get("best") or facts.record.get("best")
    if not best or best["round"] == facts.last_round:
        return []
    text = f"Best: the joint model after round {best['round']}"
    if best.get("chosen_on") != "other records":
        return [Paragraph(f"{text}. {TOO_GOOD}")]
    table = _figures(facts, "best", best["figures"], best.get("constant") or {})
    text += f", on the {best['records']} held-out records that did not choose it."
    return [Paragraph(text), table] if table else []


def _figures(
    facts: Facts, model: str, figures: dict[str, Any], constant: dict[str, float]
) -> Table | None:
    """A model's figures, beside those of the constant answer if they are known."""
    scores, rows = facts.evaluation.get("scores") or {}, list[list[str | None]]()
    for name, value in figures.items():
        if value is None:
            continue
        both = [constant.get(name)] * bool(constant) + [value]
        cells = [None if one is None else _shown(name, one, scores.get("unit", "")) for one in both]
        rows.append([title(facts, name, scores.get("event", "")), *cells])
        if name == "loss" and not constant:
            rows += map(list, _in_units(facts, value))
    return Table(("figure", *["constant"] * bool(constant), model), rows) if rows else None


def _shown(name: str, value: float, unit: str) -> str | None:
    """A script's own figure may have any scale."""
    return shown(name, value, unit) if name in (*METRICS, "accuracy") else number(value)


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
        if row["round"] > facts.data_since:
            last |= row.get("reported") or {}
    return last | (facts.evaluation.get("figures") or {})


def sites(facts: Facts) -> list[Block]:
    """The table of all sites that show their figures; of this one alone, if the results lack it."""
    known = facts.sites.get("sites", ())
    is_above = "alone" in facts.comparison.get("models", {})
    if not known or (is_above and all(site["self"] for site in known)):
        return []
    worded = in_words(facts.sites, own="this site")
    notes = [note.replace("Last: the last joint", "Joint: the joint") for note in worded.notes]
    return [Table([*map(named, worded.head)], worded.rows), *map(Paragraph, notes)]


def charts(facts: Facts) -> list[Block]:
    """The curves of a run since its data last changed, as far as there are any."""
    rounds = [row for row in facts.rounds if row["round"] > facts.data_since]
    found: list[Block] = []
    for heading, lines, factor, unit in CURVES:
        points = {
            label: _finite([(row["round"], row.get(name)) for row in rounds], factor)
            for name, label in lines.items()
        }
        if drawn := {label: line for label, line in points.items() if line}:
            found.append(Chart(heading, drawn, unit, is_logarithmic="Distance" in heading))
    names = dict.fromkeys(name for row in rounds for name in row.get("reported") or {})
    if "models" in facts.comparison:  # which has all the task's metrics, of the last round
        names = {n: None for n in names if n == facts.comparison["main"] or n not in METRICS}
    for name in list(names)[:MOST_REPORTED]:
        rows = [(row["round"], (row.get("reported") or {}).get(name)) for row in rounds]
        if line := _finite(rows, 1.0):
            found.append(Chart(title_of(name), {title_of(name): line}))
    if not found:
        return []
    text = (
        "These curves show the course of training. Their best point is no result: it is too good."
    )
    if facts.data_since:
        text += f" They begin after round {facts.data_since}, because the data changed then."
    return [Paragraph(text), *found]


def _finite(rows: list[tuple[int, float | None]], factor: float) -> list[tuple[float, float]]:
    """The points with a value, one a round: a merge repeats the last round's."""
    known = {x: factor * y for x, y in rows if y is not None and math.isfinite(y)}
    return sorted(known.items())
