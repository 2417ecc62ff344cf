"""Describes how a run was trained, for the report's section on methods.

`summary` writes one paragraph that a paper can take over. Each of its helpers returns one or two
sentences, or '' if its subject does not apply. Of a script, gossipd knows neither the optimizer nor
the inputs.

The functions after these build the tables of the appendix: changed settings, columns and versions.
"""

from __future__ import annotations

import statistics
from typing import Any

from cli.control.privacy import not_counted
from cli.tables import moment, number
from gossipd.bases.pin import PICTURES, Base
from gossipd.inputs.value_labels import with_label
from gossipd.quantities import duration
from gossipd_study.report.contributions import origin, site_count, who_trained
from gossipd_study.report.document import Block, Paragraph, Table
from gossipd_study.report.facts import Facts
from learner.job.algorithms import traits_of
from learner.job.settings import Job
from learner.schema import as_table, flat, toml_value

IMPUTATIONS = {
    "number": "a missing number as the job's typical one",
    "date": "a missing date as the job's typical one",
    "yes/no": "a missing yes or no as between the two",
    "category": "a missing category as none of its values",
}
GROWTH = (
    "Steps and batches grew with the number of records, up to a limit, aiming at {} or more passes"
    " over all records."
)
SCALES = (
    "Typical values are the job's rough scales for the inputs. They do not describe the cohort."
)
MAX_COLUMNS = 100


def summary(facts: Facts) -> str:
    """Say who trained what and how, in one paragraph."""
    job = facts.settings
    model = job["model"]
    who = who_trained(facts.contributions)
    sentences = [
        f"{who} trained {_model_phrase(facts)}{_software_clause(facts)}.",
        "The records stayed at the sites.",
        origin(facts.contributions),
        _pretrained_model(model),
    ]
    if not facts.is_script:
        sentences.append(_missing_values(job["data"].get("columns", {})))
    sentences.append(_local_records(facts))

    sentences.append(_rounds(facts))
    sentences.append(f"In each, a site did {_local_work(facts)}{_mixing(facts)}.")
    if job["training"].get("round_s"):
        sentences.append("All sites scaled their changes to the same number of steps (FedNova).")
    if _target_passes(facts):
        sentences.append(GROWTH.format(_target_passes(facts)))
    if not facts.is_script:
        sentences.append(_penalty(job))
    if model.get("personal"):
        sentences.append(f"These layers stayed at each site: {', '.join(model['personal'])}.")
    if model.get("site_intercepts"):
        sentences.append(
            "Each site with enough records of each outcome had an intercept of its own."
        )

    sentences += [
        _final_merge(facts),
        _privacy_guarantee(facts),
        f"The job's seed is {job['seed']}.",
        _times(facts),
    ]
    digest = facts.contributions.get("model_sha256")
    if digest:
        sentences.append(f"The final tensors have the SHA-256 {digest}.")
    return " ".join(sentence for sentence in sentences if sentence)


def _model_phrase(facts: Facts) -> str:
    """Name the model and its size, as the object of "… trained"."""
    if facts.is_script:
        phrase = "a model with their own training scripts"
    else:
        phrase = f"the model {facts.settings['model']['name']} for {facts.task.title}"
    size = facts.record.get("model") or facts.status.get("model")
    return f"{phrase} ({size})" if size else phrase


def _target_passes(facts: Facts) -> int:
    """Return the epochs that training aims at by raising steps and batch size; 0 if it does not."""
    if facts.is_script or facts.is_private:
        return 0
    passes: int = facts.settings["training"].get("passes", 0)
    return passes


def _local_work(facts: Facts) -> str:
    """Describe a site's training in one round, as the object of "a site did"."""
    training = facts.settings["training"]
    at_least = "at least " if _target_passes(facts) else ""
    if training.get("round_s"):
        work = f"as many optimizer steps as it managed in {training['round_s']:g} s"
    elif training.get("local_epochs"):
        work = f"{training['local_epochs']} passes over its records"
    elif training["local_steps"] == 1:
        work = f"{at_least}1 optimizer step"
    else:
        work = f"{at_least}{training['local_steps']} optimizer steps"
    if facts.is_script:
        return work
    batches = f"batches of {at_least}{training['batch_size']} records"
    if facts.training_records and facts.training_records < training["batch_size"]:
        batches += " (all of them, at a site with fewer)"
    return f"{work} with {batches} and {_optimizer(facts.settings)}"


def _mixing(facts: Facts) -> str:
    """Return the clause on how the sites combined their models in a round; '' for a single site."""
    job = facts.settings
    algorithm = job["algorithm"]["name"]
    secure_sums = facts.job.get("sums")
    if secure_sums:
        return (
            ", and then all took the mean of their updates by secure aggregation (pairwise masks,"
            f" in groups of at least {secure_sums['smallest']} sites), with the algorithm"
            f" {algorithm}"
        )
    if site_count(facts.contributions) == 1:
        return ""
    waiting = "" if job["training"]["mode"] == "sync" else " without waiting for others"
    return (
        f", and then mixed its model with those of its neighbours{waiting}: by the algorithm"
        f" {algorithm}, in a graph of the kind {job['gossip']['topology']}"
    )


