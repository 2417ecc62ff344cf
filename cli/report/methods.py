"""How a run was trained, for a section on methods: in one paragraph, and in full."""

from __future__ import annotations

import statistics
from typing import Any

from cli.control.privacy import not_counted
from cli.report.contributions import origin, who_trained
from cli.report.document import Block, Paragraph, Table
from cli.report.facts import Facts
from cli.tables import moment, number
from gossipd.bases.pin import PICTURES, Base
from gossipd.inputs.value_labels import with_label
from gossipd.quantities import duration
from learner.job.algorithms import traits_of
from learner.job.settings import Job
from learner.schema import as_table, flat, toml_value

MISSING = {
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
MOST_COLUMNS = 100


def summary(facts: Facts) -> str:
    """Who trained what and how, in sentences that a paper can take over."""
    job = facts.job["job"]
    model, training, gossip = job["model"], job["training"], job["gossip"]
    is_script = model["name"] == "script"
    trained = f"the model {model['name']} for {facts.task.title}"
    if is_script:
        trained = "a model with their own training scripts"
    if said := facts.record.get("model") or facts.status.get("model"):
        trained += f" ({said})"
    passes = 0 if is_script or _private(facts) else training.get("passes", 0)
    least = "at least " if passes else ""
    work = f"{least}{training['local_steps']} optimizer step{'s' * (training['local_steps'] != 1)}"
    if training.get("local_epochs"):
        work = f"{training['local_epochs']} passes over its records"
    if round_s := training.get("round_s"):
        work = f"as many optimizer steps as it managed in {round_s:g} s"
    if not is_script:
        batches = f"batches of {least}{training['batch_size']} records"
        if 0 < (facts.record.get("records") or 0) < training["batch_size"]:
            batches += " (all of them, at a site with fewer)"
        work += f" with {batches} and {_optimizer(job)}"
    mixing = ""
    who = who_trained(facts.contributions)
    if who != "One site":
        waiting = "" if training["mode"] == "sync" else " without waiting for others"
        mixing = (
            f", and then mixed its model with those of its neighbours{waiting}: by the algorithm"
            f" {job['algorithm']['name']}, in a graph of the kind {gossip['topology']}"
        )
    if sums := facts.job.get("sums"):
        mixing = (
            ", and then all took the mean of their updates by secure aggregation (pairwise masks,"
            f" in groups of at least {sums['smallest']} sites), with the algorithm"
            f" {job['algorithm']['name']}"
        )
    personal = ", ".join(model.get("personal", ()))
    digest = facts.contributions.get("model_sha256")
    sentences = [
        f"{who} trained {trained}{_versions(facts)}. The records stayed at the sites.",
        origin(facts.contributions),
        _base(model),
        "" if is_script else _gaps(job["data"].get("columns", {})),
        _own_data(facts),
        _rounds(facts),
        f"In each, a site did {work}{mixing}.",
        "All sites scaled their changes to the same number of steps (FedNova)." if round_s else "",
        GROWTH.format(passes) if passes else "",
        "" if is_script else _penalty(job),
        f"These layers stayed at each site: {personal}." if personal else "",
        "Each site had an intercept of its own." if model.get("site_intercepts") else "",
        _merge(facts),
        _private(facts),
        f"The job's seed is {job['seed']}.",
        _times(facts),
        f"The final tensors have the SHA-256 {digest}." if digest else "",
    ]
    return " ".join(filter(None, sentences))


def _gaps(columns: dict[str, Any]) -> str:
    """How the model reads missing and unlisted values; see `gossipd.inputs.columns`."""
    inputs = [one for one in columns.values() if _use(one) == "input"]
    kinds, said = {one.get("kind", "number") for one in inputs}, []
    if ways := [way for kind, way in MISSING.items() if kind in kinds]:
        said.append(f"The model read {'; '.join(ways)}.")
    if flags := sum(bool(one.get("flag")) for one in inputs):
        said.append(f"It had a missing indicator for {flags} of {len(inputs)} input columns.")
    if any(one.get("kind") == "category" and not one.get("buckets") for one in inputs):
        said.append("A category that the job does not list had no input of its own.")
    return " ".join(said)


def _base(model: dict[str, Any]) -> str:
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
    wanted, done = facts.job["job"]["training"]["rounds"], facts.last_round
    if facts.contributions.get("own", {}).get("has_model") is False:
        return f"The job has {wanted} rounds. This site has no model of this run."
    planned = "" if done == wanted else f" of the {wanted} planned"
    earlier = facts.status.get("earlier_rounds")
    after = f", after {earlier} earlier ones" if earlier else ""
    return f"Training had {done} rounds{planned}{after}."


def _versions(facts: Facts) -> str:
    if not (known := facts.record.get("versions")):
        return ""
    libraries = [f"gossipd {known[-1]['gossipd']}"]
    if torch := known[-1].get("torch"):
        libraries.append(f"PyTorch {torch}")
    return f", with {' and '.join(libraries)}"


def _own_data(facts: Facts) -> str:
    """Where the records of this site come from."""
    job = facts.job["job"]
    records, part = facts.records(facts.record.get("records")), facts.record.get("part")
    if records is None or (job["data"]["source"] == "none" and job["model"]["name"] != "script"):
        return ""
    if facts.contributions.get("is_complete") and not facts.contributions["own"]["rounds"]:
        return ""
    split = job["partition"]
    if part is None or job["model"]["name"] == "script":
        return f"This site had {records} training records."
    overlap = " The parts overlapped, and a record counts as often as it was drawn."
    return (
        f"The data set {job['data']['source']} was split into {split['parts']} parts"
        f" ({split['kind']}); this site had part {part}, with {records} training records."
        + (overlap if split.get("overlap") else "")
    )


def _optimizer(job: dict[str, Any]) -> str:
    """The algorithm's own update takes only the learning rate from the optimizer."""
    optimizer, algorithm = job["optimizer"], job["algorithm"]
    rate = f"a learning rate of {optimizer['lr']:g} ({optimizer['schedule']})"
    is_own = traits_of(algorithm["name"], algorithm.get("traits", {})).own_steps
    return rate if is_own else f"{optimizer['name']} with {rate}"


def _penalty(job: dict[str, Any]) -> str:
    if not (penalty := job["optimizer"].get("penalty")):
        return ""
    is_private = job.get("privacy", {}).get("mechanism", "none") != "none"
    scaled = "" if is_private else ", times the ratio of a batch's loss to the constant answer's"
    return f"The L2 penalty was {penalty:g} divided by the training records of all sites{scaled}."


def _private(facts: Facts) -> str:
    privacy, record = facts.job["job"].get("privacy", {}), facts.record
    if privacy.get("mechanism", "none") == "none":
        return ""
    limit = f"a limit of ε = {privacy['epsilon']:g} at δ = {privacy['delta']:g}"
    if record.get("failed_epsilon"):
        return f"The job asked for differential privacy with {limit}, but this limit did not hold."
    if causes := not_counted(record):
        return f"The job asked for differential privacy with {limit}; here it excludes {causes}."
    if facts.job["job"].get("data", {}).get("augment") and facts.contributions.get("gaps"):
        older = "With augmentation, it does not hold at sites with gossipd before 0.3.0."
        return f"The job asked for differential privacy with {limit}. {older}"
    text = f"Training was differentially private for single records, with {limit}"
    if not facts.continues:
        return f"{text}."
    if (epsilon := facts.contributions.get("epsilon")) is not None:
        whole = f"ε ≤ {epsilon:g} at every site"
    elif facts.spent is not None:
        whole = f"ε = {facts.spent:.2f} at this site; that of the others was not recorded"
    else:
        whole = "a higher ε, which was not recorded"
    return f"{text} for this run. With the runs that it continues, the model has {whole}."


def _merge(facts: Facts) -> str:
    if all(row.get("merged") is None for row in facts.rounds):
        return ""
    has_all = all(site["model_sha256"] for site in facts.contributions.get("sites", ()))
    who = "all sites" if has_all else "the sites that were left"
    return f"At the end, {who} took the average of their models."


def _times(facts: Facts) -> str:
    """Without a record, only what this site's metrics say."""
    found = facts.contributions
    if found.get("is_complete"):
        if not found["sites"]:
            return ""
        return (
            f"The rounds took {duration(found['seconds'])}, between {moment(found['began_at'])} and"
            f" {moment(found['ended_at'])}."
        )
    if not facts.rounds:
        return ""
    began, ended = moment(facts.rounds[0]["at"]), moment(facts.rounds[-1]["at"])
    took = statistics.median(row["round_s"] for row in facts.rounds)
    return (
        f"This site's rounds are from {began} to {ended}; the median of a round is"
        f" {number(took, 2)} s."
    )


def changed_settings(facts: Facts) -> list[Block]:
    """The job's settings that are not the defaults, with these."""
    defaults, own = flat(as_table(Job())), flat(facts.job["job"])
    rows = [
        (key, toml_value(value), toml_value(defaults[key]) if key in defaults else None)
        for key, value in own.items()
        if not key.startswith("data.columns.") and value != _as_json(defaults.get(key))
    ]
    return [Table(("setting", "value", "default"), rows)] if rows else []


def _as_json(value: Any) -> Any:
    return list(value) if isinstance(value, tuple) else value


def _use(column: dict[str, Any]) -> str | None:
    if column.get("predict"):
        return "predicted"
    return None if column.get("kind") in ("left out", "group") else "input"


def columns(facts: Facts) -> list[Block]:
    """What the columns of a table mean, and the classes."""
    data = facts.job["job"]["data"]
    blocks: list[Block] = []
    if known := data.get("columns"):
        rows = [
            (name, column.get("kind"), column.get("unit") or None, _values(column),
             _use(column))
            for name, column in list(known.items())[:MOST_COLUMNS]
        ]  # fmt: skip
        blocks.append(Table(("column", "kind", "unit", "typical values", "use"), rows, SCALES))
        if len(known) > MOST_COLUMNS:
            blocks.append(Paragraph(f"And {len(known) - MOST_COLUMNS} more columns."))
    if data.get("classes"):
        blocks.append(Paragraph(f"Classes: {', '.join(data['classes'])}."))
    return blocks


def _values(column: dict[str, Any]) -> str | None:
    if column.get("values"):
        return ", ".join(with_label(str(one), column.get("labels", {})) for one in column["values"])
    if column.get("log_around"):
        return f"skewed, usually about {number(column['log_around'])}; its logarithm is used"
    if "typical" in column and column.get("spread") != 0:
        return f"{number(column['typical'])} ± {number(column.get('spread', 1.0))}"
    return None


def versions(facts: Facts) -> list[Block]:
    """What computed the results."""
    record = facts.record
    rows = [
        (name, version) for used in record.get("versions", ()) for name, version in used.items()
    ]
    if device := record.get("device"):
        rows.append(("device", device))
    if not rows:
        return []
    return [Table(("what", "version"), rows)]
