"""Reads a job from TOML, JSON or a table (a dictionary), and checks it.

A script's job may leave open its algorithm, run length, plan and graph. Parsing gives every key a
value, so this module records what was open in the fields `algorithm_keys`, `length_keys`,
`leaves_plan` and `names_graph`.

Rules kept here:
- a job from the network is checked as strictly as a file;
- all mistakes are reported at once, each with its key and what would be right.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from gossipd.bases.pin import is_folder
from learner.job.algorithms import those
from learner.job.analysis import check_analysis
from learner.job.bases.checks import check_pictures, check_pin, check_posted, check_use
from learner.job.bases.pinning import MODEL_DEFAULTS, base_for, located, written_base
from learner.job.brought_code import beside, check_code, with_code
from learner.job.byzantine.aggregators import AGGREGATORS, PRE_AGGREGATORS, check_info
from learner.job.checks import (
    check_data,
    check_figures,
    check_outside,
    check_partition,
    check_script,
)
from learner.job.columns import check_columns, target_given_by
from learner.job.combinations import (
    check_clock,
    check_delay,
    check_fragments,
    check_personal,
    check_privacy,
    check_scaling,
    check_weighting,
    check_wire,
)
from learner.job.data_sources import OWN, SOURCES, check_source
from learner.job.edges import FORM, check_edges, edges_of
from learner.job.lengths import LENGTH_KEYS
from learner.job.plans import check_plan, has_default_graph
from learner.job.references import is_code_reference
from learner.job.sections.experiment import check_experiment
from learner.job.sections.model import check_intercepts
from learner.job.sections.study import check_study
from learner.job.secure_sums import check_secure_sums, is_secure, with_defaults
from learner.job.settings import FEW_A_ROUND, MODELS, Algorithm, Gossip, Job
from learner.job.toml_files import parse_toml, read_text, read_toml
from learner.schema import Problem, SchemaError, as_table, declared, parse

# A training script brings its own data and takes its own steps. The daemon that submits its job
# replaces this algorithm where a better one fits (`learner.job.defaults`).
SCRIPT_DEFAULTS: dict[str, Any] = {
    "name": "script",
    "algorithm": {"name": "dpsgd"},
    "data": {"source": "none"},
    "partition": {"kind": "none"},
}
# A job is sent in one control message, which has 64 KiB.
MAX_JOB_BYTES = 16_384
# The limit for a job with all its column descriptions. If these are large, they are sent separately
# from the job (daemon.job.posting.attachments).
MAX_WHOLE_JOB_BYTES = 1 << 23


def default_script_job() -> Job:
    """Return the job for a training script that has no job file."""
    return job_from_table({"model": {"name": "script"}}, source="the default job for scripts")


def for_script(table: dict[str, Any]) -> dict[str, Any]:
    """Return a job's unchecked table with the model "script", unless it names a model or data."""
    model = table.get("model", {})
    if not isinstance(model, dict) or "data" in table or written_base(table):
        return table
    return {**table, "model": {"name": "script", **model}}


def job_from_table(
    table: dict[str, Any],
    *,
    source: str,
    is_posted: bool = False,
    bases_dir: Path | None = None,
) -> Job:
    """Build a checked job from a plain table. Raises SchemaError with every problem.

    A posted job (`is_posted`) must have its base pinned already. Its `training.best_by` and
    `data.event` are not checked, because earlier releases allowed more. The base of any other job
    is pinned here, which may download it into `bases_dir` (`base_for`).
    """
    check = _check_posted if is_posted else _check_new
    job = _parsed(table, source, check, is_posted=is_posted)
    base_name = job.model.base
    pinned = job.model.pinned
    # A base from a local folder must be copied into `bases_dir`, even if it is pinned already.
    if not base_name or (pinned and not is_folder(base_name)):
        return job
    base = base_for(base_name, pinned, source, bases_dir)
    model = {**table["model"], "base": base.name, "pinned": base.as_table()}
    return _parsed({**table, "model": model}, source, check, is_posted=is_posted)


def checked_changes(table: dict[str, Any], *, source: str) -> dict[str, Any]:
    """Check each setting of a file by itself, and return its table with the pin of its base. Only
    the daemon can check the rest, because the file may change a job that has further settings.

    If the base is a local folder, its path is kept, so that a daemon can copy it. Raises
    SchemaError.
    """
    model = _parsed(table, source, _check_base, is_posted=False).model
    if not model.base or (model.pinned and not is_folder(model.base)):
        return table
    pinned = base_for(model.base, model.pinned, source, None).as_table()
    return {**table, "model": {**table["model"], "pinned": pinned}}


