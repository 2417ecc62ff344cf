"""Say in an owner's words how two versions of a study differ.

Rules kept here:
- what decides who learns what comes first: protection, sites, outcome and columns;
- no difference is hidden. A setting without a wording is quoted if it can decide what leaves a
  site, and otherwise named by its subject;
- a renamed site reads as one dropped and one new, because partners cannot check that it is the
  same institution.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any

from learner.job.settings import Job
from learner.schema import as_table, flat

# The keys of a column on which a site's matching depends.
MEANING = ("kind", "unit", "values", "labels", "levels", "since", "censored_at", "listed_in")
# Settings that every repeat changes, or that have a sentence of their own.
WORDED_APART = (
    "seed",
    "name",
    "training.start",
    "study.sites",
    "study.without",
    "data.columns.",
    "data.attached",
    "privacy.secure_aggregation",
    "privacy.epsilon",
    "statistics.least_records",
)
LABELS = {
    "study.title": "Title",
    "study.purpose": "Purpose",
    "study.contact": "Contact",
    "study.closed": "Only the named sites take part",
    "study.evaluation": "Joint evaluation",
    "training.min_peers": "Fewest sites that train together",
    "privacy.mechanism": "What noise protects",
    "privacy.delta": "δ of differential privacy",
    "data.classes": "Classes",
    "statistics.only": "Statistics without a model",
    "statistics.table_one": "Table 1",
    "statistics.regression": "Regression",
    "statistics.terms": "Columns of the regression",
    "statistics.site_effects": "The regression allows for each site",
    "statistics.robust_errors": "Robust standard errors",
    "statistics.curves": "Survival curves",
    "statistics.curves_by": "Curves by",
    "statistics.time_step": "Time step of the curves",
    "statistics.compare": "Groups to compare",
    "statistics.exposure": "Time at risk",
    "statistics.entry": "Time of entry",
}
OWN_THRESHOLDS = "as each site has set"  # what statistics.least_records = 0 means
REFERENCES = "statistics.references."
DECISIVE = ("privacy.", "statistics.", "study.", "data.")
MAX_VALUE = 200  # characters: a sentence or two, so that an author cannot bury the other changes
MAX_COLUMNS = 20  # in a sentence; a table may have thousands

Columns = dict[str, dict[str, Any]]


def changes_in_words(before: Job, now: Job) -> list[str]:
    """Return a sentence for each difference; none for a plain repeat."""
    return [
        *_protection(before, now),
        *_sites(before, now),
        *_columns(before, now),
        *_other_settings(before, now),
    ]


def meanings_of(job: Job) -> Columns:
    """Return what a matching relies on in each used column, as it is read back from JSON."""
    meanings = {
        name: {key: column[key] for key in MEANING if column.get(key)}
        for name, column in _used_columns(job).items()
    }
    return dict(json.loads(json.dumps(meanings)))


def columns_to_match(matched_to: Columns, job: Job) -> list[str]:
    """Return the columns that are new or have another meaning; none if no meanings are known."""
    if not matched_to:
        return []
    return [name for name, meaning in meanings_of(job).items() if matched_to.get(name) != meaning]


def units_and_labels(name: str, before: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
    """Quote a column's old and new unit and labels, where they differ."""
    if before.get("unit", "") != now.get("unit", ""):
        yield f"Unit of “{name}”: {_value(before.get('unit'))} → {_value(now.get('unit'))}."
    earlier = before.get("labels", {})
    labels = now.get("labels", {})
    for value in sorted(earlier | labels):
        if earlier.get(value) != labels.get(value):
            change = f"{_value(earlier.get(value))} → {_value(labels.get(value))}"
            yield f"Meaning of “{value}” in “{name}”: {change}."


def _protection(before: Job, now: Job) -> Iterator[str]:
    if before.privacy.secure_aggregation and not now.privacy.secure_aggregation:
        yield "Secure aggregation is turned off: the others see what each site's model has learned."
    if now.privacy.secure_aggregation and not before.privacy.secure_aggregation:
        yield "Secure aggregation is turned on."
    if before.privacy.active and not now.privacy.active:
        yield "Differential privacy is turned off: no noise limits what the model reveals."
    elif now.privacy.active and not before.privacy.active:
        yield f"Differential privacy is turned on, with ε = {now.privacy.epsilon:g}."
    elif now.privacy.active and before.privacy.epsilon != now.privacy.epsilon:
        yield f"ε is now {now.privacy.epsilon:g}, and was {before.privacy.epsilon:g}."
    if before.statistics.least_records != now.statistics.least_records:
        earlier = before.statistics.least_records or OWN_THRESHOLDS
        asked = now.statistics.least_records or OWN_THRESHOLDS
        yield f"Fewest patients behind a figure: {earlier} → {asked}. Fewer can reveal a patient."
    if now.model.site_intercepts and not before.model.site_intercepts:
        yield "The model now shows how frequent or high the outcome is at each site."