def _missing_values(columns: dict[str, Any]) -> str:
    """Say how the model reads missing and unlisted values; see `gossipd.inputs.columns`."""
    inputs = [column for column in columns.values() if _role(column) == "input"]
    kinds = {column.get("kind", "number") for column in inputs}
    sentences = []
    imputations = [phrase for kind, phrase in IMPUTATIONS.items() if kind in kinds]
    if imputations:
        sentences.append(f"The model read {'; '.join(imputations)}.")
    indicator_count = sum(bool(column.get("flag")) for column in inputs)
    if indicator_count:
        sentences.append(
            f"It had a missing indicator for {indicator_count} of {len(inputs)} input columns."
        )
    # "buckets" are extra inputs, into which the values that the job does not list are hashed.
    if any(column.get("kind") == "category" and not column.get("buckets") for column in inputs):
        sentences.append("A category that the job does not list had no input of its own.")
    return " ".join(sentences)


def _pretrained_model(model: dict[str, Any]) -> str:
    """Describe the model's base."""
    if not model.get("pinned"):
        return ""
    base = Base.read(model["pinned"])
    how = {
        "head": "was frozen",
        "adapters": "was fine-tuned with low-rank adapters",
        "all": "was fine-tuned as a whole",
    }[model.get("trained", "all")]
    return (
        f"It was the head on the pretrained model {base.name} ({base.origin}), which {how} and gave"
        f" {base.width:,} features for each {'picture' if base.kind == PICTURES else 'text'}."
    )


def _rounds(facts: Facts) -> str:
    """Say how many rounds were trained."""
    planned_rounds = facts.settings["training"]["rounds"]
    done = facts.last_round
    if facts.contributions.get("own", {}).get("has_model") is False:
        return f"The job has {planned_rounds} rounds. This site has no model of this run."
    planned = "" if done == planned_rounds else f" of the {planned_rounds} planned"
    earlier = facts.status.get("earlier_rounds")
    after = f", after {earlier} earlier ones" if earlier else ""
    return f"Training had {done} rounds{planned}{after}."


def _software_clause(facts: Facts) -> str:
    """Return the clause that names the last used versions of gossipd and PyTorch."""
    installations = facts.record.get("versions")
    if not installations:
        return ""
    libraries = [f"gossipd {installations[-1]['gossipd']}"]
    torch = installations[-1].get("torch")
    if torch:
        libraries.append(f"PyTorch {torch}")
    return f", with {' and '.join(libraries)}"


def software(facts: Facts) -> str:
    """Name this site's versions of gossipd, for a run without the `summary` of a training."""
    names = dict.fromkeys(entry["gossipd"] for entry in facts.record.get("versions", ()))
    return f"This site ran gossipd {', and then '.join(names)}." if names else ""


def _local_records(facts: Facts) -> str:
    """Say how many records this site trained on, and which part of a shared data set they are."""
    source = facts.settings["data"]["source"]
    records = facts.training_records
    if records is None or (source == "none" and not facts.is_script):
        return ""
    if facts.contributions.get("is_complete") and not facts.contributions["own"]["rounds"]:
        return ""  # this site did not train
    part = facts.record.get("part")
    if part is None or facts.is_script:
        return f"This site had {records} training records."
    partition = facts.settings["partition"]
    text = (
        f"The data set {source} was split into {partition['parts']} parts ({partition['kind']});"
        f" this site had part {part}, with {records} training records."
    )
    if partition.get("overlap"):
        text += " The parts overlapped, and a record counts as often as it was drawn."
    return text


def _optimizer(job: dict[str, Any]) -> str:
    """Name the optimizer and its learning rate; only the rate if the algorithm steps by itself."""
    optimizer = job["optimizer"]
    algorithm = job["algorithm"]
    rate = f"a learning rate of {optimizer['lr']:g} ({optimizer['schedule']})"
    has_own_update_rule = traits_of(algorithm["name"], algorithm.get("traits", {})).own_steps
    return rate if has_own_update_rule else f"{optimizer['name']} with {rate}"


def _penalty(job: dict[str, Any]) -> str:
    """Describe the L2 penalty."""
    penalty = job["optimizer"].get("penalty")
    if not penalty:
        return ""
    is_private = job.get("privacy", {}).get("mechanism", "none") != "none"
    scaled = "" if is_private else ", times the ratio of a batch's loss to the constant answer's"
    return f"The L2 penalty was {penalty:g} divided by the training records of all sites{scaled}."


