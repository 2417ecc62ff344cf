"""The evaluation of a study's model on all sites' records, and what people are told about it.

`gossipd_study.statistics.evaluation` computes it. No torch.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from gossipd.tasks.metrics import METRICS, is_larger_better, shown, title_of

CROSS_VALIDATION = "cross-validation"
HELD_OUT = "held-out"
JOINT = "joint"
CONSTANT = "constant"
ALONE = "alone"
NEW_SITE = "new_site"
KNOWING_SITE = ("auroc", "r2")  # over all sites, they rise where base rates differ
TITLES = {
    JOINT: "the joint model",
    CONSTANT: "the constant answer",
    ALONE: "each site alone",
    NEW_SITE: "the model of the other sites",
}


@dataclass(frozen=True, slots=True)
class Figure:
    """A value with its 95 % interval, which is None where it would not hold."""

    value: float
    low: float | None = None
    high: float | None = None

    def text(self, name: str, unit: str = "") -> str:
        """Format it for the metric with this name, as in '0.874 (0.846 to 0.898)'."""
        value = shown(name, self.value, unit)
        if self.low is None or self.high is None:
            return value
        return f"{value} ({shown(name, self.low)} to {shown(name, self.high)})"

    def side(self, name: str) -> int:
        """Judge a difference in this metric: 1 if it is clearly a gain, −1 if a loss, else 0."""
        if self.low is None or self.high is None:
            return 0
        return ((self.low > 0) - (self.high < 0)) * (1 if is_larger_better(name) else -1)


@dataclass(frozen=True, slots=True)
class Calibrated:
    """The means of so many similar `predictions`, and of what was observed for them."""

    predicted: float
    observed: float
    predictions: int


@dataclass(frozen=True, slots=True)
class StudyEvaluation:
    """How well the joint model and its baselines do on all sites' records."""

    method: str
    """The one that was used. The `notes` say why, if the job names another."""
    records: int
    groups: int
    main: str = "loss"
    """The name of the metric that matters most."""
    event: str = ""
    unit: str = ""
    figures: dict[str, Figure] = field(default_factory=dict)
    """Of the joint model on all records together, by metric."""
    within_sites: dict[str, dict[str, Figure]] = field(default_factory=dict)
    """By model and metric. Records are compared only with others of their site."""
    joint_minus: dict[str, dict[str, Figure]] = field(default_factory=dict)
    """The joint model's figures within sites, minus those of each other model."""
    roc: tuple[tuple[float, float], ...] = ()
    """(1 − specificity, sensitivity)."""
    calibration: tuple[Calibrated, ...] = ()
    """Probabilities, numbers in their unit, or expected events."""
    notes: tuple[str, ...] = ()

    def to_json(self) -> dict[str, Any]:
        """Convert to JSON, in which each of the `figures` is a key of its own."""
        evaluation: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return {**evaluation.pop("figures"), **evaluation}

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> StudyEvaluation:
        """The inverse of `to_json`. Raises msgspec.ValidationError."""
        figures = {
            name: figure
            for name, figure in stored.items()
            if name in (*METRICS, "accuracy", "loss")
        }
        return msgspec.convert({**stored, "figures": figures}, cls)


def sentences(evaluation: StudyEvaluation) -> list[str]:
    """Word the figures, and add the notes."""
    main = evaluation.main
    figure = evaluation.figures.get(main)
    if figure is None:
        return [*evaluation.notes]
    title = title_of(main)
    kind = "held-out records" if evaluation.method == HELD_OUT else "records"
    records = f"{evaluation.records:,} {kind}"
    if evaluation.groups != evaluation.records:
        records += f" ({evaluation.groups:,} different ids or inputs)"
    lines = [f"On the {records} of all sites, the joint model's {title} is {figure.text(main)}."]
    if figure.low is None:
        lines.append("They are too few for an interval.")
    within = evaluation.within_sites.get(JOINT, {})
    if main in KNOWING_SITE:
        rest = f"; within sites it is {within[main].text(main)}" if main in within else ""
        lines.append(f"This {title} includes knowing the site, where base rates differ{rest}.")
    elif main == "c_index":
        lines.append("It compares records only with others of their site.")
    name = main if main in within else "loss"
    lines += [
        _compared(evaluation, baseline, name)
        for baseline in (CONSTANT, ALONE)
        if baseline in evaluation.joint_minus
    ]
    if NEW_SITE in evaluation.joint_minus:
        lines.append(_at_new_site(evaluation, name))
    return [*lines, *evaluation.notes]


def method(evaluation: StudyEvaluation) -> str:
    """Describe the evaluation for a section on methods."""
    text = (
        "The model was evaluated by five-fold cross-validation: it was trained anew five times, and"
        " each record was predicted by the model that had not seen it."
    )
    if evaluation.method == HELD_OUT:
        text = "The model was evaluated on the records that each site had held out of training."
    if "sensitivity" in evaluation.figures:
        text += " An event is predicted where its probability is above 0.5."
    return f"{text} The constant answer is the same for all records of a site."


def _compared(evaluation: StudyEvaluation, other: str, name: str) -> str:
    gains = evaluation.joint_minus[other]
    gain = gains[name]
    side = gains[name].side(name)
    verdict = {1: "better", 0: "not shown to be better or worse", -1: "worse"}[side]
    joint_text, other_text = (
        shown(name, evaluation.within_sites[model][name].value) for model in (JOINT, other)
    )
    whom = TITLES[other]
    if other == ALONE:
        whom += ", on average"
    text = (
        f"Within sites, the joint model is {verdict} than {whom}: {title_of(name)} {joint_text}"
        f" against {other_text}, a difference of {gain.text(name)}."
    )
    if (by_loss := gains["loss"].side("loss")) not in (0, side):
        text += f" Its loss is clearly {'better' if by_loss > 0 else 'worse'}."
    return text


def _at_new_site(evaluation: StudyEvaluation, name: str) -> str:
    figure = evaluation.within_sites[NEW_SITE][name].text(name)
    text = f"At a site that was left out of training, the {title_of(name)} is {figure}."
    if evaluation.joint_minus[NEW_SITE]["loss"].side("loss") > 0:
        text += " Its loss is worse than if it takes part: check the calibration at a new site."
    return text