def _parsed(
    table: dict[str, Any],
    source: str,
    check: Callable[[Job, str], list[Problem]],
    *,
    is_posted: bool,
) -> Job:
    """Fill in the defaults, parse and check a table, and record which keys it leaves to gossipd."""
    if written_base(table):  # a job with a base has other defaults in [model]
        table = {**table, "model": {**MODEL_DEFAULTS, **table["model"]}}
    # `algorithm = "NAME"` is short for a section with only that name.
    if isinstance(name := table.get("algorithm"), str):
        table = {**table, "algorithm": {"name": name}}
    algorithm_keys = None
    if isinstance(model := table.get("model"), dict) and model.get("name") == "script":
        table, algorithm_keys = _with_script_defaults(table)
        table = table if is_posted else _waiting_for_a_partner(table)
    # A job with columns trains on each owner's own table, and its task follows from the columns.
    if isinstance(data := table.get("data"), dict) and data.get("columns"):
        table = {**table, "data": {"source": OWN, **target_given_by(data["columns"]), **data}}
    written_training = table.get("training", {})
    table = with_defaults(table)  # those of secure aggregation
    job = parse(Job, table, source=source, check=check)
    is_script_file = algorithm_keys is not None  # and no copy of a posted job
    length_keys = None
    if job.trains_script and not is_posted:
        length_keys = tuple(key for key in LENGTH_KEYS if key in written_training)
    return replace(
        job,
        algorithm_keys=algorithm_keys,
        leaves_plan=is_script_file and _leaves_plan(table),
        names_graph=length_keys is not None and has_default_graph(job) and _names_graph(table),
        length_keys=length_keys,
    )


def _with_script_defaults(table: dict[str, Any]) -> tuple[dict[str, Any], tuple[str, ...] | None]:
    """Return the table of a script's job with its defaults, and the keys that the user wrote in
    [algorithm]. gossipd may choose the other keys later. The keys are None if nothing is open.
    """
    algorithm = table.get("algorithm", {})
    table = {**SCRIPT_DEFAULTS, **table}
    # `mu` is a parameter of qg-dsgdm, which 0.4.0 gave to every [algorithm] without a name. So a
    # section with `mu` keeps that algorithm.
    if not isinstance(algorithm, dict) or "mu" in algorithm:
        return table, None
    table["algorithm"] = {**SCRIPT_DEFAULTS["algorithm"], **algorithm}
    return table, None if _is_complete(algorithm) else tuple(algorithm)


def _waiting_for_a_partner(table: dict[str, Any]) -> dict[str, Any]:
    """Let a script's job wait for a second peer unless it names `training.min_peers`, because the
    first peer alone would finish before others join. Secure aggregation has a default of its own,
    and a job that only computes totals waits for its sites.
    """
    training = table.get("training", {})
    statistics = table.get("statistics")
    is_only_totals = isinstance(statistics, dict) and statistics.get("only")
    if is_secure(table) or is_only_totals or not isinstance(training, dict):
        return table
    return {**table, "training": {"min_peers": 2, **training}}


def _leaves_plan(table: dict[str, Any]) -> bool:
    """Whether a valid table leaves the plan to gossipd.

    A user's file does so by having none of [plan], training.delay and gossip.wire. The table that
    is sent to a daemon has the last two in any case, so it has an empty [plan] instead
    (`learner.job.defaults.as_submitted`).
    """
    if "plan" in table:
        return not table["plan"]
    return "delay" not in table.get("training", {}) and "wire" not in table.get("gossip", {})


def _names_graph(table: dict[str, Any]) -> bool:
    """Whether the user has chosen the graph. A [gossip] with all keys of the first release was
    written by a program, and so does not count as a choice."""
    written = table.get("gossip", {}).keys()
    is_copy = all(setting.key in written for setting in declared(Gossip) if not setting.since)
    return not is_copy and bool({"topology", "degree"} & written)


def _is_complete(algorithm: dict[str, Any]) -> bool:
    """Whether an [algorithm] has all keys, as in a posted job or a copy of one, and so leaves
    nothing open. Keys that were added in later protocol versions (`since`) may be absent.
    """
    return all(setting.key in algorithm for setting in declared(Algorithm) if not setting.since)


def job_from_toml(text: str, *, source: str, bases_dir: Path | None = None) -> Job:
    """A checked job from TOML text. Raises SchemaError, also for broken TOML."""
    return job_from_table(parse_toml(text, source=source), source=source, bases_dir=bases_dir)


def job_from_file(path: Path, *, bases_dir: Path | None = None) -> Job:
    """A checked job from its TOML file. Raises SchemaError, OSError."""
    return job_from_table(read_table(path), source=str(path), bases_dir=bases_dir)


