"""Checks which settings of a job can be combined. Each conflict has a reason and a remedy.

docs/reference/combinations.md is generated from these checks.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from gossipd.tasks import TASKS
from learner.job.algorithms import QUASI_GLOBAL, SCAFFOLD, TRAITS, Traits, can_use_script
from learner.job.analysis import why_too_many_terms
from learner.job.fields import (
    ASYNC_DPSGD,
    MEAN_GRADIENT,
    algorithms_with,
    averages_steps,
    is_one_model,
    why_whole,
)
from learner.job.references import is_code_reference
from learner.job.sizes import weighs_records
from learner.schema import Problem

if TYPE_CHECKING:
    from learner.job.settings import Job

# The settings that the documentation tries with each algorithm, by their titles there.
FEATURES: dict[str, dict[str, Any]] = {
    "`int8`": {"gossip": {"wire": "int8"}},
    "`topk`": {"gossip": {"wire": "topk", "fraction": 0.1}},
    "fragments": {"gossip": {"fragments": 4}},
    "personal layers": {"model": {"name": "mlp", "personal": ["head"]}},
    "`nna`": {"robust": {"liars": 1}},
    "`nna`, `int8`": {"robust": {"liars": 1}, "gossip": {"wire": "int8"}},
    "`nna`, `topk`": {"robust": {"liars": 1}, "gossip": {"wire": "topk", "fraction": 0.1}},
    "`nna`, fragments": {"robust": {"liars": 1}, "gossip": {"fragments": 4}},
    "`async`": {"training": {"mode": "async"}},
    "`samples`": {"algorithm": {"weighting": "samples"}},
    "`round_s`": {"training": {"round_s": 10.0}},
    "secure aggregation": {"privacy": {"secure_aggregation": True}},
    "own scripts": {"model": {"name": "script"}},
}
# Robust rules that give the neighbours no weights, because they work coordinate by coordinate or
# ignore the graph's weights.
WITHOUT_WEIGHTS = ("median", "trimmed-mean", "byzfl")
MIN_ROUND_S = 0.1  # in shorter rounds, peers would announce their paces too often
# Nearest-neighbour averaging: the only robust rule that was measured to find Byzantine peers among
# the noisy models of a private job.
PRIVATE_RULE = "nna"
ONE_WAY = ("exponential", "one-peer-exponential")  # topologies with directed edges


def check_weighting(job: Job, source: str) -> list[Problem]:
    """Report the settings that conflict with weighting peers by their loss ("quality"), or by their
    numbers of records ("samples")."""
    algorithm = job.algorithm
    gossip = job.gossip
    robust = job.robust
    equal = 'set algorithm.weighting = "equal"'
    conflicts = []
    if algorithm.weighting == "quality":
        if algorithm.name != "dpsgd":
            conflicts.append(("algorithm.weighting", "does not fit", "it is for algorithm dpsgd"))
        if robust.active:
            conflicts.append(("robust.rule", "does not go with weighting by quality", equal))
    elif algorithm.weighting == "samples" and job.traits.pushes:
        # A push-sum algorithm (`pushes`) has to weigh the records itself, and only sgp does.
        if algorithm.name != "sgp":
            reason = "an algorithm that pushes weighs the records itself"
            conflicts.append(("algorithm.weighting", reason, equal))
    elif weighs_records(job):  # "samples", by the mixing weights
        if algorithm.name == "gossip-learning":
            conflicts.append(("algorithm.weighting", "gossip-learning weighs models by age", equal))
        if gossip.topology in ONE_WAY or any("->" in edge for edge in gossip.edges):
            reason = "over one-way edges, only sgp lets each record count the same"
            conflicts.append(("algorithm.weighting", reason, f'take algorithm "sgp", or {equal}'))
        if gossip.mixing == "uniform":
            reason = "uniform favours the records of peers with many partners"
            conflicts.append(("gossip.mixing", reason, f'take "metropolis", or {equal}'))
        if robust.active and robust.rule in WITHOUT_WEIGHTS:
            reason = f"{robust.rule} has no weights, so each peer would count the same"
            conflicts.append(("robust.rule", reason, f'take "nna", or {equal}'))
    return [Problem(source, *problem) for problem in conflicts]


def check_wire(job: Job, source: str) -> list[Problem]:
    """Report the settings that conflict with compressed messages (`gossip.wire`)."""
    wire = job.gossip.wire
    algorithm = job.algorithm
    conflicts: list[tuple[str, str]] = []
    # fp32 is exact. For "auto", `learner.job.wires` later chooses an encoding without conflicts.
    if wire in ("fp32", "auto"):
        return []
    # The message of an algorithm from outside is unknown. It may be compressed if its traits say
    # that it tolerates inexact models.
    is_tolerant = is_code_reference(algorithm.name) and job.only_averages
    if job.traits.pairs and not is_tolerant:  # it averages with one partner at a time, like AD-PSGD
        reason = f"{algorithm.name} needs exact messages: {ASYNC_DPSGD}"
        conflicts.append((reason, 'set gossip.wire = "fp32"'))
    # topk and sparse send only the largest changes of the public copy. The message must then be a
    # single model, and it must arrive in every round.
    if job.gossip.sends_changes and not conflicts:
        is_outside_topk = is_tolerant and wire == "topk"
        sends_one_model = is_one_model(job.message_fields) or is_outside_topk
        # Weighting by quality adds a scalar to the message.
        if not sends_one_model or algorithm.weighting == "quality":
            reason = f"{wire} sends changes of one model, and {algorithm.name} sends more than that"
            fitting = ", ".join(algorithms_with(is_one_model))
            conflicts.append((reason, f'take one of {fitting}, or gossip.wire = "int8"'))
        if job.accelerates and not is_outside_topk:  # Chebyshev acceleration of the averaging
            reason = "algorithm.contraction needs every round's whole message"
            conflicts.append((reason, 'leave it out, or set gossip.wire = "int8"'))
        rule = job.robust.rule
        if job.robust.active and (rule in WITHOUT_WEIGHTS or is_code_reference(rule)):
            reason = f"{wire} mixes by weights, and the rule {rule} gives none"
            conflicts.append((reason, 'set robust.rule = "nna", or gossip.wire = "int8"'))
        if job.training.mode != "sync":
            reason = f"{wire} needs every round's message, which async peers skip"
            conflicts.append((reason, 'set training.mode = "sync", or gossip.wire = "int8"'))
    return [Problem(source, "gossip.wire", *problem) for problem in conflicts]


def check_fragments(job: Job, source: str) -> list[Problem]:
    if job.gossip.fragments == 1:
        return []
    or_unfragmented = "or set gossip.fragments = 1"
    conflicts = []
    if job.model.freezes:
        reason = "a job that trains few weights sends only these"
        conflicts.append((reason, f'set model.trained = "all", {or_unfragmented}'))
    # `scaffold` computes its correction from this field.
    if MEAN_GRADIENT in job.message_fields:
        reason = f"{job.algorithm.name} renews the correction of every weight in every round"
        conflicts.append((reason, f'take "dpsgd", {or_unfragmented}'))
    if why := why_whole(job.message_fields):
        reason = f"{job.algorithm.name} needs whole messages: {why}"
        conflicts.append((reason, f"take another algorithm, {or_unfragmented}"))
    if job.accelerates:
        reason = "algorithm.contraction needs every round's whole message"
        conflicts.append((reason, f"leave it out, {or_unfragmented}"))
    if job.training.mode != "sync":
        reason = "in async mode, neighbours are in different rounds and send different fragments"
        conflicts.append((reason, f'set training.mode = "sync", {or_unfragmented}'))
    if job.gossip.sends_changes:
        reason = f"{job.gossip.wire} sends the largest changes of whole models"
        conflicts.append((reason, f'set gossip.wire = "int8", {or_unfragmented}'))
    return [Problem(source, "gossip.fragments", *problem) for problem in conflicts]


def check_personal(job: Job, source: str) -> list[Problem]:
    if not job.model.personal:
        return []
    conflicts = []
    or_without_personal = "or leave model.personal out"
    if job.trains_script:
        reason = "a training script says itself what it sends"
        conflicts.append((reason, "leave it out, and write gossipd.attach(model[:-1])"))
    if job.model.name == "values":
        conflicts.append(("the model values has no layers", "leave it out"))
    if why := why_whole(job.message_fields):
        reason = f"{job.algorithm.name} needs whole messages: {why}"
        conflicts.append((reason, f"take another algorithm, {or_without_personal}"))
    if job.accelerates:
        reason = "algorithm.contraction needs every round's whole message"
        conflicts.append((reason, f"leave it out, {or_without_personal}"))
    if job.gossip.fragments > 1:
        reason = "does not go with gossip.fragments"
        conflicts.append((reason, f"set gossip.fragments = 1, {or_without_personal}"))
    return [Problem(source, "model.personal", *problem) for problem in conflicts]


def check_delay(job: Job, source: str) -> list[Problem]:
    """Report the settings that conflict with training during an exchange (`training.delay`)."""
    training = job.training
    name = job.algorithm.name
    conflicts = []
    if not training.delay:
        return []
    # If a round's length is given in passes over the data, its number of steps is not known yet.
    has_other_length = not job.trains_script and (training.local_epochs or training.passes)
    if training.delay >= training.local_steps and not has_other_length:
        most = training.local_steps - 1
        conflicts.append(("must be less than training.local_steps", f"at most {most}"))
    if not job.trains_script and training.mode != "sync":
        conflicts.append(("gains nothing in async mode, where no round waits", "leave it out"))
    elif not job.trains_script and not averages_steps(job.message_fields):
        needs = "may need" if is_code_reference(name) else "needs"
        reason = f"{name} {needs} the result of an exchange before its next step"
        fitting = " or ".join(algorithms_with(averages_steps))
        conflicts.append((reason, f"take {fitting}, or leave it out"))
    return [Problem(source, "training.delay", *problem) for problem in conflicts]


def check_clock(job: Job, source: str) -> list[Problem]:
    """Report the settings that conflict with rounds by the clock (`training.round_s`)."""
    training = job.training
    name = job.algorithm.name
    conflicts = []
    if not training.round_s:
        return []
    leave_out = "leave it out"
    other_algorithm = f'take "dpsgd" or "{QUASI_GLOBAL}", or leave it out'
    if training.round_s < MIN_ROUND_S:
        conflicts.append((f"must be at least {MIN_ROUND_S} seconds", "0 is off"))
    if job.privacy.active:
        reason = "a private job keeps fixed steps, because its noise is planned for their number"
        conflicts.append((reason, f"{leave_out}, and set training.local_steps"))
    if training.mode != "sync":
        conflicts.append(("is for sync mode: in async mode, no peer waits anyway", leave_out))
    # The number of steps varies from round to round. That suits the same algorithms as a script
    # does: those whose local work is plain optimizer steps, and quasi-global momentum.
    if is_code_reference(name):
        conflicts.append(("cannot scale the steps of an algorithm from outside", other_algorithm))
    elif name != QUASI_GLOBAL and not can_use_script(job.traits):
        conflicts.append(
            (f"{name} takes at most one step in a round, however long that is", other_algorithm)
        )
    elif name == QUASI_GLOBAL and job.gossip.fragments > 1:
        reason = f"with fragments, the momentum of {name} spans rounds of different lengths"
        conflicts.append((reason, f'take "dpsgd", or {leave_out}'))
    for key in ("local_epochs", "passes", "delay"):
        if getattr(training, key):
            reason = f"does not go with training.{key}, which needs a known number of steps"
            conflicts.append((reason, "leave one of them out"))
    return [Problem(source, "training.round_s", *problem) for problem in conflicts]


def allows_clock(job: Job) -> bool:
    """Check whether a job could have `training.round_s` without any other change."""
    training = replace(job.training, round_s=MIN_ROUND_S)
    return not check_clock(replace(job, training=training), "job")


def check_scaling(job: Job, source: str) -> list[Problem]:
    """Report the settings that conflict with a learning rate that follows the number of peers."""
    if job.optimizer.scaling == "none":
        return []
    conflicts = []
    if job.trains_script:
        reason = "a training script's own optimizer has the learning rate"
        conflicts.append((reason, "leave it out, and scale the rate in the script"))
    if job.privacy.active:
        reason = (
            "peers are counted by the numbers of records that they tell, which are private here"
        )
        conflicts.append((reason, "leave it out, and multiply optimizer.lr yourself"))
    if job.algorithm.name == "consensus":
        conflicts.append(("consensus has no learning rate", "leave it out"))
    return [Problem(source, "optimizer.scaling", *problem) for problem in conflicts]


def _is_gradient_tracking(traits: Traits) -> bool:
    """Only gradient tracking and push-sum keep a sum over all peers constant."""
    return traits.keeps_sum and not traits.pushes


def _private_algorithms() -> str:
    unfit = ("consensus", SCAFFOLD)
    fits = (
        name for name, t in TRAITS.items() if not _is_gradient_tracking(t) and name not in unfit
    )
    return ", ".join(fits)


def check_privacy(job: Job, source: str) -> list[Problem]:
    """List every mistake in a job's differential privacy that shows without the data and the model.
    `learner.training.private_gradients` checks the rest.
    """
    privacy = job.privacy
    if not privacy.active:
        return _unused_privacy_settings(job, source)
    problems = []
    if (task := TASKS.get(job.data.target)) is not None and not task.has_own_losses:
        message = (
            f"cannot protect this task ({task.title}): its loss compares the records of a batch"
            " with each other, so clipping does not bound what one record changes"
        )
        hint = "leave [privacy] out, or predict as a class whether the event came by a fixed time"
        problems.append(Problem(source, "privacy.mechanism", message, hint))
    if job.algorithm.weighting != "equal":
        hint = 'draft the job with gossipd init --epsilon, or set algorithm.weighting = "equal"'
        message = "would tell the neighbours the loss on the records, or how many there are"
        problems.append(Problem(source, "algorithm.weighting", message, hint))
    if job.partition.overlap and job.partition.kind == "ratios":
        message = "lets several peers train on one record, or one peer on copies of it, so ε would"
        message += " not hold for that record"
        hint = "leave it out, with fractions that add up to at most 1; or leave [privacy] out"
        problems.append(Problem(source, "partition.overlap", message, hint))
    problems += _check_private_algorithm(job, source)
    if job.robust.active and job.robust.rule != PRIVATE_RULE:
        hint = f'take robust.rule = "{PRIVATE_RULE}"'
        message = "does not find liars among models with noise"
        problems.append(Problem(source, "robust.rule", message, hint))
    if job.training.patience:
        message = "would tell the others how well the model does on this owner's records"
        problems.append(Problem(source, "training.patience", message, "leave it out"))
    # In the last `settle` rounds, the peers only mix.
    if privacy.settle and job.training.mode == "async":
        hint = 'set training.mode = "sync", or leave it out'
        message = "in async mode a peer would not wait for the others"
        problems.append(Problem(source, "privacy.settle", message, hint))
    if privacy.settle >= job.training.rounds > 0:
        hint = f"at most {job.training.rounds - 1}"
        message = "leaves no round to train"
        problems.append(Problem(source, "privacy.settle", message, hint))
    return problems


def _unused_privacy_settings(job: Job, source: str) -> list[Problem]:
    default = type(job.privacy)()
    message = "has no effect: this job has no privacy"
    hint = 'set privacy.mechanism = "records", or leave it out'
    return [
        Problem(source, f"privacy.{key}", message, hint)
        for key in ("epsilon", "delta", "clip", "settle")
        if getattr(job.privacy, key) != getattr(default, key)
    ]


def _check_private_algorithm(job: Job, source: str) -> list[Problem]:
    name = job.algorithm.name
    if name == "consensus":
        return [Problem(source, "privacy.mechanism", "trains on no records", "leave [privacy] out")]
    if is_code_reference(name):
        message = "an algorithm from outside could send what it likes of the records"
    elif name == SCAFFOLD:
        message = f"{name} would add the noise of one round to every step of the next"
    elif _is_gradient_tracking(job.traits):
        message = f"{name} adds up the noise of all rounds, and learns little"
    else:
        return []
    return [Problem(source, "algorithm.name", message, f"take one of {_private_algorithms()}")]


def weakness(job: Job) -> str:
    """Return a warning about settings that are allowed but work badly, or ''."""
    warnings = (_lost_accuracy(job), str(why_too_many_terms(job)))
    return ". ".join(filter(None, warnings))


def _lost_accuracy(job: Job) -> str:
    """Warn of a robust rule with messages that have only a part of the model, or return ''."""
    gossip = job.gossip
    compression = "fragments" if gossip.fragments > 1 else "topk" if gossip.wire == "topk" else ""
    if not compression or not job.robust.active or job.robust.rule == "mean":
        return ""
    return (
        f"{compression} with the rule {job.robust.rule} loses 7 to 14 points of accuracy if the"
        ' owners\' data are very different; gossip.wire = "int8" costs nothing'
    )
