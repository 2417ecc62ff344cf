"""Opens an exported model for one record's answer or for a validation, and names its answers.

No code of the file is run, and nothing is downloaded.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import gossipd
from gossipd.bases.pin import BaseError
from gossipd.exports.finding import Search
from gossipd.messages import Message
from gossipd.tasks.baseline import Baseline
from gossipd_study.answer.outcome_words import value_name
from gossipd_study.model_questions import UsedModel
from gossipd_study.results.model_inputs import usable_facts
from learner import imports
from learner.errors import LearnerError

NOT_FINITE = Message("the model's answers are no numbers", "ask its sender for another export")


@contextmanager
def opened_model(used: UsedModel) -> Iterator[gossipd.Model]:
    """Load a model. Raises OSError, and LearnerError, also for what it refuses in the block."""
    facts = usable_facts(used.file)
    try:
        base = None
        if "base" in facts:
            search = Search.of(
                facts["base"], Path(used.file), used.base, download=False, data_dir=used.data_dir
            )
            base = search.folder("--base FOLDER")
        if facts["model"]["name"].startswith("torchvision:"):
            imports.torchvision()
        model = gossipd.load(used.file, base=base, download=False)
        model.assume_site(used.site)
        yield model
    except (ValueError, BaseError) as error:
        raise LearnerError("model", Message.of(error)) from None


def baseline_of(model: gossipd.Model) -> Baseline:
    """Return the times by which a model gives risks; none if its file lacks them."""
    stored = model.facts.get("baseline")
    return Baseline.read(stored) if stored else Baseline(0.0)


def titles(model: gossipd.Model) -> dict[str, str]:
    """Return what people call each class, label or predicted number."""
    columns = model.facts.get("columns") or {}
    predicted = {name: column for name, column in columns.items() if column.get("predict")}
    if not predicted:
        return {name: f"“{name}”" for name in model.classes}
    if model.scoring().task.has_classes:
        ((name, column),) = predicted.items()
        return {value: value_name(name, column, value) for value in model.classes}
    return {name: f"“{column.get('description') or name}”" for name, column in predicted.items()}


def assumptions(model: gossipd.Model) -> list[str]:
    """Say for which site the model answers."""
    if model.scoring().task.has_events:
        site = model.facts.get("figures_at") or "the site that exported the model"
        if not baseline_of(model).hazards:
            return [f"There are no risks by a time, because {site} has too few events."]
        return [f"Predicted risks are those at {site}, if no other event comes first."]
    if model.site:
        return [f"The model assumes the usual level of the outcome at {model.site}."]
    if model.sites:
        return ["The model assumes a new site, with a typical level of the outcome."]
    return []
