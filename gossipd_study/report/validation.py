"""Lays out a model's validation, for `gossipctl validate` and the page."""

from __future__ import annotations

from gossipd.api.model_use import CalibrationGroup, ModelOrigin, ValidatedAnswer, Validation
from gossipd.tasks.metrics import title_of
from gossipd_study.answer.outcome_words import amount_text
from gossipd_study.answer.study_evaluation import Figure
from gossipd_study.report.document import (
    Block,
    Details,
    Document,
    Items,
    Paragraph,
    Plot,
    Section,
    Table,
)
from gossipd_study.report.study_evaluation import INTERVALS

THRESHOLD = "The model decides for the event if its probability is above 50 %."
ANY_NAME = "Anybody can give a site any name, so compare this id with one of these sites."
CENSORING = (
    "Observed risks are Kaplan-Meier estimates. The ROC curve weights events by the inverse"
    " probability of being followed until then."
)


def validation_report(validation: Validation, origin: ModelOrigin, about: str) -> Document:
    """Build the report. Its first section has the sentences and the warnings."""
    summary = [Paragraph(" ".join(validation["sentences"]))]
    summary += [Paragraph(text, is_warning=True) for text in validation["warnings"]]
    if signers := ", ".join(origin["signed_by"]):
        signed = f"Signed by {signers}, in the network {origin['network']}."
        summary.append(Paragraph(f"{signed} {ANY_NAME}"))
    sections = [Section("Result", summary)]
    if validation["answers"]:
        first, *others = validation["answers"]
        blocks = _answer_blocks(first)
        if validation["main"] == "c_index":
            blocks.append(Paragraph(CENSORING))
        blocks += [Details(f"For {other['name']}", _answer_blocks(other)) for other in others]
        sections.append(Section(f"Predicted and observed: {first['name']}", blocks))
    if validation["figures"]:
        sections.append(Section("Figures", [_figures_table(validation)]))
    if validation["notes"]:
        notes = [note if note.endswith((".", "?")) else f"{note}." for note in validation["notes"]]
        sections.append(Section("How the records were read", [Items(notes)]))
    return Document("Validation of a model", about, sections)


def _figures_table(validation: Validation) -> Table:
    figures = validation["figures"]
    rows = [
        (
            title_of(name, validation["event"]),
            Figure(**figures[name]).text(name, validation["unit"]),
        )
        for name in sorted(figures, key=lambda name: name != validation["main"])
    ]
    note = f"{INTERVALS} {THRESHOLD}" if "sensitivity" in figures else INTERVALS
    return Table(("figure", "on these records"), rows, note)


def _answer_blocks(answer: ValidatedAnswer) -> list[Block]:
    blocks: list[Block] = []
    if curve := [(x, y) for x, y in answer["roc"]]:
        blocks.append(Plot("ROC curve", ("1 − specificity", "sensitivity"), {"": curve}, "chance"))
    groups = answer["calibration"]
    points = [
        (group["predicted"], group["observed"]["value"]) for group in groups if group["observed"]
    ]
    if points:
        values = [value for point in points for value in point]
        span = (0.0, 1.0) if answer["is_risk"] else (min(values), max(values))
        axes = ("predicted", "observed")
        blocks.append(Plot("Calibration", axes, {"": points}, "ideal", has_marks=True, span=span))
    rows = [_group_row(str(number), group, answer) for number, group in enumerate(groups, 1)]
    rows.append(_group_row("all", answer["overall"], answer))
    note = f"The groups are by rising prediction of {answer['name']}. {INTERVALS}"
    return [*blocks, Table(("group", "records", "predicted", "observed"), rows, note)]


def _group_row(title: str, group: CalibrationGroup, answer: ValidatedAnswer) -> list[str]:
    def text(value: float) -> str:
        return f"{100 * value:.1f} %" if answer["is_risk"] else amount_text(value)

    cell = "not followed for so long"
    if observed := group["observed"]:
        cell = text(observed["value"])
        if observed["low"] is not None and observed["high"] is not None:
            cell += f" ({text(observed['low'])} to {text(observed['high'])})"
    return [title, f"{group['records']:,}", text(group["predicted"]), cell]