def read_table(path: Path) -> dict[str, Any]:
    """Return the unchecked table of a job file. Raises SchemaError, OSError.

    Paths are relative to the file. `with_code` reads the code that `model.name` names into the
    table, and `located` makes a folder in `model.base` absolute. The file `gossip.network` is
    replaced by its edges.
    """
    table = located(with_code(read_toml(path), beside(path.parent, str(path))), path.parent)
    gossip = table.get("gossip")
    if not isinstance(gossip, dict) or "network" not in gossip:
        return table
    rest = {key: value for key, value in gossip.items() if key != "network"}
    file = path.parent / str(gossip["network"])
    edges = list(edges_of(read_text(file), source=str(file)))
    return {**table, "gossip": {"topology": "static", "edges": edges, **rest}}


def job_from_json(text: str, *, source: str, limit: int = MAX_JOB_BYTES) -> Job:
    """Read and check a job from JSON text, as it crosses the network. Between processes on one
    machine, the text may have all column descriptions; pass `limit=MAX_WHOLE_JOB_BYTES` then.
    Raises SchemaError.
    """
    if len(text.encode()) > limit:
        raise SchemaError([Problem(source, "", f"is larger than {limit} bytes")])
    try:
        table = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise SchemaError([Problem(source, "", f"is not valid JSON: {error}")]) from None
    if not isinstance(table, dict):
        raise SchemaError([Problem(source, "", "must be an object")])
    return job_from_table(table, source=source, is_posted=True)


def _check_gossip(gossip: Gossip, source: str) -> list[Problem]:
    problems = [Problem(source, "gossip.edges", wrong) for wrong in check_edges(gossip.edges)]
    if gossip.topology == "expander" and gossip.degree % 2:
        hint = f"take {gossip.degree + 1}"
        problems.append(Problem(source, "gossip.degree", "must be even", hint))
    if gossip.topology == "static" and not gossip.edges:
        hint = f"list them: {FORM}"
        problems.append(Problem(source, "gossip.edges", "a static graph needs edges", hint))
    if gossip.topology != "static" and gossip.edges:
        hint = 'set gossip.topology = "static"'
        problems.append(Problem(source, "gossip.edges", "are for topology static only", hint))
    return problems


def _check_robust(job: Job, source: str) -> list[Problem]:
    robust = job.robust
    algorithm = job.algorithm
    problems = []
    if robust.active and not job.traits.robust:
        hint = f'take one of {those(lambda traits: traits.robust)}, or robust.rule = "mean"'
        message = f"{algorithm.name} goes with no rule but the weighted average"
        problems.append(Problem(source, "robust.rule", message, hint))
    if robust.active and robust.liars and job.gossip.topology in FEW_A_ROUND:
        hint = 'take topology = "expander" or "complete"'
        message = (
            f"in {job.gossip.topology} a peer has too few neighbours per round to detect liars"
        )
        problems.append(Problem(source, "robust.rule", message, hint))
    if robust.rule == "byzfl" and not robust.aggregator_info:
        hint = 'such as {name = "TrMean"}'
        problems.append(
            Problem(source, "robust.aggregator_info", "is required for rule byzfl", hint)
        )
    # The rule byzfl names aggregators of the library ByzFL. Collect (key, value, allowed names).
    aggregators = []
    if robust.aggregator_info:
        aggregators.append(("aggregator_info", robust.aggregator_info, AGGREGATORS))
    aggregators += [("pre_agg_list", info, PRE_AGGREGATORS) for info in robust.pre_agg_list]
    return problems + [
        Problem(source, "robust", wrong)
        for where, info, known in aggregators
        for wrong in check_info(info, known, where)
    ]


def _check_texts(job: Job, source: str) -> list[Problem]:
    """Refuse control characters in a job's texts, because terminals and logs show these texts."""
    shown = {
        "name": (job.name,), "model.name": (job.model.name,), "data.source": (job.data.source,),
        "data.classes": job.data.classes, "partition.classes": job.partition.classes,
        "gossip.edges": job.gossip.edges, "data.event": (job.data.event,),
    }  # fmt: skip
    return [
        Problem(source, key, "must be printable: no line breaks or control characters")
        for key, texts in shown.items()
        if not all(text.isprintable() for text in texts)
    ]


def problems_of(job: Job) -> list[Problem]:
    """List the settings of a job that do not go together."""
    return _cross_check(job, "job")


def _check_base(job: Job, source: str) -> list[Problem]:
    return check_pin(job.model.base, job.model.pinned, source)


def _check_new(job: Job, source: str) -> list[Problem]:
    return _cross_check(job, source) + check_figures(job, source)