def _sites(before: Job, now: Job) -> Iterator[str]:
    changes = [f"{site} is new" for site in now.study.sites if site not in before.study.sites]
    changes += [f"{site} is dropped" for site in before.study.sites if site not in now.study.sites]
    if changes:
        yield f"The list of sites has changed: {', '.join(changes)}."
    if now.study.without != before.study.without:
        yield f"The study now waits for {', '.join(now.study.expected)}."


def _columns(before: Job, now: Job) -> Iterator[str]:
    earlier = _used_columns(before)
    columns = _used_columns(now)
    if before.data.attached or now.data.attached:  # too many to be in the job itself
        if before.data.attached != now.data.attached:
            yield "The columns or the outcome may differ; there are too many to compare here."
        return
    if _outcome(earlier) != _outcome(columns):
        yield f"The outcome is now {_outcome(columns)}, and was {_outcome(earlier)}."
    groups = {
        "New columns": [name for name in columns if name not in earlier],
        "Columns that are no longer used": [name for name in earlier if name not in columns],
    }
    for name, column in columns.items():
        if name in earlier and (label := _change_of_column(earlier[name], column)):
            groups.setdefault(label, []).append(name)
    for label, names in groups.items():
        if len(names) > MAX_COLUMNS:
            yield f"{label}: {_quoted(names[:MAX_COLUMNS])} and {len(names) - MAX_COLUMNS} more."
        elif names:
            yield f"{label}: {_quoted(names)}."
    quotes: list[str] = []
    for name in sorted(columns.keys() & earlier.keys()):
        quotes += units_and_labels(name, earlier[name], columns[name])
    yield from quotes[:MAX_COLUMNS]
    if len(quotes) > MAX_COLUMNS:
        yield f"Further changes of units and meanings: {len(quotes) - MAX_COLUMNS}."


def _change_of_column(before: dict[str, Any], now: dict[str, Any]) -> str:
    """Name the weightiest change of a column, apart from that of the outcome; or ''."""
    if _differs(before, now, MEANING):
        return "Columns with another kind, unit or other values"
    if _differs(before, now, ("description",)):
        return "Columns with another description"
    if before != now and not _differs(before, now, ("predict", "events")):
        return "Columns that are scaled or prepared differently"
    return ""


def _other_settings(before: Job, now: Job) -> Iterator[str]:
    earlier = flat(as_table(before))
    settings = flat(as_table(now))
    has_further = False
    for key in settings | earlier:
        if key.startswith(WORDED_APART) or earlier.get(key) == settings.get(key):
            continue
        if key == "model.site_intercepts" and before.study.sites != now.study.sites:
            continue
        label = LABELS.get(key, key)
        if key.startswith(REFERENCES):
            label = f"Reference value of “{key.removeprefix(REFERENCES)}”"
        if key in LABELS or key.startswith(DECISIVE):
            yield f"{label}: {_value(earlier.get(key))} → {_value(settings.get(key))}."
        else:
            has_further = True
    if has_further:
        yield "The model or its training has other settings."


def _used_columns(job: Job) -> Columns:
    columns = job.data.columns
    return {name: column for name, column in columns.items() if column.get("kind") != "left out"}


def _differs(before: dict[str, Any], now: dict[str, Any], keys: Iterable[str]) -> bool:
    return any(before.get(key) != now.get(key) for key in keys)


def _outcome(columns: Columns) -> str:
    names = []
    for name, column in sorted(columns.items()):
        if column.get("events"):
            names.append(f"“{name}” (event: {_quoted(column['events'])})")
        elif column.get("predict"):
            names.append(f"“{name}”")
    return " with ".join(names) or "none"


def _quoted(names: Iterable[str]) -> str:
    return ", ".join(f"“{name}”" for name in names)


def _value(value: object) -> str:
    """Word a setting's value. Texts are quoted, so that they cannot pass for gossipd's."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int | float):
        return f"{value:g}"
    if not value or value == "none":
        return "none"
    text = ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    text = " ".join(text.split())
    return f"“{text}”" if len(text) <= MAX_VALUE else f"“{text[:MAX_VALUE]} …”"