def _privacy_guarantee(facts: Facts) -> str:
    """State the guarantee of differential privacy, or why it does not hold in full."""
    privacy = facts.settings.get("privacy", {})
    record = facts.record
    if privacy.get("mechanism", "none") == "none":
        return ""
    limit = f"a limit of ε = {privacy['epsilon']:g} at δ = {privacy['delta']:g}"
    if record.get("failed_epsilon"):
        return f"The job asked for differential privacy with {limit}, but this limit did not hold."
    excluded = not_counted(record)  # what the ε does not include, in words
    if excluded:
        return f"The job asked for differential privacy with {limit}; here it excludes {excluded}."
    # With "gaps", some sites may be unknown, and so may their versions of gossipd.
    if facts.settings.get("data", {}).get("augment") and facts.contributions.get("gaps"):
        older = "With augmentation, it does not hold at sites with gossipd before 0.3.0."
        return f"The job asked for differential privacy with {limit}. {older}"
    text = f"Training was differentially private for single records, with {limit}"
    if not facts.continues:
        return f"{text}."
    epsilon = facts.contributions.get("epsilon")
    if epsilon is not None:
        overall = f"ε ≤ {epsilon:g} at every site"
    elif facts.spent is not None:
        overall = f"ε = {facts.spent:.2f} at this site; that of the others was not recorded"
    else:
        overall = "a higher ε, which was not recorded"
    return f"{text} for this run. With the runs that it continues, the model has {overall}."


def _final_merge(facts: Facts) -> str:
    """Say whether the run ended with a merge."""
    if all(row.get("merged") is None for row in facts.rounds):
        return ""
    have_all_finished = all(site["model_sha256"] for site in facts.contributions.get("sites", ()))
    who = "all sites" if have_all_finished else "the sites that were left"
    return f"At the end, {who} took the average of their models."


def _times(facts: Facts) -> str:
    """Say when training ran: by the sites' statements, or else by this site's metrics."""
    contributions = facts.contributions
    if contributions.get("is_complete"):
        if contributions["began_at"] is None or contributions["ended_at"] is None:  # no sites
            return ""
        began = moment(contributions["began_at"])
        ended = moment(contributions["ended_at"])
        return f"The rounds took {duration(contributions['seconds'])}, between {began} and {ended}."
    durations_s = [row["round_s"] for row in facts.rounds if row["round_s"] is not None]
    if not durations_s:
        return ""
    began = moment(facts.rounds[0]["at"])
    ended = moment(facts.rounds[-1]["at"])
    median_round_s = statistics.median(durations_s)
    return (
        f"This site's rounds are from {began} to {ended}; the median of a round is"
        f" {number(median_round_s, 2)} s."
    )


def changed_settings(facts: Facts) -> list[Block]:
    """Build the table of the settings that differ from their defaults."""
    defaults = flat(as_table(Job()))
    rows = []
    for key, value in flat(facts.settings).items():
        if key.startswith("data.columns.") or value == _as_json(defaults.get(key)):
            continue
        default = toml_value(defaults[key]) if key in defaults else None
        rows.append((key, toml_value(value), default))
    return [Table(("setting", "value", "default"), rows)] if rows else []


def _as_json(value: Any) -> Any:
    return list(value) if isinstance(value, tuple) else value


def _role(column: dict[str, Any]) -> str | None:
    """Return a column's role in the model: "predicted", "input", or None if it has none."""
    if column.get("predict"):
        return "predicted"
    return None if column.get("kind") in ("left out", "group") else "input"


def columns(facts: Facts) -> list[Block]:
    """Build the table of the data's columns, and list the classes."""
    data = facts.settings["data"]
    all_columns = data.get("columns") or {}
    rows = []
    for name, column in list(all_columns.items())[:MAX_COLUMNS]:
        unit = column.get("unit") or None
        role = "outcome" if column.get("predict") and not facts.trains else _role(column)
        rows.append((name, column.get("kind"), unit, _typical_values(column), role))
    blocks: list[Block] = []
    if rows:
        blocks.append(Table(("column", "kind", "unit", "typical values", "use"), rows, SCALES))
    if len(all_columns) > MAX_COLUMNS:
        blocks.append(Paragraph(f"And {len(all_columns) - MAX_COLUMNS} more columns."))
    if data.get("classes"):
        blocks.append(Paragraph(f"Classes: {', '.join(data['classes'])}."))
    return blocks


def _typical_values(column: dict[str, Any]) -> str | None:
    """Describe a column's categories, or the rough scale of its numbers."""
    if column.get("values"):
        labels = column.get("labels", {})
        return ", ".join(with_label(str(value), labels) for value in column["values"])
    if column.get("log_around"):
        usual = number(column["log_around"])
        return f"skewed, usually about {usual}; only a trained model takes its logarithm"
    if "typical" in column and column.get("spread") != 0:
        return f"{number(column['typical'])} ± {number(column.get('spread', 1.0))}"
    return None


def versions(facts: Facts) -> list[Block]:
    """Build the table of the software and the device that computed the results."""
    record = facts.record
    rows: list[tuple[str, str]] = []
    for installation in record.get("versions", ()):  # several after an upgrade during the run
        rows.extend(installation.items())
    device = record.get("device")
    if device:
        rows.append(("device", device))
    if not rows:
        return []
    return [Table(("what", "version"), rows)]