def _check_posted(job: Job, source: str) -> list[Problem]:
    return _cross_check(job, source) + check_posted(job.model.base, job.model.pinned, source)


def _cross_check(job: Job, source: str) -> list[Problem]:
    """Run the checks that go beyond a single setting's type and range."""
    problems = _check_texts(job, source) + check_study(job.study, source)
    problems += check_intercepts(
        job.model, source, is_private=job.privacy.active, is_robust=job.robust.active
    )
    if pin_problems := check_pin(job.model.base, job.model.pinned, source):
        problems += pin_problems
        # Drop the invalid pin, on which `job.base` would raise in the later checks.
        job = replace(job, model=replace(job.model, pinned={}))
    elif job.model.base:
        problems += check_use(as_table(job.model), as_table(job.data), source)
    name = job.model.name
    if not (name in MODELS or name.startswith("torchvision:") or is_code_reference(name)):
        hint = f"known: {', '.join(MODELS)}, torchvision:NAME, package.module:factory"
        problems.append(Problem(source, "model.name", f"{name!r} is not a model", hint))
    if wrong := check_source(job.data.source):
        hint = (
            f"known: {', '.join(SOURCES)}, folder:PATH, npz:PATH, csv:PATH, package.module:factory"
        )
        problems.append(Problem(source, "data.source", wrong, hint))
    problems += _check_optimizer_and_mode(job, source)
    problems += check_weighting(job, source)
    # The model "values" is a vector that is only averaged.
    if name == "values" and job.algorithm.name != "consensus":
        hint = 'set algorithm = "consensus"'
        problems.append(Problem(source, "model.name", "values cannot be trained", hint))
    if (name in ("values", "script")) != (job.data.source == "none"):
        hint = 'data.source = "none" goes with model.name = "values" or "script", and only these'
        problems.append(Problem(source, "data.source", "does not fit the model", hint))
    problems += check_code(job.model.name, job.model.code, job.model.attached, source)
    problems += check_wire(job, source)
    problems += check_fragments(job, source)
    problems += check_personal(job, source)
    problems += check_script(job, source)
    problems += check_experiment(
        job.experiment, source, trains_script=job.trains_script, rounds=job.training.rounds
    )
    problems += check_delay(job, source)
    problems += check_clock(job, source)
    problems += check_plan(job, source)
    problems += check_scaling(job, source)
    problems += check_privacy(job, source)
    problems += check_secure_sums(job, source)
    problems += check_partition(job.partition, source)
    problems += check_data(job, source)
    problems += check_pictures(job.model, job.data, source)
    problems += check_columns(job.data, source)
    problems += check_analysis(job, source)
    problems += check_outside(job, source)
    problems += _check_gossip(job.gossip, source)
    problems += _check_robust(job, source)
    return problems + _check_size(job, source)


def _check_optimizer_and_mode(job: Job, source: str) -> list[Problem]:
    problems = []
    if job.optimizer.nesterov and job.optimizer.momentum == 0:
        problems.append(Problem(source, "optimizer.nesterov", "needs optimizer.momentum > 0"))
    if job.optimizer.name != "sgd" and job.traits.own_steps:
        hint = f"{job.algorithm.name} has its own update rule; write sgd"
        problems.append(Problem(source, "optimizer.name", "is not used here", hint))
    if job.training.mode == "async" and not job.traits.asynchronous:
        others = those(lambda traits: not traits.asynchronous)
        hint = f'set training.mode = "sync"; all algorithms except {others} support async'
        problems.append(Problem(source, "training.mode", "must be sync here", hint))
    if job.training.mode == "sync" and not job.traits.sync:
        hint = 'set training.mode = "async"'
        problems.append(Problem(source, "training.mode", "must be async here", hint))
    return problems


def _check_size(job: Job, source: str) -> list[Problem]:
    """Check that the job can be sent as JSON. The columns and the model's code do not count towards
    MAX_JOB_BYTES, because they can be sent separately.
    """
    try:
        data = replace(job.data, columns={})
        model = replace(job.model, code="")
        size = len(replace(job, data=data, model=model).to_json().encode())
    except (TypeError, ValueError, RecursionError):  # a TOML date, or too deep nesting
        hint = "use numbers, strings, true or false, lists and tables"
        return [Problem(source, "model.options", "cannot be written as JSON", hint)]
    problems = []
    if size > MAX_JOB_BYTES:
        problems.append(Problem(source, "", f"is larger than {MAX_JOB_BYTES} bytes"))
    if len(json.dumps(job.data.columns)) > MAX_WHOLE_JOB_BYTES // 2:
        problems.append(Problem(source, "data.columns", "has more than 4 MB"))
    return problems
