"""Say in an owner's words how two versions of a study differ.

Rules kept here:
- what decides who learns what comes first: protection, sites, outcome and columns;
- no difference is hidden. A setting that can decide what leaves a site has words of its own. The
  others are listed by their subject;
- no key of a job's file is shown;
- a renamed site reads as one dropped and one new, because the other sites cannot check that it is
  the same institution.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

from gossipd.script.runs.credentials import without_credentials
from learner.job.settings import Job
from learner.schema import as_table, flat

# The keys of a column on which a site's matching depends.
MEANING = ("kind", "unit", "values", "labels", "levels", "since", "censored_at", "listed_in")
# Settings that every repeat changes, or that have a sentence of their own.
WORDED_APART = (
    "seed",
    "experiment.number",
    "algorithm_keys",
    "leaves_plan",
    "names_graph",
    "model.pinned",
    "model.code",
    "model.attached",
    "training.start",
    "study.sites",
    "study.without",
    "data.columns",
    "data.attached",
    "model.site_intercepts",
    "privacy.secure_aggregation",
    "privacy.epsilon",
    "statistics.least_records",
    "statistics.references",
)
LABELS = {
    "name": "Short name",
    "study.title": "Title",
    "study.purpose": "Purpose",
    "study.contact": "Contact",
    "study.closed": "Only the named sites take part",
    "study.evaluation": "Joint evaluation",
    "training.min_peers": "Fewest sites that train together",
    "privacy.mechanism": "What noise protects",
    "privacy.delta": "δ of differential privacy",
    "privacy.clip": "Limit on one record's effect under differential privacy",
    "privacy.settle": "Last rounds without training",
    "algorithm.name": "How the sites' models are combined",
    "algorithm.weighting": "How much each site counts",
    "plan.auto": "On slow lines, compressed changes of the model may go to all sites",
    "plan.bits": "Bits for each weight in compressed changes, which may go to all sites",
    "model.name": "Kind of model",
    "model.base": "Pretrained model",
    "model.personal": "Parts of the model that never leave your site",
    "model.buffers": "The model's running statistics of your data",
    "model.trained": "Parts of the model that are trained and sent",
    "data.source": "Where the data come from",
    "data.target": "Kind of outcome",
    "data.download": "Public data may be downloaded",
    "data.holdout": "Share of the records that is kept for testing",
    "data.classes": "Classes",
    "data.event": "The outcome's value that counts as the event",
    "data.image_size": "Size of the pictures",
    "data.image_white": "Value of white in the pictures",
    "data.image_window": "Window for CT pictures",
    "data.image_brightness": "Usual brightness of the pictures",
    "data.image_colours": "Colours of the pictures",
    "data.augment": "Random changes of pictures in training",
    "data.groups": "Where a picture's path has the patient's id",
    "data.preparation": "Version of the rules for reading files",
    "statistics.outcome": "Outcome of the statistics",
    "statistics.script": "The sites' own script computes totals",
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
# Of settings with a table of their own: the label of each of its keys.
KEYED_LABELS = {
    "data.options.": "Option for reading the data",
    "experiment.config.": "The script's value",
}
# Words for values that would mislead; "" stands for an empty one, or 0.
VALUES = {
    "data.target": {
        "class": "one of several classes",
        "value": "a number",
        "amount": "an amount or count",
        "labels": "several yes/no answers",
        "survival": "a time to an event",
    },
    "statistics.terms": {"": "all inputs"},
    "statistics.outcome": {"": "the first of the outcomes"},
    "statistics.curves_by": {"": "the compared groups, if there are any"},
    "statistics.time_step": {"": "about a thousandth of the times' spread"},
    "data.event": {"": "the one whose name says so, or else the second"},
    "data.classes": {"": "those in the data"},
    "algorithm.weighting": {"samples": "by its number of records", "equal": "equally"},
}
SUBJECTS = {
    "model": "the model",
    "optimizer": "the optimizer",
    "training": "the training",
    "algorithm": "the combining of models",
    "gossip": "the exchange between sites",
    "plan": "the exchange on slow lines",
    "robust": "the protection against harmful sites",
    "partition": "the division of public data",
    "experiment": "the experiment",
}
ABBREVIATIONS = {"lr": "learning rate"}
OWN_THRESHOLDS = "as each site has set"  # what statistics.least_records = 0 means
MAX_VALUE = 200  # characters: a sentence or two, so that a leader cannot bury the other changes
MAX_COLUMNS = 20  # in a sentence; a table may have thousands

Columns = dict[str, dict[str, Any]]


def changes_in_words(before: Job, now: Job) -> list[str]:
    """Return a sentence for each difference; none for a plain repeat."""
    sentences = [
        *_protection(before, now),
        *_sites(before, now),
        *_columns(before, now),
        *_references(before, now),
        *_code_and_base(before, now),
        *_other_settings(before, now),
    ]
    if not sentences and _without_repeat(now, like=before) != before:
        return ["The plan has changed only in details that no site's data depend on."]
    return sentences


def _without_repeat(job: Job, *, like: Job) -> Job:
    """Undo the changes that each repeat makes."""
    return replace(
        job,
        seed=like.seed,
        training=replace(job.training, start=like.training.start),
        experiment=replace(job.experiment, number=like.experiment.number),
    )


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
    return [
        name
        for name, meaning in meanings_of(job).items()
        if name not in matched_to or _unordered(matched_to[name]) != _unordered(meaning)
    ]


def _unordered(column: dict[str, Any]) -> dict[str, Any]:
    return column | {"values": sorted(column.get("values", ()))}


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
    if before.model.site_intercepts and not now.model.site_intercepts:
        yield "The model no longer allows for each site."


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
    """Name the most important change of a column, apart from that of the outcome; or ''."""
    if _differs(_unordered(before), _unordered(now), MEANING):
        return "Columns with another kind, unit or other values"
    if _differs(before, now, ("values",)):
        return "Columns whose values are in another order"
    if _differs(before, now, ("description",)):
        return "Columns with another description"
    if before != now and not _differs(before, now, ("predict", "events")):
        return "Columns that are scaled or prepared differently"
    return ""


def _references(before: Job, now: Job) -> Iterator[str]:
    """Name the other reference values of the columns that both jobs use."""
    references = (before.statistics.references, now.statistics.references)
    swapped = _used_columns(before).keys() ^ _used_columns(now).keys()
    for name in sorted((references[0] | references[1]).keys() - swapped):
        earlier, value = (
            f"“{levels[name]}”" if name in levels else "its first" for levels in references
        )
        if earlier != value:
            yield f"Reference value of “{name}”: {earlier} → {value}."


def _code_and_base(before: Job, now: Job) -> Iterator[str]:
    if (before.model.code, before.model.attached) != (now.model.code, now.model.attached):
        yield "The model's program has changed."
    if before.model.pinned != now.model.pinned and before.model.base == now.model.base:
        yield "The pretrained model has other files."


def _other_settings(before: Job, now: Job) -> Iterator[str]:
    earlier = flat(as_table(before))
    settings = flat(as_table(now))
    by_subject: dict[str, list[str]] = {}
    for key in settings | earlier:
        if _is_worded_apart(key) or earlier.get(key) == settings.get(key):
            continue
        change = f"{_setting(key, earlier.get(key))} → {_setting(key, settings.get(key))}"
        if label := _label(key):
            yield f"{label}: {change}."
        else:
            name = key.rpartition(".")[2]
            name = ABBREVIATIONS.get(name, name.replace("_", " "))
            subject = SUBJECTS.get(key.partition(".")[0], "the study")
            by_subject.setdefault(subject, []).append(f"{name} {change}")
    for subject, changes in by_subject.items():
        yield f"Settings of {subject}: {'; '.join(changes)}."


def _is_worded_apart(key: str) -> bool:
    return any(f"{key}.".startswith(f"{name}.") for name in WORDED_APART)


def _label(key: str) -> str:
    for prefix, label in KEYED_LABELS.items():
        if key.startswith(prefix):
            return f"{label} {_value(key.removeprefix(prefix))}"
    return LABELS.get(key, "")


def _setting(key: str, value: object) -> str:
    value = without_credentials({key: value})[key]
    return VALUES.get(key, {}).get(str(value or "")) or _value(value)


def _used_columns(job: Job) -> Columns:
    columns = job.data.columns
    return {name: column for name, column in columns.items() if column.get("kind") != "left out"}


def _differs(before: dict[str, Any], now: dict[str, Any], keys: Iterable[str]) -> bool:
    return any(before.get(key) != now.get(key) for key in keys)


def _outcome(columns: Columns) -> str:
    names: list[str] = []
    for name, column in sorted(columns.items()):
        if column.get("events"):
            names.insert(0, f"“{name}” (event: {_quoted(column['events'])})")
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
